"""What consumers call beside a stream: the changes of a slot as rows, messages, and facts about the server."""

from __future__ import annotations

import asyncio
import random
from contextlib import asynccontextmanager, suppress
from io import BytesIO

import asyncpg
import pytest

from shardforge.sql.replication import decoder, functions, pgoutput
from shardforge.txn.feeds import feed
from tests.pairs import pair
from tests.unit.sql.replication.mirrors import eventually
from tests.unit.sql.replication.streams import CREATE, sent

OPTIONS = "'proto_version', '1', 'publication_names', 'p'"


@asynccontextmanager
async def published():
    """Two nodes, and a client of the one that leads nothing."""
    async with pair() as both:
        client = await both.connect()
        await client.execute("CREATE TABLE t (id int PRIMARY KEY, v text UNIQUE); CREATE PUBLICATION p FOR TABLE t")
        await client.execute(CREATE)
        yield both, client


def call(verb, limits="NULL, NULL", options=f"{OPTIONS}, 'messages', 'true'"):
    return f"pg_logical_slot_{verb}_binary_changes('s', {limits}, {options})"


async def read(client, verb, last=None, enough=None, **how):
    return await client.fetch(f"SELECT * FROM {call(verb, '$1, $2', **how)}", last, enough)


def emit(content, transactional="true"):
    return f"SELECT pg_logical_emit_message({transactional}, 'note', '{content}')"


def streamed(row):
    return bytes(pgoutput.DATA_HEADER) + row["data"]


def told(rows):
    """The kind of each message with its row's key, or else what was emitted."""

    def word(row):
        kind = row["data"][0]
        if kind in pgoutput.ROW_CHANGE_KINDS:
            change = pgoutput.read_change(streamed(row))
            return chr(kind) + (change.new or change.old)[0]
        return pgoutput.read_emitted(streamed(row))[3].decode() if kind == pgoutput.MESSAGE else chr(kind)

    return " ".join(map(word, rows))


async def state_of(client, text):
    with pytest.raises(asyncpg.PostgresError) as caught:
        await client.execute(text)
    return caught.value.sqlstate


@pytest.mark.parametrize("memory", [functions.MEMORY_BYTES, 60])
async def test_peek_shows_what_a_stream_sends_and_get_consumes_whole_transactions(monkeypatch, memory):
    monkeypatch.setattr(functions, "MEMORY_BYTES", memory)
    async with published() as (both, client):
        for key in range(1, 5):
            await client.execute(f"INSERT INTO t VALUES ({key})")
        rows, stream = await read(client, "peek"), await sent(both.port, client)
        assert told(rows) == "B R I1 C B I2 C B I3 C B I4 C"
        assert [[(lsn, data)] for lsn, _, data in rows if data[0] == pgoutput.INSERT] == [one.rows for one in stream]
        assert {row["xid"] for row in rows[:4]} == {pgoutput.read_xid(streamed(rows[0]))}
        assert await read(await both.connect_to_leader(), "peek") == rows
        assert await read(client, "get", last=1) == []
        assert told(await read(client, "peek", enough=5)) == "B R I1 C B I2 C"
        assert told(await read(client, "get", enough=1)) == "B R I1 C"
        assert told(await read(client, "get", last=stream[2].end - 1)) == "B R I2 C"
        assert told(await read(client, "get", last=stream[2].end)) == "B R I3 C"
        assert await sent(both.port, client) == stream[3:]
        assert told(await read(client, "get")) == "B R I4 C"
        assert await read(client, "peek") == []
        assert both.other.instance.spill.used == 0


async def test_rows_keep_ascending_when_the_slot_is_advanced_to_the_end_of_a_peek():
    """dlt does this in each run, and keeps the row of a key that has the highest position."""
    async with published() as (both, client):
        await client.execute("INSERT INTO t VALUES (1)")
        end = await client.fetchval(f"SELECT max(lsn) FROM {call('peek')}")
        await client.execute("UPDATE t SET v = 'new'")
        _, second = await sent(both.port, client)
        await client.execute("SELECT pg_replication_slot_advance('s', $1)", end)
        assert await sent(both.port, client) == [second]


async def test_a_refused_call_consumes_nothing_and_leaves_the_slot_free():
    refused = {
        "SELECT pg_logical_slot_get_binary_changes(NULL, NULL, NULL)": "22004",
        "SELECT pg_logical_slot_get_binary_changes('none', NULL, NULL)": "42704",
        "SELECT " + call("get", options="VARIADIC NULL"): "22004",
        "SELECT " + call("get", options=f"{OPTIONS}, 'binary'"): "0A000",
        "SELECT " + call("get", options=f"{OPTIONS}, 'binary', NULL"): "0A000",
        "SELECT " + call("get", options=f"{OPTIONS}, 'pretty', 'on'"): "22023",
        "SELECT " + call("get", options=f"{OPTIONS}, {OPTIONS}"): "42601",
        f"UPDATE t SET v = lsn FROM {call('get')}": "0A000",
        f"SET LOCAL ROLE plain; SELECT {call('peek')}": "42501",
        f"BEGIN READ ONLY; {emit('x')}": "25006",
    }
    async with published() as (both, client):
        await client.execute("CREATE ROLE plain; CREATE TABLE kept (data bytea); INSERT INTO t VALUES (1)")
        assert {text: await state_of(client, text) for text in refused} == refused
        other = await both.connect_to_leader()
        assert await other.execute(f"INSERT INTO kept SELECT data FROM {call('get')}") == "INSERT 0 4"


@pytest.mark.parametrize("batch", [feed.BATCH, 2])
async def test_a_message_keeps_its_place_among_the_changes(monkeypatch, batch):
    for module in (feed, decoder):
        monkeypatch.setattr(module, "BATCH", batch)
    wanted = {
        emit("a"): "B a C",
        emit("é" * 3000): f"B {'é' * 3000} C",
        f"INSERT INTO t VALUES (1); {emit('a')}; INSERT INTO t VALUES (2); {emit('b')}": "B R I1 a I2 b C",
        f"{emit('a')}; UPDATE t SET v = v WHERE id = 1; {emit('b')}; DELETE FROM t WHERE id = 2": "B a R U1 b D2 C",
        f"INSERT INTO t VALUES (3); {emit('a')}; DELETE FROM t WHERE id = 3": "B R I3 a D3 C",
        f"BEGIN; {emit('a')}; SAVEPOINT s; {emit('b')}; ROLLBACK TO s; {emit('c')}; COMMIT": "B a c C",
        f"BEGIN; {emit('a')}; {emit('b', 'false')}; ROLLBACK": "b",
        f"BEGIN READ ONLY; {emit('b', 'false')}; COMMIT": "b",
        f"{emit('a')}; {emit('b', 'false')}": "b B a C",
        "SELECT pg_logical_emit_message(true, '', g::text::bytea, true) FROM generate_series(1, 3) g": "B 1 2 3 C",
        f"{emit('a')}; TRUNCATE t; INSERT INTO t VALUES (4); UPDATE t SET id = 5": "B a R T I4 U5 C",
    }
    async with published() as (_, client):
        for text, words in wanted.items():
            await client.execute(text)
            assert told(await read(client, "get")) == words, text
        async with client.transaction():
            await client.execute(emit("a"))
            await client.copy_to_table("t", source=BytesIO(b"6\tx\n"))
        assert told(await read(client, "peek")) == "B a R I6 C"
        assert told(await read(client, "peek", options=OPTIONS)) == "B R I6 C"


async def test_a_statement_that_begins_again_emits_its_message_once():
    async with published() as (both, client):
        other = await both.connect()
        await client.execute("INSERT INTO t VALUES (1)")
        async with client.transaction():
            await client.execute("UPDATE t SET v = 'first'")
            waiting = asyncio.create_task(other.execute(f"UPDATE t SET v = at FROM ({emit('a')}) e (at)"))
            await eventually(lambda: client.fetchval("SELECT bool_and(granted) FROM pg_locks"), False)
        await waiting
        assert told(await read(client, "get")) == "B R I1 C B U1 C B a U1 C"


async def test_at_each_message_a_consumer_has_the_rows_that_its_writer_saw():
    chance, seen = random.Random(1), []
    statements = (
        "INSERT INTO t VALUES ({}, '{}')",
        "INSERT INTO t VALUES ({}, '{}') ON CONFLICT (id) DO UPDATE SET v = excluded.v",
        "UPDATE t SET v = '{}' WHERE id = {}",
        "UPDATE t SET id = {} - id WHERE id < {}",
        "DELETE FROM t WHERE id = {} OR v = '{}'",
    )
    async with published() as (_, client):
        for _ in range(25):
            async with client.transaction():
                for _ in range(8):
                    with suppress(asyncpg.UniqueViolationError):
                        async with client.transaction():
                            await client.execute(chance.choice(statements).format(*chance.choices(range(6), k=2)))
                    if chance.random() < 0.2:
                        await client.execute(emit(""))
                        seen.append(dict(await client.fetch("SELECT id::text, v FROM t")))
        copy, copies = {}, []
        for row in await read(client, "get"):
            if row["data"][0] == pgoutput.MESSAGE:
                copies.append(dict(copy))
            elif row["data"][0] in pgoutput.ROW_CHANGE_KINDS:
                kind, _, old, new = pgoutput.read_change(streamed(row))
                if kind != pgoutput.INSERT:
                    del copy[(old or new)[0]]
                if new:
                    assert new[0] not in copy
                    assert new[1] not in copy.values()
                    copy[new[0]] = new[1]
        assert copies == seen


async def test_a_message_outside_transactions_is_at_its_position_in_its_own_database():
    async with published() as (both, client):
        await client.execute("CREATE DATABASE other")
        await (await both.connect(database="other")).execute(emit("foreign", "false"))
        writers = client, await both.connect_to_leader()
        first, second = sorted(await asyncio.gather(*(one.fetchval(emit("x", "false")) for one in writers)))
        assert await read(client, "peek", options=OPTIONS) == []
        for position in (first, second):
            (row,) = await read(client, "get", enough=1)
            assert (row["lsn"], row["xid"]) == (position, 0)
            assert row["data"] == b"M\0" + position.to_bytes(8) + b"note\0\0\0\0\1x"


async def test_a_monitor_finds_the_checkpoint_and_the_statistics_of_a_slot():
    async with published() as (_, client):
        found = await client.fetch(
            "SELECT slot_name, redo_lsn BETWEEN restart_lsn AND pg_current_wal_lsn(), timeline_id, spill_bytes"
            " FROM pg_control_checkpoint(), pg_replication_slots JOIN pg_stat_replication_slots USING (slot_name)"
        )
        assert found == [("s", True, 1, 0)]


async def test_a_table_between_the_rows_of_others_never_has_no_blocks():
    """PeerDB copies nothing of a table without blocks, and a sample cannot tell that this one is empty."""
    async with published() as (_, client):
        await client.execute("CREATE TABLE u (id int PRIMARY KEY) WITH (shard_key = 'id')")
        assert await client.fetchval("SELECT pg_relation_size('u') / current_setting('block_size')::int") == 1


async def test_the_catalog_tells_what_old_rows_have_in_a_new_column():
    async with published() as (_, client):
        await client.execute("CREATE TYPE mood AS ENUM ('sad', 'so so')")
        await client.execute("ALTER TABLE t ADD n int DEFAULT 7, ADD m mood DEFAULT 'so so', ADD plain int")
        found = await client.fetch(
            "SELECT attmissingval::text, to_json(attmissingval) ->> 0 FROM pg_attribute"
            " WHERE attrelid = 't'::regclass AND attnum > 2 ORDER BY attnum"
        )
        assert found == [("{7}", "7"), ('{"so so"}', "so so"), (None, None)]


async def test_publications_must_agree_on_a_column_list():
    async with published() as (_, client):
        await client.execute("CREATE PUBLICATION q FOR TABLE t (id)")
        await client.execute("INSERT INTO t VALUES (1, 'a')")
        with pytest.raises(asyncpg.FeatureNotSupportedError, match="cannot use different column lists for table"):
            await read(client, "peek", options="'proto_version', '1', 'publication_names', 'p,q'")
