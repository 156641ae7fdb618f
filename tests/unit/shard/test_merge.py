"""Neighbours that become one: what Seal, Absorb and Merge do to state and transactions, and what a crash leaves."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest

from shardforge.adapters.clock import SystemClock
from shardforge.config import Config
from shardforge.errors import ConsensusError, QueryError
from shardforge.ids import INFINITY, NodeId, ShardId, Timestamp, TxnId
from shardforge.node.controller import shard_map
from shardforge.node.shard_leaders import ORDER
from shardforge.shard.disk.files import MemoryFiles
from shardforge.shard.replica import merge_copy
from shardforge.shard.state.command import (
    Absorb,
    BeginMerge,
    Command,
    Commit,
    Merge,
    Outcome,
    Run,
    Seal,
)
from shardforge.shard.state.descriptor import ShardDescriptor, Span, initial_shards
from shardforge.storage import mvcc
from shardforge.storage.layout import DataDirectory
from shardforge.storage.memory import MemoryEngine
from shardforge.txn.coordinator import Isolation, LockStrength, WaitPolicy
from shardforge.txn.shards.shardmap import NOBODY, ShardRow, load_rows, row_of
from tests.asynchronous import async_fixture
from tests.inline import Inline
from tests.reshaping import map_of, settled
from tests.stores import LoneStore, get_rows, open_store, put_rows, running_store, start_store
from tests.unit.shard.state_machines import HIGH, LEFT, LOW, MERGE_ATTEMPT, MID, RIGHT, Machine

APPLIED, REFUSED = Outcome.APPLIED, Outcome.REFUSED
RC, RR, SER = Isolation
NODE = NodeId(1)


# ---- what the commands do ------------------------------------------------------------------------------


def _commit(key: bytes, timestamp: int, value: bytes | None = b"x") -> Commit:
    return Commit(TxnId(timestamp), Timestamp(timestamp), 1, ((key, value),))


def _version(key: bytes, timestamp: int) -> tuple[bytes, bytes]:
    return mvcc.put_version(key, timestamp, b"x")[0], b"x"


def _absorb(*pairs: tuple[bytes, bytes], first: bool = True, merge_attempt: int = MERGE_ATTEMPT) -> Absorb:
    return Absorb(merge_attempt, RIGHT.span, first, pairs)


def _merge(epoch: int = 4, span: Span = RIGHT.span, merge_attempt: int = MERGE_ATTEMPT) -> Merge:
    return Merge(merge_attempt, RIGHT.id, span, epoch, Timestamp(9), (ShardId(6),))


def test_nothing_changes_a_sealed_shard_but_a_seal() -> None:
    machine = Machine(RIGHT)
    assert machine.apply(_commit(HIGH, 5), Seal(MERGE_ATTEMPT - 1, sealed=True)) == [APPLIED, REFUSED]
    assert machine.apply(Seal(MERGE_ATTEMPT, sealed=True), _commit(HIGH, 6)) == [APPLIED, REFUSED]
    late = Run(MERGE_ATTEMPT, 1, [Commit(TxnId(6), Timestamp(6), MERGE_ATTEMPT, ((HIGH, b"late"),))])
    assert machine.apply(late) == [APPLIED]
    assert machine.state.refused == (1,), "logs of earlier releases hold such commands"
    assert machine.apply(BeginMerge(MERGE_ATTEMPT + 1), _commit(HIGH, 7)) == [APPLIED, REFUSED]
    assert machine.apply(Seal(MERGE_ATTEMPT, sealed=False)) == [REFUSED], "an older attempt's"
    assert machine.sealed
    assert machine.apply(Seal(MERGE_ATTEMPT + 1, sealed=False), _commit(HIGH, 8)) == [APPLIED, APPLIED]
    assert mvcc.version_at(machine.engine, HIGH, 7) == mvcc.Version(HIGH, 5, b"x")
    assert mvcc.version_at(machine.engine, HIGH, INFINITY) == mvcc.Version(HIGH, 8, b"x")


def test_what_is_absorbed_is_the_shards_with_the_merge() -> None:
    machine = Machine(LEFT)
    assert machine.apply(_absorb(_version(HIGH, 5)), _commit(HIGH, 6)) == [APPLIED, REFUSED]
    assert machine.apply(_merge(), _commit(HIGH, 7)) == [APPLIED, APPLIED]
    assert machine.shard == ShardDescriptor(ShardId(1), Span(b"", b"s"), 4, absorbed=(ShardId(6), RIGHT.id))
    assert mvcc.read(machine.engine, HIGH, 5) == b"x"
    assert mvcc.gc_threshold(machine.engine) == 9
    assert machine.apply(_absorb(), _merge(5)) == [REFUSED, REFUSED], "its keys are its own now"
    assert mvcc.read(machine.engine, HIGH, 5) == b"x"


def test_what_an_earlier_attempt_left_goes_first() -> None:
    """Also where it is in the same entry: otherwise rows that were removed since would be there again."""
    machine = Machine(LEFT)
    stale = b"h\x00\x29gone"
    machine.apply(_absorb(_version(stale, 4)))
    machine.apply(_absorb(_version(stale, 3), first=False), _absorb(_version(HIGH, 5)))
    machine.apply(_merge())
    assert mvcc.version_at(machine.engine, stale, INFINITY) is None
    assert mvcc.version_at(machine.engine, HIGH, INFINITY) is not None


@pytest.mark.parametrize(
    "command",
    [
        _merge(epoch=3),
        _merge(epoch=5),
        _merge(span=Span(HIGH, b"s")),
        _merge(merge_attempt=MERGE_ATTEMPT - 1),
        _merge(merge_attempt=MERGE_ATTEMPT + 1),
        _absorb(merge_attempt=MERGE_ATTEMPT - 1),
        Absorb(MERGE_ATTEMPT, Span(LOW, b"s"), first=True, pairs=()),
    ],
)
def test_a_merge_of_another_state_or_serving_term_is_refused(command: Command) -> None:
    machine = Machine(LEFT)
    assert machine.apply(_commit(LOW, 5), command) == [APPLIED, REFUSED]
    assert machine.shard == LEFT
    assert mvcc.version_at(machine.engine, LOW, INFINITY) is not None


def test_a_late_copy_of_a_part_does_not_undo_a_later_one() -> None:
    machine, version = Machine(LEFT), _version(HIGH, 5)
    first = Absorb(MERGE_ATTEMPT, RIGHT.span, False, [version], 1)
    second = Absorb(MERGE_ATTEMPT, RIGHT.span, False, [], 2, removed=[version[0]])
    assert machine.apply(second, first, second) == [REFUSED, APPLIED, APPLIED]
    assert machine.apply(first, _merge()) == [APPLIED, APPLIED]
    assert mvcc.version_at(machine.engine, HIGH, INFINITY) is None


# ---- a store that goes on ------------------------------------------------------------------------------


@async_fixture
async def store() -> AsyncIterator[LoneStore]:
    store = await _start({shard.id: MemoryFiles() for shard in initial_shards(2, [NODE])})
    try:
        async with asyncio.timeout(10):
            yield store
    finally:
        await store.close()


def _on_disk(path: Path, test: Callable[[LoneStore], Awaitable[None]]) -> None:
    async def run() -> None:
        config = Config()
        config = replace(config, sharding=replace(config.sharding, strategy="hash", initial_shard_count=2))
        async with running_store(path, config) as store:
            await asyncio.wait_for(test(store), 10)

    asyncio.run(run())


async def _start(files: dict[ShardId, MemoryFiles]) -> LoneStore:
    return await start_store(
        initial_shards(2, [NODE]),
        lambda shard: files[shard.id],
        Config(),
        SystemClock(),
        Inline(),
        lambda _, error: pytest.fail(str(error)),
    )


async def _merge_them(store: LoneStore) -> ShardId:
    return await (await map_of(store)).merge(ShardId(1))


async def test_rows_and_locks_outlive_a_merge(store: LoneStore) -> None:
    await put_rows(store, {LOW: b"1", HIGH: b"2"})
    past = store.coordinator.oracle.last
    await put_rows(store, {LOW: b"3", HIGH: b"4"})
    holder = store.coordinator.begin(SER)
    assert await holder.get(HIGH) == b"4"
    await holder.lock([HIGH], LockStrength.UPDATE, WaitPolicy.BLOCK)
    waiting = asyncio.create_task(put_rows(store, {HIGH: b"late"}))
    assert await _merge_them(store) == 2
    assert [s.id for s in store.router.shards] == [1, 0]
    assert not waiting.done()
    holder.put(HIGH, b"5")
    await holder.commit()
    await waiting
    assert await get_rows(store, LOW, HIGH) == [b"3", b"late"]
    left = store.host.find(ShardId(1))
    assert left is not None
    assert mvcc.read(left.machine.engine, HIGH, past) == b"2"
    assert store.host.whole, "the right one's replica counts no more"
    assert load_rows(store.host.meta.machine.engine)[ShardId(2)].ended
    assert store.metrics()["merges_total"] == 1


async def test_a_scan_that_began_before_a_merge_finds_what_came_with_it(store: LoneStore) -> None:
    """Its view of the left one is of a moment when that did not have the right one's rows."""

    await put_rows(store, {LOW: b"1", HIGH: b"2"})
    await store.drain()
    reader = store.coordinator.begin(RR, read_only=True)
    with closing(reader.open_scan([(b"h", MID), (MID, b"i")], reverse=False)) as scan:
        found = await scan.next(1)
        await _merge_them(store)
        await put_rows(store, {HIGH: b"3"})
        found += await scan.next(9)
    assert found == [(LOW, b"1"), (HIGH, b"2")]
    await reader.rollback()


@pytest.mark.parametrize("reverse", [False, True])
def test_a_slow_reader_goes_on_on_another_node_when_the_replica_it_reads_is_removed(
    tmp_path: Path, reverse: bool
) -> None:
    async def test(store: LoneStore) -> None:
        pairs = [(b"h\x00\x30%04d" % number, b"%d" % number) for number in range(500)]
        await put_rows(store, dict(pairs))
        expected = pairs[::-1] if reverse else pairs
        reader = store.coordinator.begin(RR, read_only=True)
        chunks = reader.scan(MID, b"i", reverse=reverse)
        found = await anext(chunks)
        assert 0 < len(found) < len(pairs)
        await _merge_them(store)
        await store.host.drop(ShardId(2))
        await put_rows(store, {pairs[250][0]: b"later", pairs[499][0]: b"later"})
        found += [pair async for chunk in chunks for pair in chunk]
        assert found == expected
        await reader.rollback()

    _on_disk(tmp_path, test)


@pytest.mark.interpreted
@patch("shardforge.shard.client.client.UNREACHABLE_SECONDS", 0.05)
def test_a_slow_reader_of_a_replica_that_is_nowhere_else_gets_an_error(tmp_path: Path) -> None:
    async def test(store: LoneStore) -> None:
        await put_rows(store, {b"h\x00\x30%04d" % number: b"x" for number in range(500)})
        reader = store.coordinator.begin(RR, read_only=True)
        chunks = reader.scan(MID, b"i")
        await anext(chunks)
        await store.host.drop(ShardId(2))
        with pytest.raises(ConsensusError, match="shard 2 cannot be reached"):
            await anext(chunks)
        with pytest.raises(ConsensusError, match="shard 2 cannot be reached"):
            await anext(reader.scan(MID, b"i"))
        await reader.rollback()

    _on_disk(tmp_path, test)


async def test_what_was_meant_for_the_right_one_is_refused_afterwards(store: LoneStore) -> None:
    right = store.host.replicas[2]
    term = right.led_term
    await _merge_them(store)
    outcome: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
    stale = Commit(TxnId(5), Timestamp(5), term, ((HIGH, b"lost"),))
    right.propose(stale, outcome.set_result)
    assert await outcome is REFUSED


async def test_a_merge_that_cannot_be_leaves_both_as_they_were(store: LoneStore) -> None:
    await put_rows(store, {HIGH: b"2" * 1000})
    await settled(store)
    before = load_rows(store.host.meta.machine.engine)
    with patch.object(merge_copy, "VALUE_BYTES_MAX", 100), pytest.raises(QueryError, match="cannot be merged"):
        await _merge_them(store)
    hurried = patch.object(shard_map, "PATIENCE_SECONDS", -1)
    with hurried, patch.object(merge_copy, "PAGE_BYTES", 1), pytest.raises(ConsensusError, match="needs a repair"):
        await (await map_of(store)).merge(ShardId(1), lambda _: True)
    assert load_rows(store.host.meta.machine.engine) == before
    await put_rows(store, {HIGH: b"3"})
    assert len(store.router.shards) == 3
    for shard in (0, 2):
        with pytest.raises(QueryError, match="meta shard"):
            await (await map_of(store)).merge(ShardId(shard))
    with pytest.raises(QueryError, match="no shard"):
        await (await map_of(store)).merge(ShardId(9))
    await _merge_them(store)
    assert await get_rows(store, HIGH) == [b"3"]


# ---- crashes -------------------------------------------------------------------------------------------


STEPS = ("row", "absorbed", "sealed", "merged", "whole")


@pytest.mark.parametrize("flushed", [False, True])
@pytest.mark.parametrize("step", STEPS)
def test_the_next_controller_finishes_or_undoes_it(step: str, flushed: bool) -> None:
    files = {shard.id: MemoryFiles() for shard in initial_shards(2, [NODE])}

    async def first() -> None:
        store = await _start(files)
        await put_rows(store, {LOW: b"1", HIGH: b"2"})
        await store.drain()
        _, left, right = store.host.replicas
        before = right.descriptor
        if step == "whole":
            await _merge_them(store)
            await put_rows(store, {HIGH: b"3"})
        else:
            row = ShardRow(before.id, before.span, before.epoch, NOBODY, left.id)
            former = await map_of(store)
            for replica in (left, right):
                await former.ask(replica.id, ORDER, (replica.id, BeginMerge(MERGE_ATTEMPT)))
            await former.write([row_of(left.descriptor), row])
            pairs = list(right.machine.engine.scan(b"v" + before.span.start, b"v" + before.span.end))
            commands = [
                (left, Absorb(MERGE_ATTEMPT, before.span, first=False, pairs=pairs, number=1)),
                (right, Seal(MERGE_ATTEMPT, sealed=True)),
                (left, Merge(MERGE_ATTEMPT, before.id, before.span, 2, Timestamp(0), ())),
            ]
            for replica, command in commands[: STEPS.index(step)]:
                await former.ask(replica.id, ORDER, (replica.id, command))
        if flushed:
            for replica in store.host.replicas:
                await replica.flusher.flush()
        await store.kill()

    async def second() -> None:
        store = await _start(files)
        await settled(store)
        ended = step in ("merged", "whole")
        assert len(store.router.shards) == (2 if ended else 3)
        assert await get_rows(store, LOW, HIGH) == [b"1", b"3" if step == "whole" else b"2"]
        await put_rows(store, {HIGH: b"4"})
        assert await get_rows(store, HIGH) == [b"4"]
        assert load_rows(store.host.meta.machine.engine)[ShardId(2)].ended == ended
        if not ended:
            assert not list(store.host.find(ShardId(1)).machine.engine.scan(b"v" + MID, b"w"))
            await _merge_them(store)
            assert await get_rows(store, LOW, HIGH) == [b"1", b"4"]
        await store.kill()

    asyncio.run(first())
    for shard, kept in files.items():
        engine = kept.engine.crash() if kept.engine.pairs else MemoryEngine()
        files[shard] = MemoryFiles(engine, kept.log.crash())
    asyncio.run(second())


def test_a_merged_shard_is_whole_on_disk_without_the_right_one(tmp_path: Path) -> None:
    async def run(*, merges: bool) -> None:
        directory = DataDirectory.open(tmp_path, node_id=1, cluster_name="shardforge")
        config = Config()
        config = replace(config, sharding=replace(config.sharding, strategy="hash", initial_shard_count=2))
        store = await open_store(directory, config, SystemClock(), Inline())
        if merges:
            await put_rows(store, {LOW: b"1", HIGH: b"2"})
            await _merge_them(store)
            left = store.host.find(ShardId(1))
            assert left is not None
            await left.drain()
            assert left.recorded
            await store.host.drop(ShardId(2))
            directory.remove_shard(2)
        else:
            assert await get_rows(store, LOW, HIGH) == [b"1", b"2"]
        await store.close()
        directory.close()

    asyncio.run(run(merges=True))
    asyncio.run(run(merges=False))
