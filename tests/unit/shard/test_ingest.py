"""Files of versions in a shard's log: every replica links the same, whole or not at all."""

from __future__ import annotations

import asyncio

import pytest

from shardforge.ids import Timestamp, TxnId
from shardforge.shard.state.command import (
    Clear,
    Command,
    Commit,
    Ingest,
    Link,
    Outcome,
    Piece,
    PrepareFile,
    Resolve,
    encode,
    file_name,
    may_ingest,
)
from shardforge.storage import mvcc
from shardforge.storage.sst.writer import plain_pairs
from tests.asynchronous import given_by
from tests.unit.shard.test_group import KEY, Group, run, until

FIRST, LAST = b"r\x00file0000", b"r\x00file0499"
KEYS = [b"r\x00file%04d" % n for n in range(500)]
SIZE = 4000


def pieces(timestamp: int) -> list[bytes]:
    versions = [mvcc.put_version(key, timestamp, b"row " + key) for key in KEYS]
    data = plain_pairs([key for key, _ in versions], [value or b"" for _, value in versions])
    return [data[at : at + SIZE] for at in range(0, len(data), SIZE)]


async def ordered(group: Group, command: Command) -> Outcome:
    leader = await group.leader()
    outcome: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
    leader.propose(command, outcome.set_result)
    return await asyncio.wait_for(outcome, 5)


async def send(group: Group, timestamp: int = 7) -> int:
    parts = pieces(timestamp)
    for number, data in enumerate(parts):
        term = (await group.leader()).led_term
        assert await ordered(group, Piece(term, FIRST, number, data)) is Outcome.APPLIED
    return len(parts)


def rows(group: Group, node: int) -> int:
    return sum(1 for _ in mvcc.scan(group.replica(node).machine.engine, b"r", b"s", 1 << 40))


def left(group: Group, node: int) -> int:
    return sum(1 for _ in group.replica(node).machine.engine.scan(b"f", b"g"))


@given_by(run, 1, 2, 3)
async def test_nobody_sees_a_file_before_it_is_whole_and_then_all_replicas_have_it(group):
    count = await send(group)
    assert [rows(group, node) for node in (1, 2, 3)] == [0, 0, 0]
    leader = await group.leader()
    assert await ordered(group, Ingest(leader.led_term, FIRST, LAST, count)) is Outcome.APPLIED
    await until(lambda: all(rows(group, node) == 500 and not left(group, node) for node in (1, 2, 3)) or None)


@given_by(run, 1, 2, 3)
async def test_a_crash_at_any_entry_leaves_the_whole_file_or_nothing(group):
    count = await send(group)
    group.crash(3)
    leader = await group.leader()
    await ordered(group, Ingest(leader.led_term, FIRST, LAST, count))
    for number in range(1, 40):  # the logs are cut: the third node gets the state
        await group.write(number)
    assert rows(group, leader._with.node) == 500
    group.open(3, [leader.descriptor])
    await group.settled(b"39")
    assert rows(group, 3) == 500
    for node in (1, 2, 3):
        group.crash(node)
    for node in (1, 2, 3):
        group.open(node, [leader.descriptor])
    await group.write(40)
    await group.settled(b"40")
    assert [rows(group, node) for node in (1, 2, 3)] == [500, 500, 500]


@given_by(run, 1, 2, 3)
async def test_a_snapshot_between_two_pieces_brings_those_that_came_before(group):
    parts = pieces(7)
    leader = await group.leader()
    follower = next(node for node in (1, 2, 3) if node != leader._with.node)
    group.crash(follower)
    for number, data in enumerate(parts[:-1]):
        await ordered(group, Piece(leader.led_term, FIRST, number, data))
    for number in range(1, 40):
        await group.write(number)
    group.open(follower, [leader.descriptor])
    await group.settled(b"39")
    leader = await group.leader()
    await ordered(group, Piece(leader.led_term, FIRST, len(parts) - 1, parts[-1]))
    assert await ordered(group, Ingest(leader.led_term, FIRST, LAST, len(parts))) is Outcome.APPLIED
    await until(lambda: rows(group, follower) == 500 or None)


@given_by(run, 1)
async def test_what_was_given_up_goes_with_its_span_and_is_not_linked(group):
    count = await send(group)
    term = (await group.leader()).led_term
    assert await ordered(group, Ingest(term + 1, FIRST, LAST, count)) is Outcome.REFUSED
    assert await ordered(group, Ingest(term, FIRST, LAST, count + 1)) is Outcome.REFUSED
    assert left(group, 1) == count
    await ordered(group, Clear([(b"r", b"s")]))
    assert left(group, 1) == 0
    assert await ordered(group, Ingest(term, FIRST, LAST, count)) is Outcome.REFUSED
    assert rows(group, 1) == 0


@given_by(run, 1)
async def test_who_knew_that_there_was_no_row_learns_of_it(group):
    replica = await group.leader()
    replica.machine.cache.fill(KEYS[3], (0, None), replica.machine.cache.writes)
    count = await send(group)
    await ordered(group, Ingest(replica.led_term, FIRST, LAST, count))
    assert replica.machine.cache.get(KEYS[3]) is None


async def prepare(group: Group, txn: TxnId) -> int:
    parts, term = pieces(7), (await group.leader()).led_term
    command = PrepareFile(txn, Timestamp(7), Timestamp(6), term, FIRST, FIRST, LAST, len(parts))
    assert await ordered(group, command) is Outcome.APPLIED
    for number, data in enumerate(parts):
        assert await ordered(group, Piece(term, file_name(FIRST, txn), number, data)) is Outcome.APPLIED
    return len(parts)


def intents(group: Group, node: int) -> int:
    return sum(1 for _ in mvcc.intents(group.replica(node).machine.engine, b"r", b"s"))


@given_by(run, 1, 2, 3)
async def test_the_file_of_a_transaction_is_linked_once_that_is_committed(group):
    await prepare(group, TxnId(5))
    assert [rows(group, node) for node in (1, 2, 3)] == [0, 0, 0]
    assert await ordered(group, Link(TxnId(6), Timestamp(7), [FIRST])) is Outcome.APPLIED  # another's is not touched
    await until(lambda: intents(group, 1) == 1 or None)  # node 1 may be a follower
    assert await ordered(group, Link(TxnId(5), Timestamp(7), [FIRST])) is Outcome.APPLIED
    await until(lambda: all(rows(group, node) == 500 and not left(group, node) for node in (1, 2, 3)) or None)
    assert not intents(group, 1)


@given_by(run, 1)
async def test_the_file_of_a_transaction_that_is_rolled_back_goes(group):
    await prepare(group, TxnId(5))
    assert await ordered(group, Resolve(TxnId(5), Timestamp(0), [FIRST])) is Outcome.APPLIED
    assert (rows(group, 1), left(group, 1), intents(group, 1)) == (0, 0, 0)


@pytest.mark.parametrize("value", [b"x", b"y" * (2 << 20)])
def test_other_entries_are_not_taken_for_files(value: bytes) -> None:
    assert not may_ingest(encode([Commit(TxnId(1), Timestamp(1), 1, [(KEY, value)])]))
    assert may_ingest(encode([Ingest(1, FIRST, LAST, 1)]))
