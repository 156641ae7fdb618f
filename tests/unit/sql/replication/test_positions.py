"""Rows have ascending positions before their commits. Where there is room, each has its own, in every stream."""

from __future__ import annotations

import asyncio
import random

import msgspec
import pytest

from shardforge.sql.catalog.replication import row_positions
from shardforge.sql.catalog.replication.row_positions import RESERVED, ROOM, Positions, restart_position
from shardforge.sql.catalog.replication.slots import Slot, decode_slot
from shardforge.sql.replication import decoder, pgoutput
from shardforge.txn.feeds import feed
from tests.unit.sql.replication.streams import CREATE, replicating, sent, start

NOW = 1_800_000_000_000_000
SIZE = 100


def numbered(count, commit, rows):
    taken = [count.take(commit, SIZE) for _ in range(rows)]
    count.end(commit)
    return taken


def test_the_rows_of_large_neighbours_ascend_and_end_before_their_commits():
    count, first = Positions(Slot("s", 1, NOW, NOW)), NOW + 2 * ROOM
    taken = [one for commit in range(first, first + 3) for one in numbered(count, commit, 100_000)]
    assert taken == list(range(first - ROOM, first - ROOM + 300_000))


@pytest.mark.parametrize("first", [NOW + 50, NOW + 2 * ROOM], ids=["new slot", "old slot"])
def test_rows_of_any_size_ascend(first):
    count, taken = Positions(Slot("s", 1, NOW, NOW)), []
    for commit, size in enumerate([SIZE, 2 * ROOM, SIZE, 1 << 30], first):
        taken.append(count.take(commit, size))
        count.end(commit)
    assert taken == sorted(set(taken))


def test_rows_without_room_share_a_position_above_all_earlier_ones():
    count = Positions(Slot("s", 1, NOW, NOW))
    earlier, large, later = (numbered(count, NOW + after, rows) for after, rows in [(10, 2), (20, 100), (30, 2)])
    assert [NOW, *earlier, *large, *later] == sorted([NOW, *earlier, *large, *later])
    assert large[-1] == large[-2] < later[0] < later[1]


def test_no_size_of_a_row_without_room_confirms_its_transaction(monkeypatch):
    monkeypatch.setattr(row_positions, "RESTARTS_MAX", 4)
    count, commit = Positions(Slot("s", 1, NOW, NOW)), NOW + 3
    ends = [count.take(commit, size) + size for size in [50, 90, 70] + [60] * 20]
    assert all(count.resolve_confirmation(end) < commit for end in ends)


async def test_a_consumer_that_resumes_at_a_shared_position_finds_no_row_there(both, monkeypatch):
    """Debezium would skip all rows with that position. Without one, it takes the whole transaction again."""
    monkeypatch.setattr(row_positions, "ROOM", 10)
    client = await both.connect()
    await client.execute("CREATE TABLE t (a int); CREATE PUBLICATION p FOR TABLE t")
    await client.execute(CREATE)
    await client.execute("INSERT INTO t VALUES (0)")
    await client.execute("INSERT INTO t SELECT generate_series(1, 20)")
    first, large = await sent(both.port, client)
    for _ in range(2):
        stopped_at = large.positions[-2]
        [large] = await sent(both.port, client, position=stopped_at, confirm=first.end)
        assert len(large.rows) == 20
        assert stopped_at not in large.positions
        assert first.positions[-1] < large.positions[0]
        assert list(large.positions) == sorted(large.positions)


async def test_to_confirm_a_large_row_by_its_end_leaves_its_transaction_unconfirmed(both, monkeypatch):
    monkeypatch.setattr(row_positions, "ROOM", 50)
    client = await both.connect()
    await client.execute("CREATE TABLE t (a text); CREATE PUBLICATION p FOR TABLE t")
    await client.execute(CREATE)
    await client.execute("INSERT INTO t VALUES (repeat('x', 100))")
    [one] = await sent(both.port, client)
    [(position, message)] = one.rows
    assert position < one.end < position + len(message)
    await sent(both.port, client, confirm=position + len(message))
    assert await sent(both.port, client) == [one]


async def test_to_resume_at_a_large_row_s_end_skips_no_transaction(both, monkeypatch):
    monkeypatch.setattr(row_positions, "ROOM", 50)
    client = await both.connect()
    await client.execute("CREATE TABLE t (a text); CREATE PUBLICATION p FOR TABLE t")
    await client.execute(CREATE)
    for value in ("'before'", "repeat('x', 100)", "'after'"):
        await client.execute(f"INSERT INTO t VALUES ({value})")
    _, large, after = await sent(both.port, client)
    [(position, message)] = large.rows
    assert await sent(both.port, client, position=large.end) == [after]
    for end in (position + len(message), position + len(message) + 1):
        assert await sent(both.port, client, position=end, confirm=end) == [large, after]


@pytest.mark.parametrize("seed", range(10))
def test_a_stream_begins_again_wherever_its_consumer_has_confirmed(monkeypatch, seed):
    monkeypatch.setattr(row_positions, "ROOM", 500)  # so that some rows find none
    monkeypatch.setattr(row_positions, "RESTARTS_MAX", 4)
    chance, slot, commit, history = random.Random(seed), Slot("s", 1, NOW, NOW), NOW, {}
    count, slots = Positions(slot), []
    for _ in range(60):
        previous, commit = commit, commit + chance.choice((1, 1, 2, 150, 520, 3000))
        history[commit] = numbered(count, commit, chance.choice((1, 3, 50, 700)))
        assert previous not in history[commit][:-1] or previous == history[commit][-1]
        assert max(history[commit]) + 1 < commit
        assert count.resolve_confirmation(max(history[commit]) + SIZE + 1) < commit
        if chance.random() < 0.2:
            confirmed = chance.randint(slot.confirmed, commit)
            kept, numbering = count.restart(confirmed, commit)
            assert not any(confirmed < one <= kept for one in history)
            slots.append(slot := Slot("s", 1, confirmed, kept, numbering=numbering))
            assert all(restart_position(slot) <= min(rows) for end, rows in history.items() if end > kept)
    every = [position for rows in history.values() for position in rows]
    assert every == sorted(every)
    with_room = [position for end, rows in history.items() for position in rows if position < end - RESERVED]
    assert len(set(with_room)) == len(with_room)
    for slot in slots:
        again, left = Positions(slot), {end: rows for end, rows in history.items() if end > slot.kept}
        assert {end: numbered(again, end, len(rows)) for end, rows in left.items()} == left


def test_a_confirmation_before_the_first_count_is_stored_leaves_restart_lsn_below_the_rows():
    slot = Slot("s", 1, confirmed=NOW + 1000, kept=NOW)
    assert restart_position(slot) <= Positions(slot).take(NOW + 2000, SIZE)


def test_a_slot_of_the_previous_release_goes_on_behind_the_rows_that_it_has_sent():
    stored = {"name": "s", "database": 1, "confirmed": NOW - 5, "kept": NOW, "temporary": False, "user": 0, "lost": ""}
    count = Positions(decode_slot(msgspec.msgpack.encode(stored)))
    assert count.restart(NOW - 5, NOW + 10)[0] == NOW + 10
    assert numbered(count, NOW + 1000, 2) == [NOW + 1, NOW + 2]


async def test_a_consumer_that_confirms_a_row_gets_its_transaction_again_with_the_same_positions(both, monkeypatch):
    client, here, there = await both.connect(), both.node.address[1], both.port
    await client.execute("CREATE TABLE t (a int PRIMARY KEY, b int UNIQUE); CREATE PUBLICATION p FOR TABLE t")
    await client.execute(CREATE)
    await client.execute("INSERT INTO t SELECT g, g FROM generate_series(1, 20) g")
    await client.execute("UPDATE t SET a = a + 1; DELETE FROM t WHERE a < 9")
    await client.execute("INSERT INTO t SELECT g, g FROM generate_series(101, 130) g")
    first, second, third = whole = await sent(here, client)
    every = [position for one in whole for position in one.positions]
    assert every == sorted(set(every))
    for module in (feed, decoder):  # the transactions are large ones from here on
        monkeypatch.setattr(module, "BATCH", 7)
    assert await sent(there, client, position=second.end, confirm=first.end) == [third]
    assert await sent(here, client, confirm=second.positions[-1] + 1) == [second, third]
    assert await sent(there, client, position=second.positions[3], confirm=second.end) == [second, third]
    assert await sent(here, client, position=third.end - 1) == [third]  # release 0.3.0 gave its rows this position


@pytest.mark.parametrize("case", ["plain", "no room"])
async def test_restart_lsn_is_not_above_a_row_that_is_still_to_be_confirmed(both, monkeypatch, case):
    client = await both.connect()
    await client.execute("CREATE TABLE t (a text); CREATE PUBLICATION p FOR TABLE t")
    await client.execute(CREATE)
    await client.execute("INSERT INTO t VALUES ('first')")
    await client.execute("INSERT INTO t VALUES ('second')")
    if case == "no room":
        monkeypatch.setattr(row_positions, "ROOM", 0)
    first, second = await sent(both.port, client)
    await sent(both.port, client, confirm=first.end)
    assert (second.positions[0] == second.end - 2) == (case == "no room")
    assert await client.fetchval("SELECT restart_lsn FROM pg_replication_slots") <= second.positions[0]
    assert await sent(both.port, client) == [second]


async def forever(*_):
    await asyncio.Event().wait()
    yield


async def test_a_keepalive_before_the_first_transaction_does_not_name_those_that_were_passed_over(both, monkeypatch):
    client = await both.connect()
    await client.execute("CREATE TABLE t (a int); CREATE PUBLICATION p FOR TABLE t")
    created = await client.fetchval("SELECT lsn FROM pg_create_logical_replication_slot('s', 'pgoutput')")
    await client.execute("INSERT INTO t VALUES (1)")
    monkeypatch.setattr(decoder.Decoder, "messages", forever)
    with await replicating(both.port) as consumer:
        await consumer.rows(start(await client.fetchval("SELECT pg_current_wal_lsn()")))
        messages = []
        while not messages:
            messages = await consumer.receive(1)
        assert pgoutput.read_keepalive(messages[0])[0] == created


async def test_a_keepalive_amid_a_transaction_does_not_name_unconfirmed_ones(both, monkeypatch):
    client = await both.connect()
    await client.execute("CREATE TABLE t (a int); CREATE PUBLICATION p FOR TABLE t")
    created = await client.fetchval("SELECT lsn FROM pg_create_logical_replication_slot('s', 'pgoutput')")
    await client.execute("INSERT INTO t VALUES (1)")
    await client.execute("INSERT INTO t VALUES (2); TRUNCATE t")
    monkeypatch.setattr(decoder.Decoder, "_send_new_rows", forever)
    with await replicating(both.port) as consumer:
        await consumer.rows(start())
        inserts, keepalives = 0, []
        while not keepalives:
            consumer.send(pgoutput.status(0, 0, 0, answer=True))
            for message in await consumer.receive(0.05):
                if message[0] != pgoutput.KEEPALIVE:
                    inserts += message[pgoutput.DATA_HEADER] == pgoutput.INSERT
                elif inserts == 2:
                    keepalives.append(pgoutput.read_keepalive(message)[0])
        assert keepalives[0] == created
