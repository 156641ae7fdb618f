"""A value of many megabytes: in the log in fragments, applied while others run, and there after a crash."""

from __future__ import annotations

import asyncio
import shutil
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import Mock, patch

import pytest

from shardforge.adapters.blocking import ThreadBlocking
from shardforge.adapters.clock import SystemClock
from shardforge.config import Config
from shardforge.ids import INFINITY, Timestamp, TxnId
from shardforge.shard.leader import fragments
from shardforge.shard.leader.fragments import FRAGMENT_BYTES
from shardforge.shard.leader.leader import Leader
from shardforge.shard.leader.reads import version_of
from shardforge.shard.replica.machine import STEP_BYTES
from shardforge.shard.state.application import Application
from shardforge.shard.state.command import Age, Assemble, Command, Commit, Fragment, Miss, Outcome, applied_of, decode
from shardforge.shard.state.weights import COMMAND_BYTES_MAX, fits_one_command
from shardforge.storage import mvcc
from shardforge.storage.layout import DataDirectory
from shardforge.storage.memory import MemoryEngine
from shardforge.storage.rocksdb.large_values import AHEAD_END, STUBS_END
from shardforge.txn.bulk.streaming import stream
from shardforge.txn.coordinator import Isolation, LockStrength, WaitPolicy
from tests.stores import LoneStore, open_store, running_store
from tests.three_nodes import until

KEYS = [b"h\x00\x00a", b"h\x00\x00b"]
LARGE = bytes(range(256)) * (STEP_BYTES // 128)


async def commit(store: LoneStore, values: dict[bytes, bytes | None]) -> None:
    transaction = store.coordinator.begin(Isolation.READ_COMMITTED)
    await transaction.lock(sorted(values), LockStrength.UPDATE, WaitPolicy.BLOCK)
    transaction.put_all(list(values.items()), ())
    await transaction.commit()


async def test_a_large_value_needs_no_intent_and_is_there_after_a_crash(tmp_path: Path) -> None:
    live, copy = tmp_path / "live", tmp_path / "copy"
    for path in (live, copy):
        async with running_store(path, threads=2) as store:
            if path is live:
                await commit(store, {KEYS[0]: LARGE, KEYS[1]: b"beside"})
                await commit(store, {KEYS[1]: b"later"})
                replica = store.host.replicas[1]
                entries = [data[1:] for _, _, data in replica.machine.log.read(2, replica.group.last_index + 1)]
                commands = [command for data in filter(None, entries) for command in decode(data)]
                kinds = [type(command) for command in commands if not isinstance(command, Miss)]
                assert kinds == [Age, *[Fragment] * 8, Assemble, Commit]
                assert max(map(len, entries)) < FRAGMENT_BYTES + 100
                shutil.copytree(live, copy)  # what a crash at this moment leaves
            assert [await store.coordinator.read_latest(key) for key in KEYS] == [LARGE, b"later"]
            assert store.host.replicas[1].machine.engine.first(*mvcc.FRAGMENTS) is None


@pytest.mark.interpreted
async def test_a_snapshot_has_the_state_of_its_entry_while_a_thread_writes(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(fragments, "FRAGMENT_BYTES", len(LARGE))  # so that the value is one entry
    offered = []

    class Watching(ThreadBlocking):
        """Asks for a snapshot whenever a thread has done something, before the replica hears of it."""

        replica = None

        async def run(self, *arguments, **options):
            result = await super().run(*arguments, **options)
            if self.replica is not None and (snapshot := self.replica.group.reader.snapshot()) is not None:
                offered.append((snapshot.index, applied_of(self.replica.machine.engine).index))
            return result

    directory, blocking = DataDirectory.open(tmp_path, node_id=1, cluster_name="shardforge"), Watching(2)
    store = await open_store(directory, Config(), SystemClock(), blocking)
    blocking.replica = store.host.replicas[1]
    await commit(store, {KEYS[0]: LARGE})
    await commit(store, {KEYS[1]: b"later"})
    after = blocking.replica.group.reader.snapshot()
    blocking.replica = None
    await store.close()
    blocking.close()
    directory.close()
    assert after is not None
    assert [pair for pair in offered if pair[0] != pair[1]] == []


@pytest.mark.parametrize("how", ["whole", "refused", "left"])
async def test_pieces_that_were_written_ahead_become_the_value_or_go(tmp_path: Path, how: str) -> None:
    parts, timestamp = [bytes([number]) * FRAGMENT_BYTES for number in range(3)], Timestamp(5)
    target = mvcc.version_key(KEYS[0], timestamp)

    @asynccontextmanager
    async def shard() -> AsyncIterator[Leader]:
        async with running_store(tmp_path, threads=2) as store:
            yield store.coordinator.router.shard_of(KEYS[0]).leader

    def pieces(led: Leader) -> int:
        return len(list(led.machine.engine.keys(STUBS_END, AHEAD_END)))

    async with shard() as led:
        term = led.term
        for number, part in enumerate(parts):
            await led.ordered(Fragment(term, b"name", number, part, target))
        assert led.machine.engine.written_ahead(target, 3) is not None
        if how != "left":
            written = Commit(TxnId(1), timestamp, term, [(KEYS[0], b"")])
            last = Assemble(b"name", 4 if how == "refused" else 3, 0, written)
            assert await led.ordered(last) is (Outcome.REFUSED if how == "refused" else Outcome.APPLIED)
            assert pieces(led) == (0 if how == "refused" else 3)
        if how == "whole":
            assert await version_of(led, KEYS[0], INFINITY) == (timestamp, b"".join(parts))
    async with shard() as led:
        await led.ordered(Fragment(led.term, b"next", 0, b"of an intent"))
        whole = how == "whole"
        assert (await version_of(led, KEYS[0], INFINITY))[1] == (b"".join(parts) if whole else None)
        assert pieces(led) == (3 if whole else 0)


async def test_a_crash_between_two_fragments_loses_no_piece_and_leaves_none(tmp_path: Path) -> None:
    """The engine has the first fragments in its files, so the log brings only the others again."""
    live, copy = tmp_path / "live", tmp_path / "copy"
    parts, timestamp = [bytes([number]) * FRAGMENT_BYTES for number in range(3)], Timestamp(5)
    for path in (live, copy):
        async with running_store(path, threads=2) as store:
            led = store.coordinator.router.shard_of(KEYS[0]).leader
            if path is live:
                for number, part in enumerate(parts):
                    await led.ordered(Fragment(led.term, b"name", number, part, mvcc.version_key(KEYS[0], timestamp)))
                    if number == 1:
                        await store.host.replicas[1].flusher.flush()
                await led.ordered(Assemble(b"name", 3, 0, Commit(TxnId(1), timestamp, led.term, [(KEYS[0], b"")])))
                shutil.copytree(live, copy)
            assert await version_of(led, KEYS[0], INFINITY) == (timestamp, b"".join(parts))
            assert len(list(led.machine.engine.keys(STUBS_END, AHEAD_END))) == 3


def applied(engine: MemoryEngine, term: int, command: Command) -> Outcome:
    application = Application(engine, term)
    outcome = application.apply(command)
    for span in application.cleared:
        engine.delete_span(*span)
    engine.write(application.batch)
    return outcome


@pytest.mark.parametrize(("there", "term"), [((0,), 1), ((1,), 1), ((0, 1), 2)])
def test_a_value_is_refused_without_all_its_fragments_or_in_another_term(there: tuple[int, ...], term: int) -> None:
    engine = MemoryEngine()
    for number in there:
        assert applied(engine, 1, Fragment(1, b"name", number, b"part")) is Outcome.APPLIED
    last = Assemble(b"name", 2, 0, Commit(TxnId(1), Timestamp(5), 1, [(KEYS[0], b"")]))
    assert applied(engine, term, last) is Outcome.REFUSED
    assert mvcc.version_at(engine, KEYS[0], INFINITY) is None
    assert engine.first(*mvcc.FRAGMENTS) is None


def test_the_next_large_value_removes_what_a_lost_leader_has_left() -> None:
    engine = MemoryEngine()
    for term, name in ((1, b"lost"), (2, b"one"), (2, b"other")):
        applied(engine, term, Fragment(term, name, 0, name))
    assert [data for _, data in engine.scan(*mvcc.FRAGMENTS)] == [b"one", b"other"]


@pytest.mark.parametrize("reverse", [False, True])
async def test_a_scan_reads_large_values_one_by_one(tmp_path: Path, reverse: bool) -> None:
    async with running_store(tmp_path, threads=2) as store:
        values = {b"h\x00\x00%d" % number: LARGE if number % 3 else b"small" for number in range(6)}
        for key, value in values.items():
            await commit(store, {key: value})
        for end in (b"h\x00\x01", b"h\x00\x005"):
            transaction = store.coordinator.begin(Isolation.READ_COMMITTED)
            chunks = [chunk async for chunk in transaction.scan(b"h\x00\x00", end, reverse=reverse)]
            spans = [chunk async for chunk in transaction.scan_spans([(b"h\x00\x00", end)], reverse=reverse)]
            await transaction.rollback()
            wanted = sorted(((key, value) for key, value in values.items() if key < end), reverse=reverse)
            for found in (chunks, spans):
                assert [pair for chunk in found for pair in chunk] == wanted
                assert max(sum(len(value) == len(LARGE) for _, value in chunk) for chunk in found) == 1


@pytest.mark.parametrize(
    ("sizes", "fits"),
    [
        ([10], True),
        ([10 * COMMAND_BYTES_MAX], True),
        ([9 * COMMAND_BYTES_MAX, 100], True),
        ([COMMAND_BYTES_MAX] * 3, True),
        ([COMMAND_BYTES_MAX] * 6, False),
        ([1] * 5000, False),
    ],
)
def test_only_what_can_be_cut_is_cut(sizes: list[int], fits: bool) -> None:
    assert fits_one_command([(b"%d" % number, bytes(size)) for number, size in enumerate(sizes)]) is fits


@pytest.mark.interpreted
async def test_a_commit_stays_visible_while_a_thread_turns_its_intents_into_versions(tmp_path: Path) -> None:
    """The reads before the write refill the row cache, the gaps and the kept iterators. None may hide the version."""
    keys, loop, seen = [b"h\x00\x00%03d" % number for number in range(100)], asyncio.get_running_loop(), []
    key, span = keys[50], (keys[0], keys[-1])

    async def read() -> None:
        leader.fetch([key])
        reader = store.coordinator.begin(Isolation.READ_COMMITTED)
        scanned = [found async for chunk in reader.scan(*span) for found, _ in chunk]
        await reader.rollback()
        seen.append((scanned, await store.coordinator.read_latest(key) == LARGE))

    def write(*arguments) -> None:
        is_resolving = threading.current_thread() is not threading.main_thread() and transaction.committed
        if is_resolving:
            asyncio.run_coroutine_threadsafe(read(), loop).result()
        database.write(*arguments)
        if is_resolving:
            asyncio.run_coroutine_threadsafe(read(), loop).result()

    async with running_store(tmp_path, threads=2) as store:
        leader = store.coordinator.router.shard_of(key).leader
        await commit(store, dict.fromkeys(keys, b"old"))
        await commit(store, dict.fromkeys(keys))
        await read()
        transaction = store.coordinator.begin(Isolation.READ_COMMITTED)
        await transaction.lock([key], LockStrength.UPDATE, WaitPolicy.BLOCK)
        transaction.put(key, LARGE)
        await stream(store.coordinator, transaction)
        database = leader.engine._database
        with patch.object(leader.engine, "_database", Mock(wraps=database, write=write)):
            await transaction.commit()
            await until(lambda: not leader.pending.commits)
    assert seen[0] == ([], False)
    assert seen[-2:] == [([key], True)] * 2
