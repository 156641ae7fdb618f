"""Shards: the initial map, routing, commands applied, restart, log cutting, and a log that fails."""

from __future__ import annotations

import asyncio
import errno
import itertools
import random
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.adapters.blocking import ThreadBlocking
from shardforge.adapters.clock import SystemClock
from shardforge.config import Config
from shardforge.encoding.keys import bucket_boundary, meta_key, range_prefix
from shardforge.errors import ConsensusError, StorageError, TransactionError
from shardforge.ids import INFINITY, META_SHARD, NodeId
from shardforge.node.reports import Reporter
from shardforge.ports import sync_each
from shardforge.scheduler.waiting import Tasks
from shardforge.shard.client.router import Router
from shardforge.shard.disk.bootstrap import open_shards
from shardforge.shard.disk.files import MemoryFiles
from shardforge.shard.host import reopen as reopening
from shardforge.shard.locks.pending import Pending, PendingCommit, Phase
from shardforge.shard.log.log import MemoryLog
from shardforge.shard.oracle.timestamps import TimestampOracle
from shardforge.shard.state.application import Application
from shardforge.shard.state.command import (
    AbortRecord,
    Commit,
    CommitRecord,
    Forget,
    Outcome,
    Prepare,
    Resolve,
    Window,
    applied_of,
    decode,
    encode,
    intent_at,
    record_of,
)
from shardforge.shard.state.descriptor import ShardDescriptor, Span, initial_shards, tiles
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import EngineError
from shardforge.storage.files import OsFiles
from shardforge.storage.memory import MemoryEngine
from shardforge.storage.rocksdb.engine import RocksEngine
from tests.asynchronous import given_by
from tests.inline import Inline
from tests.peers import until
from tests.refusals import fails_with
from tests.stores import open_directory, put_rows, running_store, start_store

A, B = b"h\x00\x00a", b"h\x00\x3fb"
ONE = [NodeId(1)]


class Routed:
    def __init__(self, descriptor: ShardDescriptor) -> None:
        self.descriptor = descriptor


# ---- descriptors and routing -------------------------------------------------------------------------


@pytest.mark.parametrize("count", [1, 3, 16, 64])
def test_initial_shards_tile_the_key_space_at_bucket_boundaries(count):
    shards = initial_shards(count, ONE)
    assert tiles(shards)
    assert shards[0].id == META_SHARD
    assert len(shards) == count + 1
    router = Router([Routed(shard) for shard in shards])
    held = [router.shard_of(bucket_boundary(bucket)).descriptor.id for bucket in range(64)]
    runs = [held.count(shard) for shard in sorted(set(held))]
    assert sorted(set(held)) == list(range(1, count + 1))
    assert max(runs) - min(runs) <= 1
    assert router.shard_of(meta_key("catalog", 1)).descriptor.id == META_SHARD
    assert router.shard_of(range_prefix(1, 1)).descriptor.id == count
    assert router.shard_of(b"g\x00\x00").descriptor.id == 1


def test_a_gap_between_shards_is_refused():
    assert not tiles([ShardDescriptor(1, Span(b"", b"h")), ShardDescriptor(2, Span(b"i", b"t"))])


def test_a_span_is_cut_at_shard_boundaries():
    router = Router([Routed(shard) for shard in initial_shards(4, ONE)])
    parts = router.shards_of(A, B)
    assert [part[0].descriptor.id for part in parts] == [1, 2, 3, 4]
    assert parts[0][1] == A
    assert parts[-1][2] == B
    assert all(one[2] == other[1] for one, other in itertools.pairwise(parts))
    assert router.shards_of(B, A) == []


# ---- commands ----------------------------------------------------------------------------------------


def applied(engine: MemoryEngine, index: int, term: int, *commands) -> list[Outcome]:
    application = Application(engine, term)
    outcomes = [application.apply(command) for command in decode(encode(commands))]
    engine.write(application.finish(index))
    return outcomes


def test_an_entry_of_another_term_is_refused():
    engine = MemoryEngine()
    commands = (
        Commit(7, 10, 1, [(A, b"x")]),
        Prepare(8, 10, 5, 1, A, [(B, b"x")]),
        CommitRecord(9, 10, 1, A, (), [(B, b"x")]),
    )
    assert applied(engine, 1, 2, *commands) == [Outcome.REFUSED] * 3
    assert mvcc.version_at(engine, A, INFINITY) is None
    assert intent_at(engine, B) is None
    assert applied_of(engine).index == 1


def test_the_first_record_stands():
    engine = MemoryEngine()
    assert applied(engine, 1, 1, AbortRecord(7, A), CommitRecord(7, 10, 1, A, (), [(B, b"x")])) == [
        Outcome.APPLIED,
        Outcome.REFUSED,
    ]
    assert record_of(engine, A, 7).timestamp == 0
    assert mvcc.version_at(engine, B, INFINITY) is None
    applied(engine, 2, 1, Forget(7, A))
    assert applied(engine, 3, 1, CommitRecord(7, 10, 1, A, (), []), AbortRecord(7, A)) == [
        Outcome.APPLIED,
        Outcome.REFUSED,
    ]
    assert record_of(engine, A, 7).timestamp == 10


@pytest.mark.parametrize(("timestamp", "value"), [(10, b"x"), (0, None)])
def test_intents_become_versions_or_go(timestamp, value):
    engine = MemoryEngine()
    applied(engine, 1, 1, Prepare(7, 10, 5, 1, A, [(B, b"x")]))
    applied(engine, 2, 1, Resolve(8, 10, [B]))
    assert intent_at(engine, B).txn == 7, "another's resolution does not touch it"
    applied(engine, 3, 1, Resolve(7, timestamp, [B]))
    assert intent_at(engine, B) is None
    assert mvcc.read(engine, B, 10) == value
    assert mvcc.read(engine, B, 9) is None


def test_a_window_never_shrinks():
    engine = MemoryEngine()
    applied(engine, 1, 1, Window(A, 20), Window(A, 10))
    assert record_of(engine, A, 0).timestamp == 20


# ---- pending commits and timestamps ----------------------------------------------------------------------------


def test_a_committed_key_stays_visible_below_a_newer_one():
    pending = Pending(lambda _: None)
    old, new = PendingCommit(1, 5, [A]), PendingCommit(2, 20, [A, B])
    assert pending.add(old)
    assert not pending.add(new), "the outcome of the first is open"
    old.timestamp, old.phase, old.values = 10, Phase.COMMITTED, {A: b"x"}
    assert pending.add(new)
    new.timestamp = 30
    assert pending.visible(A, 15) is old
    assert pending.visible(A, 30) is new
    assert pending.visible(B, 15) is None
    assert pending.visible_in(A, B, 40) == [old, new]
    pending.remove(old)
    assert pending.visible(A, 15) is None
    pending.remove(new)
    assert not pending.by_key
    assert not pending.commits


def test_a_pending_commit_set_and_taken_off_part_by_part():
    pending = Pending(lambda _: None)
    old, new = PendingCommit(1, 5, [A, B]), PendingCommit(2, 20, [A, B])
    pending.open(old)
    assert pending.visible_in(A, B, 10) == [old], "scans heed what is not set yet"
    assert pending.extend(old, [A])
    assert pending.extend(old, [B])
    pending.open(new)
    assert not pending.extend(new, [B]), "the outcome of the first is open"
    old.timestamp, old.phase, old.values = 10, Phase.COMMITTED, {A: b"x", B: b"y"}
    assert pending.extend(new, [A])
    pending.release(old, [A])
    assert (pending.visible(A, 10), pending.visible(B, 10)) == (None, old)
    assert pending.extend(new, [B])
    pending.release(old, [B])
    assert (pending.visible(B, 10), pending.visible(B, 30)) == (None, new)
    pending.close(old)
    assert pending.visible_in(A, B, 10) == []
    pending.clear()
    assert not pending.extend(new, [A]), "the leadership that it was set in is over"
    assert not pending.by_key


def test_timestamps_grow_inside_the_window_and_follow_the_clock():
    oracle = TimestampOracle(100)
    assert oracle.try_next(5) is None, "nothing above the durable window"
    oracle.extend(110)
    allocated = [oracle.try_next(wall) for wall in (0, 104, 0, 500, 110, 0)]
    assert allocated == [101, 104, 105, None, 110, None]
    assert TimestampOracle(oracle.window).last == 110


def test_a_timestamp_that_is_reserved_is_left_out_and_reached():
    oracle = TimestampOracle(100)
    oracle.extend(110)
    assert oracle.reserve(11) is None, "beyond the durable window"
    reserved = oracle.reserve(3)
    assert reserved == 103
    assert oracle.reserve(5) is None, "one at a time"
    assert [oracle.try_next(0) for _ in range(3)] == [101, 102, 104]
    assert oracle.reserve(3) == 107
    oracle.reach(107, 107)
    assert oracle.try_next(0) == 108
    assert oracle.reserve(2) == 110
    assert [oracle.try_next(0), oracle.try_next(0)] == [109, None]


# ---- a store on real files ---------------------------------------------------------------------------


def test_a_restart_finds_everything_and_cuts_its_log(tmp_path):
    config = replace(Config(), raft=replace(Config().raft, snapshot_interval_entries=5, max_log_entries=8))

    async def session(first: int) -> int:
        async with running_store(tmp_path / "data", config, threads=4) as store:
            if first:
                assert await store.coordinator.read_latest(A) == b"%d" % (first - 1)
                assert await store.coordinator.read_latest(B) == b"%d" % (first - 1)
            for number in range(first, first + 40):
                await put_rows(store, {A: b"%d" % number, B: b"%d" % number})
            replica = store.router.shard_of(A).leader.replica
            await replica.flusher.flush()
            await replica.drain()
            await asyncio.sleep(0)
            assert replica.machine.log.base_index > first, "the log is cut behind the flush"
            return store.oracle.last

    last = asyncio.run(session(0))
    assert asyncio.run(session(40)) > last


@pytest.mark.parametrize("much", [True, False])
def test_a_span_that_is_emptied_after_much_work_is_followed_by_a_flush(tmp_path, much):
    async def run() -> bool:
        async with running_store(tmp_path / "data", threads=4) as store:
            await put_rows(store, {A: bytes((2 << 20) if much else 100)})
            replica = store.router.shard_of(A).leader.replica
            with patch.object(replica.compactions, "cleared"):  # the compactor flushes too, whenever its thread runs
                await store.coordinator.clear([[(A, A + b"\0")]], 0)
                await replica.drain()
            await replica.flusher.wait_until_idle()
            engine = replica.machine.engine
            return engine._flushed == engine._cleared == 1

    assert asyncio.run(run()) is much


@pytest.mark.interpreted
async def test_an_engine_that_takes_no_writes_stops_commits_and_nothing_else(tmp_path):
    async with running_store(tmp_path / "data", threads=4) as store:
        await put_rows(store, {A: b"before"})
        engine = store.router.shard_of(A).leader.machine.engine
        triggers = {"level0_file_num_compaction_trigger": "9", "level0_slowdown_writes_trigger": "1"}
        engine._database.set_options({**triggers, "level0_stop_writes_trigger": "1"})
        engine.flush()
        assert engine.write_rate() == 0
        room = store.router.shard_of(A).leader.machine.room
        with patch.object(room, "wait", wraps=room.wait) as waiting_for_room:
            commit = asyncio.create_task(put_rows(store, {A: b"after"}))
            await until(lambda: commit.done() or waiting_for_room.called)
        assert not commit.done(), "a write would have held this loop as well"
        assert await store.coordinator.read_latest(B) is None
        engine._database.set_options({"level0_slowdown_writes_trigger": "20", "level0_stop_writes_trigger": "36"})
        await commit
        assert await store.coordinator.read_latest(A) == b"after"


@pytest.mark.interpreted
async def test_an_engine_that_refuses_to_write_is_opened_again_and_has_everything(tmp_path, monkeypatch):
    monkeypatch.setattr(reopening, "PAUSES", (0.01, 0.01))
    async with running_store(tmp_path / "data", threads=4, on_failure=lambda *_: None) as store:
        await put_rows(store, {A: b"kept"})
        replica = store.router.shard_of(A).leader.replica

        def fail(_engine: RocksEngine) -> None:
            raise EngineError("Too many open files")

        with monkeypatch.context() as broken:
            broken.setattr(RocksEngine, "flush", fail)
            await replica.flusher.flush()
        assert isinstance(replica.failure, EngineError)
        assert not replica.group.is_leader, "who asks for the leader is sent to one that works"
        async with asyncio.timeout(10):
            while (again := store.host.find(replica.id)) is replica or not again.led_term:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        assert mvcc.version_at(again.machine.engine, A, INFINITY).value == b"kept"
        await put_rows(store, {A: b"again"})
        assert store.router.shard_of(A).leader.replica is again


async def test_a_node_can_tell_of_a_replica_that_is_closed(tmp_path):
    """So is one that could not be opened again. Reports of all shards must go on, or none is ever replaced."""
    async with running_store(tmp_path / "data", threads=4) as store:
        replica = store.router.shard_of(A).leader.replica
        await replica.close()
        sizes = {
            shard.shard: shard.bytes for shard in Reporter(store.services, SystemClock()).report("", "", "").shards
        }
        assert sizes[replica.id] == 0
        assert store.host.unwritten_bytes() >= 0


async def test_writes_go_on_when_a_compaction_has_met_damage(tmp_path):
    async with running_store(tmp_path / "data", threads=4) as store:
        replica = store.router.shard_of(A).leader.replica
        store.coordinator.frozen = {}  # as where other nodes have the shard
        small, large, spoiled = (A + bytes((number,)) for number in range(3))  # the last one in a block of its own
        for number in range(2):
            values = random.Random(number)
            await put_rows(
                store, {small: b"before", large: values.randbytes(20_000), spoiled: values.randbytes(20_000)}
            )
            await replica.flusher.flush()
        await put_rows(store, {small: b"newest"})
        for path in replica.machine.engine.path.glob("*.sst"):
            content = bytearray(path.read_bytes())
            content[30_000] ^= 1
            path.write_bytes(content)
        replica.machine.engine.compact(b"", b"w")
        with pytest.raises(DamageError):
            replica.machine.engine.write_rate()
        reader = replica.machine.engine.snapshot()
        async with asyncio.timeout(10):
            await put_rows(store, {large: b"after"})
            await put_rows(store, {large: b"and again"})
        assert replica.failure is None
        assert replica.damage is not None, "another replica is to take its place"
        assert mvcc.version_at(replica.machine.engine, large, INFINITY).value == b"and again"
        assert (
            mvcc.version_at(replica.machine.engine, small, INFINITY).value
            == mvcc.version_at(reader, small, INFINITY).value
            == b"newest"
        )


async def test_an_engine_that_a_compaction_stopped_gets_from_the_log_what_was_only_in_memory():
    async with running_store(threads=4) as store:
        replica = store.router.shard_of(A).leader.replica
        first, second, third = (A + bytes((number,)) for number in range(3))
        await put_rows(store, {first: b"flushed"})
        await replica.flusher.flush()
        await put_rows(store, {second: b"only in memory"})
        replica.machine.engine.spoiled, replica.machine.engine.compacted_damage = frozenset((b"spoiled",)), True
        await put_rows(store, {third: b"after"})
        found = [mvcc.version_at(replica.machine.engine, key, INFINITY).value for key in (first, second, third)]
        assert found == [b"flushed", b"only in memory", b"after"]


@pytest.mark.interpreted
async def test_a_log_whose_sync_failed_is_opened_again_when_the_disk_is_well(tmp_path, monkeypatch):
    monkeypatch.setattr(reopening, "PAUSES", (0.01,))
    async with running_store(tmp_path / "data", threads=4, on_failure=lambda *_: None) as store:
        await put_rows(store, {A: b"kept"})
        replica = store.router.shard_of(A).leader.replica
        attempts = []

        def fail(*_) -> None:
            attempts.append(1)
            raise OSError(errno.EIO, "Input/output error")

        with monkeypatch.context() as broken:
            broken.setattr(OsFiles, "sync", fail)
            broken.setattr(ThreadBlocking, "sync_files", lambda pool, files, done: sync_each(pool, fail, files, done))
            with fails_with("40003", TransactionError):
                await put_rows(store, {A: b"lost, or not"})
            async with asyncio.timeout(10):
                while len(attempts) < 4:  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
            assert store.host.find(replica.id) is replica, "it is the only copy, so it is not given up"
        async with asyncio.timeout(10):
            while (again := store.host.find(replica.id)) is replica or not again.led_term:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        assert mvcc.version_at(again.machine.engine, A, INFINITY).value in (b"kept", b"lost, or not")


def test_a_replica_whose_disk_stays_ill_is_given_up_where_others_have_the_shard(monkeypatch):
    monkeypatch.setattr(reopening, "PAUSES", (0.0, 0.0))
    given_up = []

    async def reopen(_) -> None:
        raise EngineError("Input/output error")

    async def test() -> None:
        tasks = Tasks()
        attempts = reopening.Reopener(SystemClock(), tasks, reopen, lambda replica, damage: given_up.append(damage))
        replica = SimpleNamespace(id=1, group=SimpleNamespace(only_copy=False))
        attempts.consider(replica, AssertionError("our mistake"))
        assert not tasks._running
        attempts.consider(replica, StorageError("could not write the log"))
        async with asyncio.timeout(5):
            await until(lambda: given_up)
        await tasks.stop()

    asyncio.run(test())
    assert "kept failing" in given_up[0].message


async def test_a_replica_is_closed_once_whoever_asks_and_whoever_is_cancelled(tmp_path):
    async with running_store(tmp_path / "data", threads=4) as store:
        replica = store.router.shard_of(A).leader.replica
        first = asyncio.create_task(replica.close())
        await asyncio.sleep(0)
        first.cancel()
        await asyncio.gather(replica.close(), replica.close())
        assert first.cancelled()
        assert replica.machine.cache not in replica._with.cache_memory._caches


def test_the_folders_are_the_shard_map_from_the_first_start_on(tmp_path):
    data = open_directory(tmp_path / "data")
    made, _ = open_shards(data, 3, ONE)
    assert open_shards(data, 7, ONE) == (sorted(made, key=lambda shard: shard.id), {})
    data.remove_shard(2)
    with pytest.raises(StorageError, match="incomplete"):
        open_shards(data, 3, ONE)
    data.close()


def test_a_first_start_cut_short_is_made_anew(tmp_path):
    data = open_directory(tmp_path / "data")
    open_shards(data, 3, ONE)
    data.remove_shard(0)
    data.remove_shard(1)
    assert len(open_shards(data, 4, ONE)[0]) == 5
    (data.shard(3).wal / "0000000000000001.log").write_bytes(b"x")
    data.remove_shard(0)
    with pytest.raises(StorageError, match="the meta shard is missing"):
        open_shards(data, 4, ONE)
    data.close()


# ---- groups of commits -------------------------------------------------------------------------------


async def entries_of(store, turns_between: int, writes: int) -> int:
    """How many entries `writes` commits took that came so many turns of the loop after one another."""
    before = store.host.counters.entries
    begun = []
    for number in range(writes):
        begun.append(asyncio.create_task(put_rows(store, {A + b"%d" % number: b"1"})))
        for _ in range(turns_between):
            await asyncio.sleep(0)
    await asyncio.gather(*begun)
    return store.host.counters.entries - before


class IdleClock:
    """The real time on a core that is never full. So turns are not paced, although a test spins the loop."""

    def __getattr__(self, name: str) -> Any:
        return getattr(SystemClock(), name)

    def busy_ns(self) -> tuple[int, int]:
        return 0, 0


def on_failing_logs(test) -> None:
    logs: dict[int, FailingLog] = {}
    stopped: list[int] = []

    def files_of(descriptor):
        logs[descriptor.id] = FailingLog()
        return MemoryFiles(log=logs[descriptor.id])

    async def run() -> None:
        store = await start_store(
            initial_shards(2, ONE),
            files_of,
            Config(),
            IdleClock(),
            Inline(),
            lambda replica, _: stopped.append(replica.id),
        )
        await put_rows(store, {A: b"1", B: b"1"})
        await store.drain()
        await asyncio.wait_for(test(store, logs, stopped), 5)
        await store.close()

    asyncio.run(run())


@given_by(on_failing_logs)
async def test_commits_of_neighbouring_turns_share_an_entry(store, logs, stopped):
    assert await entries_of(store, 0, 8) <= 2
    assert await entries_of(store, 1, 4) <= 2
    assert await entries_of(store, 60, 4) >= 4  # alone, none waits until there is company


# ---- failures ----------------------------------------------------------------------------------------


class FailingLog:
    """A log in memory on a disk that may go. (It derives from nothing: the log's class may be a compiled one.)"""

    def __init__(self) -> None:
        self._log = MemoryLog()
        self.fails = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._log, name)

    def sync(self) -> int:
        if self.fails:
            raise StorageError("the disk is gone")
        return self._log.sync()


@given_by(on_failing_logs)
async def test_after_a_failed_sync_the_shard_stops_and_the_outcome_is_unknown(store, logs, stopped):
    logs[1].fails = True
    with fails_with("40003", TransactionError):
        await put_rows(store, {A: b"2"})
    assert stopped == [1]
    with pytest.raises(ConsensusError):
        await store.coordinator.read_latest(A)
    with pytest.raises(ConsensusError):
        await put_rows(store, {A: b"3"})
    assert await store.coordinator.read_latest(B) == b"1", "the other shard goes on"
    await put_rows(store, {B: b"2"})
    logs[1].fails = False
    assert stopped == [1], "nothing is retried"


@pytest.mark.interpreted
@given_by(on_failing_logs)
async def test_a_failed_sync_stops_a_leader_that_cannot_even_resign(store, logs, stopped):
    logs[1].fails = True
    unreadable = patch.object(type(store.host.meta.group), "resign", side_effect=DamageError("the log cannot be read"))
    with unreadable, pytest.raises(TransactionError) as caught:
        await put_rows(store, {A: b"2"})
    assert (caught.value.sqlstate, stopped) == ("40003", [1])


@given_by(on_failing_logs)
async def test_a_shard_that_cannot_prepare_aborts_the_transaction(store, logs, stopped):
    logs[2].fails = True
    with fails_with("40001", TransactionError, match="shard 2 has stopped"):
        await put_rows(store, {A: b"2", b"h\x00\x00aa": b"2", B: b"2"})
    assert await store.coordinator.read_latest(A) == b"1"
    await put_rows(store, {A: b"3"})
    assert stopped == [2]


@given_by(on_failing_logs)
async def test_an_unknown_decision_refuses_the_readers_that_need_it(store, logs, stopped):
    logs[1].fails = True
    with fails_with("40003", TransactionError):
        await put_rows(store, {A: b"2", b"h\x00\x00aa": b"2", B: b"2"})
    with pytest.raises(ConsensusError):
        await store.coordinator.read_latest(B)
