"""Shards cut in two: what a Split does to state, files and transactions, and what a crash leaves of it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest

from shardforge.adapters.clock import SystemClock
from shardforge.config import Config
from shardforge.errors import ConsensusError, QueryError
from shardforge.ids import NodeId, ShardId, Timestamp, TxnId
from shardforge.node.shard_leaders import CUT as CUTTING
from shardforge.node.shard_leaders import ORDER
from shardforge.raft.messages import ConfState
from shardforge.shard.disk.bootstrap import add_shards, open_shards
from shardforge.shard.disk.files import DiskFiles, MemoryFiles, Shelf
from shardforge.shard.disk.split import Division, division
from shardforge.shard.log.consensus import FIRST, membership_of
from shardforge.shard.replica.replica import Replica
from shardforge.shard.state.command import BeginMerge, Commit, Outcome, Split, applied_of, decode, encode, split_in
from shardforge.shard.state.description import described
from shardforge.shard.state.descriptor import ShardDescriptor, Span, initial_shards
from shardforge.storage import mvcc
from shardforge.storage.engines import RocksEngines
from shardforge.storage.files import no_space
from shardforge.storage.layout import DataDirectory
from shardforge.storage.memory import MemoryEngine
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.txn.coordinator import Isolation, LockStrength, WaitPolicy
from shardforge.txn.shards.shardmap import ShardRow, load_rows
from tests.asynchronous import async_fixture
from tests.inline import Inline
from tests.reshaping import map_of, settled
from tests.stores import LoneStore, get_rows, put_rows, running_store, start_store

RC, _, SER = Isolation
LOW, CUT, HIGH = b"h\x00\x01low", b"h\x00\x20", b"h\x00\x30high"
NODE = NodeId(1)
CHILD = ShardId(2)
MEMBERS = ConfState(voters=(1, 2, 3))
PARENT = ShardDescriptor(ShardId(1), Span(b"", b"s"))


@async_fixture
async def store() -> AsyncIterator[LoneStore]:
    async with running_store() as store, asyncio.timeout(10):
        yield store


async def _split(store: LoneStore, shard: int = 1, at: bytes = CUT) -> ShardId:
    return await (await map_of(store)).split(ShardId(shard), at)


# ---- what a Split makes of a shard -------------------------------------------------------------------


def _command(at: bytes = CUT, epoch: int = 2, term: int = 4, merge_attempt: int = 3) -> Split:
    return Split(CHILD, at, epoch, NODE, term, merge_attempt)


def test_a_split_is_recognized_however_its_entry_is_encoded() -> None:
    split, stored = _command(), encode([_command()])
    assert stored == bytes.fromhex("91970a02c40368002002010403"), "logs of earlier releases hold these bytes"
    with_a_further_field = msgspec.msgpack.encode([[10, *msgspec.structs.astuple(split), 0]])
    with_a_wide_header = b"\xdc\x00\x01" + stored[1:]
    for data in (stored, with_a_further_field, with_a_wide_header):
        assert split_in(decode(data)) == split
    assert split_in([BeginMerge(1)]) is None
    assert split_in([]) is None


def test_a_split_cuts_the_span_and_raises_the_epoch() -> None:
    found = division(PARENT, MEMBERS, _command(), 4, 3)
    assert found is not None
    assert (found.parent.span, found.parent.epoch) == (Span(b"", CUT), 2)
    assert found.child == ShardDescriptor(CHILD, Span(CUT, b"s"), 2, (1, 2, 3))


@pytest.mark.parametrize(
    ("split", "term", "members"),
    [
        (_command(epoch=1), 4, MEMBERS),
        (_command(epoch=3), 4, MEMBERS),
        (_command(), 5, MEMBERS),
        (_command(merge_attempt=2), 4, MEMBERS),
        (_command(at=b""), 4, MEMBERS),
        (_command(at=b"s"), 4, MEMBERS),
        (_command(), 4, ConfState(voters=(1, 2, 3), voters_outgoing=(1,))),
    ],
)
def test_a_split_of_another_state_is_refused(split: Split, term: int, members: ConfState) -> None:
    assert division(PARENT, members, split, term, 3) is None
    meta = msgspec.structs.replace(PARENT, id=ShardId(0))
    assert division(meta, MEMBERS, _command(), 4, 3) is None


# ---- files -------------------------------------------------------------------------------------------


def _division() -> Division:
    found = division(PARENT, MEMBERS, _command(), 4, 3)
    assert found is not None
    return found


def _disk(path: Path) -> tuple[DataDirectory, DiskFiles]:
    directory = DataDirectory.open(path, node_id=1, cluster_name="shardforge")
    if not directory.shard_ids():
        add_shards(directory, [PARENT])
    return directory, DiskFiles(directory, 1, RocksEngines(SharedMemory(1 << 20, 1 << 20), "none"))


def test_a_child_on_disk_holds_its_keys_and_begins_its_own_log(tmp_path: Path) -> None:
    directory, files = _disk(tmp_path)
    engine, log = files.open()
    engine.write(
        [
            mvcc.put_version(LOW, 5, b"low"),
            mvcc.put_version(HIGH, 6, b"high"),
            mvcc.put_record(LOW, 1, b"low"),
            mvcc.put_record(HIGH, 2, b"high"),
            mvcc.put_intent(LOW, b"i"),
        ]
    )
    made = files.fork(_division(), engine)
    assert made is not None
    child, child_log = made.open()
    assert files.fork(_division(), engine) is None, "a replay leaves it alone"
    assert list(child.scan(b"v", b"w")) == [(mvcc.put_version(HIGH, 6, b"")[0], b"high")]
    assert not list(child.scan(b"i", b"j"))
    assert mvcc.record(child, HIGH, 2) == b"high"
    assert mvcc.record(child, LOW, 1) is None
    assert applied_of(child).index == FIRST
    assert membership_of(child) == MEMBERS
    assert described(child, PARENT).span == Span(CUT, b"s")
    assert (child_log.base_index, child_log.term(FIRST)) == (FIRST, FIRST)
    assert child_log.hard_state[:2] == (FIRST, NODE)
    assert mvcc.read(engine, HIGH, 9) == b"high", "the parent is as it was"
    assert directory.read_metadata(CHILD).start == CUT
    for one in (engine, log, child, child_log):
        one.close()
    directory.close()


def test_a_crash_while_the_child_is_made_leaves_nothing_of_it(tmp_path: Path) -> None:
    directory, files = _disk(tmp_path)
    engine, log = files.open()
    draft, _ = directory.draft_shard(directory.read_metadata(1))
    assert draft.path.exists()
    log.close()
    engine.close()
    directory.close()
    directory, files = _disk(tmp_path)
    assert directory.shard_ids() == [1]
    assert not draft.path.exists()
    directory.close()


def test_a_parent_that_has_not_noted_the_split_does_not_make_a_directory_incomplete(
    tmp_path: Path,
) -> None:
    directory = DataDirectory.open(tmp_path, node_id=1, cluster_name="shardforge")
    open_shards(directory, 1, [NODE])
    child = ShardDescriptor(CHILD, Span(CUT, b"s"), 2)
    add_shards(directory, [child])
    assert {shard.id for shard in open_shards(directory, 1, [NODE])[0]} == {0, 1, CHILD}
    directory.close()


# ---- a store that goes on ----------------------------------------------------------------------------


async def test_rows_are_there_before_and_after_and_the_child_serves_at_once(store: LoneStore) -> None:
    await put_rows(store, {LOW: b"1", HIGH: b"2"})
    past = store.coordinator.oracle.last
    await put_rows(store, {LOW: b"3", HIGH: b"4"})
    await _split(store)
    assert [s.id for s in store.router.shards] == [1, CHILD, 0]
    assert await get_rows(store, LOW, HIGH) == [b"3", b"4"]
    parent, child, _ = (store.host.find(ShardId(n)) for n in (1, CHILD, 0))
    assert parent is not None
    assert child is not None
    assert mvcc.read(child.machine.engine, HIGH, past) == b"2"
    assert not list(parent.machine.engine.scan(b"v" + CUT, b"w"))
    assert child.led_term == FIRST
    await put_rows(store, {LOW: b"5", HIGH: b"6"})
    await _split(store, CHILD, b"h\x00\x31")
    assert await get_rows(store, LOW, HIGH) == [b"5", b"6"]
    with pytest.raises(QueryError, match="not inside"):
        await _split(store, 1, HIGH)
    with pytest.raises(QueryError, match="never split"):
        await _split(store, 0, b"s1")


async def test_a_transaction_keeps_its_locks_and_its_view_over_a_split(store: LoneStore) -> None:
    await put_rows(store, {LOW: b"1", HIGH: b"2"})
    holder = store.coordinator.begin(SER)
    assert await holder.get(HIGH) == b"2"
    await holder.lock([HIGH], LockStrength.UPDATE, WaitPolicy.BLOCK)
    waiting = asyncio.create_task(put_rows(store, {HIGH: b"late"}))
    chunks = holder.scan(b"h", b"i")
    await _split(store)
    assert [pair async for chunk in chunks for pair in chunk] == [(LOW, b"1"), (HIGH, b"2")]
    assert not waiting.done()
    holder.put(HIGH, b"3")
    await holder.commit()
    await waiting
    assert await get_rows(store, HIGH) == [b"late"]
    assert store.metrics()["locks_held"] == 0


async def test_commits_under_way_outlive_a_split(store: LoneStore) -> None:
    splitting, count = asyncio.create_task(_split(store)), 0
    while not splitting.done():
        count += 1
        await put_rows(store, {LOW: b"%d" % count, HIGH: b"%d" % count})
        assert await get_rows(store, LOW, HIGH) == [b"%d" % count] * 2
    assert await splitting == CHILD


@pytest.mark.parametrize("cut", [False, True])
async def test_the_next_controller_settles_a_split_and_a_late_cut_is_refused(store: LoneStore, cut: bool) -> None:
    former, attempt = await map_of(store), await store.oracle.next()
    await former.ask(PARENT.id, ORDER, (PARENT.id, BeginMerge(attempt)))
    await former.write([ShardRow(CHILD, Span(CUT, b"s"), 2, PARENT.id)])
    if cut:
        await former.ask(PARENT.id, CUTTING, (PARENT.id, attempt, CUT, CHILD))
    await settled(store)
    with pytest.raises(ConsensusError):
        await former.ask(PARENT.id, CUTTING, (PARENT.id, attempt, CUT, CHILD))
    spans = {row.id: row.span for row in load_rows(store.host.meta.machine.engine).values()}
    assert spans == {replica.id: replica.descriptor.span for replica in store.host.replicas}
    assert (CHILD in spans) == cut


async def test_what_was_meant_for_the_shard_before_it_was_split_is_refused(store: LoneStore) -> None:
    await _split(store)
    parent = store.host.find(ShardId(1))
    assert parent is not None
    outcome: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
    stale = Commit(TxnId(5), Timestamp(5), parent.led_term, ((HIGH, b"lost"),))
    parent.propose(stale, outcome.set_result)
    assert await outcome is Outcome.REFUSED


# ---- crashes -----------------------------------------------------------------------------------------


@pytest.mark.interpreted
async def test_a_child_starts_although_its_parent_found_no_room_at_first(tmp_path: Path, monkeypatch) -> None:
    def refuse_once(*_arguments) -> None:
        monkeypatch.undo()
        raise no_space()

    async with running_store(tmp_path) as store:
        await put_rows(store, {LOW: b"1", HIGH: b"2"})
        monkeypatch.setattr(Replica, "_apply", refuse_once)
        await asyncio.wait_for(_split(store), 20)
        assert Replica._apply is not refuse_once
        assert await get_rows(store, LOW, HIGH) == [b"1", b"2"]


@pytest.mark.parametrize("flushed", [False, True])
def test_a_replay_comes_to_the_same_state(flushed: bool) -> None:
    shelf: Shelf = {}
    files = {shard.id: MemoryFiles(shelf=shelf) for shard in initial_shards(1, [NODE])}
    made = {shard.id: shard for shard in initial_shards(1, [NODE])}

    async def start() -> LoneStore:
        return await start_store(
            list(made.values()),
            lambda shard: files[shard.id],
            Config(),
            SystemClock(),
            Inline(),
            lambda _, error: pytest.fail(str(error)),
        )

    async def first() -> None:
        store = await start()
        await put_rows(store, {LOW: b"1", HIGH: b"2"})
        await _split(store)
        await put_rows(store, {LOW: b"3", HIGH: b"4"})
        parent = store.host.find(ShardId(1))
        assert parent is not None
        if flushed:
            await parent.flusher.flush()
        await store.drain()
        await store.kill()

    async def second() -> None:
        store = await start()
        assert await get_rows(store, LOW, HIGH) == [b"3", b"4"]
        assert [s.descriptor.span for s in store.router.shards[:2]] == [
            Span(b"", CUT),
            Span(CUT, b"s"),
        ]
        parent = store.host.find(ShardId(1))
        assert parent is not None
        assert not list(parent.machine.engine.scan(b"v" + CUT, b"w"))
        await store.kill()

    asyncio.run(first())
    for shard, (described_as, forked) in shelf.items():
        made[shard], files[shard] = described_as, forked
    for shard, kept in files.items():
        engine = kept.engine.crash() if kept.engine.pairs else MemoryEngine()
        files[shard] = MemoryFiles(engine, kept.log.crash(), shelf)
    asyncio.run(second())
