"""Implements a replica's state machine: its engine, and the in-memory state derived from the engine's contents.

Committed entries are applied in order. Each is written as one batch, together with its index. Between two entries, the
state can be pinned so that another node can fetch it as a snapshot (`shard/snapshot/`).

Invariant: each entry is applied once, and only an entry or a whole snapshot changes the engine.
"""

from __future__ import annotations

import asyncio
import math
from abc import abstractmethod
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from shardforge import limits
from shardforge.errors import StorageError
from shardforge.ids import Bounds, NodeId, ShardId
from shardforge.raft.messages import Entry, EntryKind
from shardforge.scheduler.yielding import on_thread, run_preemptible
from shardforge.shard.disk.files import ShardFiles
from shardforge.shard.disk.full_disk import Room
from shardforge.shard.log.consensus import FIRST
from shardforge.shard.log.log import ShardLog
from shardforge.shard.replica.context import ReplicaContext
from shardforge.shard.replica.merge_copy import MergeCopy
from shardforge.shard.replica.proposals import Proposals
from shardforge.shard.snapshot.pins import Pins
from shardforge.shard.state import terms
from shardforge.shard.state.application import Application, Prepared, nothing_prepared
from shardforge.shard.state.command import NOTHING_APPLIED, Command, Outcome, applied_of
from shardforge.shard.state.description import described, is_sealed
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.shard.state.dirty_prefixes import DirtyPrefixes, dirt_of
from shardforge.shard.state.ledger import ledger_of
from shardforge.shard.state.weights import are_ordinary, assembles
from shardforge.storage import mvcc
from shardforge.storage.batches import Batch, size_of
from shardforge.storage.change_notes import ChangeNotes
from shardforge.storage.checks import Check
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import Engine
from shardforge.storage.file_sets import Export
from shardforge.storage.gaps import Gaps
from shardforge.storage.newest_cache import NewestCache

STEP_BYTES = limits.declare(__name__, "STEP_BYTES", 4 << 20, small=1000)
"""The maximum number of bytes that are written to the engine in one step."""
RUN_BYTES = limits.declare(__name__, "RUN_BYTES", 32 * 1024, small=300)
"""A follower applies small entries in one batch, up to this many bytes."""
WRITE_BYTES = 64
"""The size assumed for each write, in addition to its value, in the batch sizes reported to the `WriteWatcher`.

Without it, deletions and most index entries would count as nothing, because they have no value.
"""
STALL_POLL_SECONDS = 0.005
"""The polling interval while the engine is throttling or stalling writes."""
DEAD_SHARE_MAX = 0.75
"""A snapshot is sent as pairs instead of files if more than this fraction of the files is other shards' data.

That can be the case after splits.
"""

_LAST: Final = object()

type Opened = tuple[Engine, ShardLog]
"""An engine and a log, as `ShardFiles.open` returns them."""


class WriteWatcher:
    """An observer that publishes a replica's writes to other processes."""

    @abstractmethod
    def writing(self, index: int, application: Application, size: int) -> None:
        """Called before the entries up to `index` are written as a batch of `size` bytes."""

    @abstractmethod
    def written(self, index: int) -> None:
        """Called after the engine has written the entries up to `index`."""

    @abstractmethod
    def end(self) -> None:
        """Called before the engine changes in a way that a list of keys cannot describe."""


class StateMachine:
    """The state of one replica of a shard."""

    def __init__(self, descriptor: ShardDescriptor, files: ShardFiles, context: ReplicaContext, opened: Opened) -> None:
        self.id: ShardId = descriptor.id
        self.prepared: Prepared = nothing_prepared
        """Returns the values of a transaction's intents if the leader has them in memory, which saves reading them."""
        self.cache = NewestCache(context.cache_memory)
        self.gaps = Gaps()
        self.state = NOTHING_APPLIED
        """The last entry applied."""
        self.cleared = 0
        """The number of applied entries that have cleared spans."""
        self._intent_bytes = 0
        """The total size of the intents' values, which will be written again when they are resolved."""
        self.files = files
        self._cache_memory = context.cache_memory
        self._check_cache = context.options.check_cache
        self._clock = context.clock
        self._blocking = context.blocking
        self._released = False
        """Whether the engine and the log are closed. Metrics are still requested if reopening the replica fails."""
        self.installing = False
        """Whether a snapshot is replacing the engine. The engine must not be read meanwhile."""
        self.writing_in_steps = False
        """Whether a thread is writing an entry, so that the engine may be ahead of `applied`."""
        self.watcher: WriteWatcher | None = None
        self.merge_copy: MergeCopy | None = None
        """Set while the shard is being copied into its neighbour for a merge."""
        self.room = Room(context.clock, context.blocking, context.disk)
        self.pins = Pins(context.blocking, context.options.piece_bytes)
        self._applied_callbacks: dict[int, list[Callable[[], None]]] = {}
        self.pauses: list[asyncio.Future[None]] = []
        """The next entry is not applied until these futures are done."""
        self.engine, self.log = opened
        self.notes = ChangeNotes(self.engine)
        self._stamped_term = 0
        """The term whose first version is already recorded (`state/terms.py`), so later batches skip that check."""
        self.descriptor = described(self.engine, descriptor)
        self.sealed = is_sealed(self.engine)
        """Whether the shard rejects writes, because it is about to be merged into its neighbour."""
        self.gc_threshold = mvcc.gc_threshold(self.engine)
        """A read below this timestamp might need a removed version, possibly one of a dropped table."""
        self.ledger = ledger_of(self.engine)
        self.collected: int = self.ledger.collected
        """A copy of `ledger.collected`. Every read checks it, and compiled code accesses this field faster."""
        self.dirt: DirtyPrefixes = dirt_of(self.engine)
        """The key prefixes under which the shard may contain garbage."""

    @property
    def applied(self) -> int:
        """The index of the last entry applied."""
        return self.state.index

    @property
    def size_bytes(self) -> int:
        """The engine's approximate size, or 0 while the engine is being replaced or is closed."""
        return 0 if self.installing or self._released else self.engine.approximate_size()

    @property
    def damage(self) -> DamageError | None:
        """The corruption that was found in the replica's files, if any."""
        return self.engine.damage or self.log.damage or self.files.damage

    @property
    def unwritten_bytes(self) -> int:
        """The number of bytes that the replica has accepted but not yet written to disk."""
        return self.figure("memtable_bytes") + self._intent_bytes

    def statistics(self) -> dict[str, int]:
        """Return the engine's metrics. There are none while it is being replaced or is closed."""
        return {} if self.installing or self._released else self.engine.statistics()

    def figure(self, name: str) -> int:
        """Return one of the engine's metrics, or 0 while it is being replaced or is closed."""
        return 0 if self.installing or self._released else self.engine.figure(name)

    def checks(self) -> Iterator[Check]:
        """Yield integrity checks that together read all of the replica's files."""
        yield from self.files.checks()
        yield from self.log.checks()
        if not self.installing:
            yield from self.engine.checks()

    # ---- applying --------------------------------------------------------------------------------

    def application(self, term: int) -> Application:
        """Start the batch for an entry of the given term."""
        return Application(
            self.engine, term, self.prepared, self.descriptor, self.state, sealed=self.sealed, dirt=self.dirt
        )

    async def wait_for_engine(self, size: int) -> None:
        """Wait until the engine can accept `size` bytes without stalling, which would block the event loop."""
        remaining = float(size)
        while (rate := self.engine.write_rate()) != math.inf:
            if rate and rate * STALL_POLL_SECONDS >= remaining:
                await self._clock.sleep(remaining / rate)
                return
            await self.room.wait(STALL_POLL_SECONDS)  # sleep only briefly, because the rate may soon rise
            remaining -= rate * STALL_POLL_SECONDS

    async def link_files(self, term: int, commands: Iterable[Command]) -> None:
        """Link the files that these commands ingest into the engine, on a thread, before the commands are applied.

        After a crash between the two steps the files are linked again, which is idempotent.
        """
        application = self.application(term)
        for command in commands:
            application.apply(command)
        for file in application.files:
            self._end_watch()
            keys = [mvcc.put_piece(file.first, number, None)[0] for number in range(file.pieces)]
            await self._blocking.run(partial(self.engine.link, keys))

    def carry_out(self, application: Application, index: int, commands: Iterable[Command]) -> list[Outcome]:
        """Apply the commands of the entry at `index` in one batch, and return their outcomes."""
        outcomes = self._compute(application, index, commands)
        writes = self._batch(application, index)
        self._announce(application, index, writes)
        self.engine.write(writes)
        self._written(application, index)
        return outcomes

    async def apply_entry_in_steps(
        self, application: Application, index: int, commands: Sequence[Command]
    ) -> list[Outcome]:
        """Like `carry_out`, but may yield. A large batch is written on a thread, in steps."""
        if assembles(commands) or self.engine.has_large_values:  # a Resolve may read a large intent
            outcomes = await run_preemptible(self._compute, application, index, commands)
        else:
            outcomes = self._compute(application, index, commands)
        writes = self._batch(application, index)
        self._announce(application, index, writes)
        if application.has_pieces or _is_large(writes):  # writing a piece involves a sync
            # Readers can run before `_written` updates the caches. A reader that finds an intent gone must find the
            # version that replaced it, so invalidate the cached keys now.
            self.cache.forget(application.keys)
            for versions in application.versions:
                self.gaps.wrote(versions.writes)
            steps = self.engine.write_in_steps(writes)
            self.writing_in_steps = self.cache.is_paused = self.gaps.is_paused = True
            try:
                while await self._blocking.run(lambda: next(steps, _LAST)) is not _LAST:
                    pass
            finally:
                self.writing_in_steps = self.cache.is_paused = self.gaps.is_paused = False
        else:
            self.engine.write(writes)
        self._written(application, index)
        return outcomes

    def ordinary_run(self, entries: Sequence[Entry], start: int, proposals: Proposals) -> list[Sequence[Command]]:
        """Return the commands of the consecutive entries from `start` that can be applied synchronously in one batch.

        A large entry, or one that was proposed on this replica, gets its own batch. An entry with a `when_applied`
        callback ends its batch.
        """
        run: list[Sequence[Command]] = []
        if self.engine.has_large_values:  # a Resolve may be slow to read a large intent
            return run
        size = 0
        for index in range(start, len(entries)):
            entry = entries[index]
            size += len(entry.data)
            is_local = proposals.at(entry.index) is not None
            if size > (RUN_BYTES if run else STEP_BYTES) or entry.kind is not EntryKind.NORMAL or (is_local and run):
                break
            if entry.term != entries[start].term:  # all replicas must record the same end for each term
                break
            commands = proposals.commands_of(entry)
            if not are_ordinary(commands):
                break
            run.append(commands)
            if is_local or entry.index in self._applied_callbacks:
                break
        return run

    def try_apply_run(
        self, application: Application, entries: Sequence[Entry], run: list[Sequence[Command]]
    ) -> list[Outcome] | None:
        """Apply an `ordinary_run` in one batch. If the batch would be too large, change nothing and return None."""
        assert entries[0].index == self.applied + 1, "entries are applied in order, each once"
        outcomes: list[Outcome] = []
        for commands in run:
            outcomes += [application.apply(command) for command in commands]
        last = entries[-1].index
        writes = self._batch(application, last)
        if _is_large(writes):
            return None
        self._announce(application, last, writes)
        self.engine.write(writes)
        self._written(application, last)
        return outcomes

    def _compute(self, application: Application, index: int, commands: Iterable[Command]) -> list[Outcome]:
        assert index == self.applied + 1, "entries are applied in order, each once"
        outcomes = [application.apply(command) for command in commands]
        if application.cleared:
            self._end_watch()
            self.cleared += 1
            for start, end in application.cleared:
                self.engine.delete_span(start, end)
                if start.startswith(mvcc.FRAGMENTS[0]):
                    self.engine.end_ahead(None)
        for fragment in application.ahead:
            self.engine.write_ahead(fragment.target, fragment.number, fragment.data)
        return outcomes

    def _batch(self, application: Application, index: int) -> Batch:
        """Return the finished batch, including the change notes for its keys and the record of its term."""
        writes = application.finish(index)
        noted = self.notes.writes(application.keys, application.newest, application.stretches)
        if application.drops_notes:
            noted = self.notes.dropping_writes()
        for write in noted:
            writes.insert(1, write)  # before any large value, as `finish` explains
        if application.term != self._stamped_term:
            stamp = application.first_timestamp()
            for write in terms.note(self.engine, self.descriptor.id, self.state, application.term, stamp):
                writes.insert(1, write)
        return writes

    def _announce(self, application: Application, index: int, writes: Batch) -> None:
        """Notify the watcher of a batch before writing it, so that other processes see no unannounced write."""
        if self.watcher is None:
            return
        if application.files or application.merged or application.divided is not None:
            self.watcher.end()
        else:
            count = len(writes) - len(application.versions) + len(application.keys)
            self.watcher.writing(index, application, size_of(writes) + WRITE_BYTES * count)

    def _end_watch(self) -> None:
        if self.watcher is not None:
            self.watcher.end()

    def _detach_observers(self) -> None:
        self._end_watch()
        if self.merge_copy is not None:
            self.merge_copy.fail("its replica was replaced")

    def _written(self, application: Application, index: int) -> None:
        """Update the in-memory state after the engine has written a batch."""
        if self.watcher is not None:
            self.watcher.written(index)
        self.notes.written()
        if self.merge_copy is not None:
            self.merge_copy.note(application)
            if self.merge_copy.attempt != application.merge_attempt:
                self.merge_copy = None
        if application.versions:
            self._stamped_term = application.term
        self.state = application.state(index)
        self.sealed = application.sealed
        self.dirt = application.dirt
        if application.promised:
            self._intent_bytes = max(0, self._intent_bytes + application.promised)
        if application.gc_threshold:
            self.gc_threshold = application.gc_threshold
        if application.ledger is not None or application.gc_threshold:
            self.ledger = application.ledger or ledger_of(self.engine)
            self.collected = self.ledger.collected
        if application.merged:
            assert application.shard is not None, "it grew"
            self.descriptor = application.shard
            self.cache.clear()  # it may hold stale rows from when this shard last owned the absorbed keys
            self.gaps.clear()
        if application.files:  # the caches may have recorded that the files' keys have no rows
            self.cache.clear()
            self.gaps.clear()
        for versions in application.versions:
            self.gaps.wrote(versions.writes)
            self.cache.wrote(versions, adds=not application.is_bulk)
        if application.purged:  # a standby cluster that compares all rows may reuse a dropped table's number
            self.cache.forget(application.purged)
        for account in application.purged_accounts:
            self.cache.forget_account(account)
        for key, target in application.assembled:
            self.cache.forget((key,))
            self.engine.end_ahead(target)
        if self._check_cache is not None:
            self._check_cache(self.cache, self.engine, application.keys)
        if self._applied_callbacks:
            for callback in self._applied_callbacks.pop(index, ()):
                callback()

    def when_applied(self, index: int, callback: Callable[[], None]) -> bool:
        """Call `callback` between entry `index` and the next one. Return False if the entry is already applied.

        If a snapshot skips the entry, `callback` is never called.
        """
        if index <= self.applied:
            return False
        self._applied_callbacks.setdefault(index, []).append(callback)
        return True

    def pause_until(self, done: asyncio.Future[None]) -> None:
        """Delay the next entry until `done` completes. Only a `when_applied` callback may call this."""
        self.pauses.append(done)

    async def wait_for_pauses(self) -> None:
        """Wait until the next entry may be applied."""
        await asyncio.wait(self.pauses)
        self.pauses = []

    # ---- the state as a whole --------------------------------------------------------------------

    def pin_state(self) -> bytes:
        """Pin the current state for another node, and return the id with which that node fetches it."""
        exporter = None if self.writing_in_steps else partial(self._export, self.cleared)
        return str(self.pins.pin(self.engine, self._clock.monotonic_ns() / 1e9, exporter)).encode()

    def pin_applied_state(self) -> bytes | None:
        """Pin the state as of `applied`. Return None while a thread writes an entry, as the engine may be ahead."""
        return None if self.writing_in_steps else self.pin_state()

    async def _export(self, cleared: int, kind: str) -> Export | None:
        """Export the current state as files while entries continue to be applied. Return None to send pairs instead.

        `cleared` is the value of `self.cleared` when the state was pinned. An entry clears its spans before its batch
        is written, and files exported between the two would lack rows, such as those of a split's child.
        """
        engine = self.engine
        if kind != self.files.kind or self.installing or self.damage is not None:
            return None
        if sum(await self._blocking.run(partial(engine.dead_bytes, self.outside))) > DEAD_SHARE_MAX * self.size_bytes:
            return None
        export = await self._blocking.run(partial(self.files.export, engine))
        if self.cleared == cleared and self.engine is engine and self.damage is None:
            return export
        await self._blocking.run(export.close)
        return None

    @property
    def outside(self) -> list[Bounds]:
        """The engine spans of versions outside this shard. After a split, the files contain some until compaction."""
        span = self.descriptor.span
        return [mvcc.versions_of(start, end) for start, end in ((b"", span.start), (span.end, b"\xff")) if start < end]

    def exchange(self, other: Engine) -> None:
        """Swap the contents of the engine with those of `other`, transparently to readers."""
        self._detach_observers()
        self.engine.exchange(other)
        self.gaps.clear()  # they were derived from files that may be corrupt
        self.notes = ChangeNotes(self.engine)

    def forget_engine(self) -> None:
        """Invalidate everything cached from a replaced engine, and reload the GC state from the new one."""
        self._detach_observers()
        self.cache.clear()
        self.gaps.clear()
        self.notes = ChangeNotes(self.engine)
        self._stamped_term = 0
        self.gc_threshold, self.ledger = mvcc.gc_threshold(self.engine), ledger_of(self.engine)
        self.collected = self.ledger.collected
        self.dirt = dirt_of(self.engine)

    async def install(self, staged: Engine, index: int) -> None:
        """Replace the engine with another node's state as of entry `index`."""
        self._detach_observers()
        self.pins.close()
        old, log = self.engine, self.log
        self.installing = True
        self.engine = await self.room.found_for(
            lambda: self._blocking.run(lambda: self.files.install(staged, old, log))
        )
        self.installing = False
        self.descriptor = described(self.engine, self.descriptor)
        self.sealed = is_sealed(self.engine)
        self.forget_engine()
        self.state = applied_of(self.engine)
        self._intent_bytes = 0
        assert self.applied == index, "a snapshot's state is as of its entry"
        self._applied_callbacks = {at: seen for at, seen in self._applied_callbacks.items() if at > index}

    def record(self, replicas: Collection[int]) -> None:
        """Write the shard's span and members to the replica's metadata file.

        The engine is flushed first, because startup trusts that file if the engine has no description of its own.
        """
        self.engine.flush()
        self.files.record(self.descriptor, tuple(NodeId(node) for node in sorted(replicas)))

    def close_log(self) -> None:
        """Close the log. A new shard's log is synced first, as closing the engine may persist its first state."""
        if self.log.last_index == FIRST:
            with suppress(StorageError):  # the disk will reject the engine's state too
                self.log.sync()
        self.log.close()

    async def release(self) -> None:
        """Close the log and the engine."""
        self._end_watch()
        self._released = True
        self.pins.close()
        self._cache_memory.leave(self.cache)
        self.close_log()
        await self.pins.wait_for_removals()
        await run_preemptible(on_thread, self.engine.close)  # it may wait for a compaction


def _is_large(writes: Batch) -> bool:
    return size_of(writes) > STEP_BYTES
