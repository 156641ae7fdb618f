"""Decides when to flush a replica's engine, and how much of its log to keep afterwards.

A commit waits only for the log sync. Flushing the engine shortens the replay at the next start, and allows the log to
be truncated.

Invariant: the log is truncated only up to what the engine has on disk. The replica's main loop (the pump) performs the
truncation, because the log allows only one user at a time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from shardforge.errors import DatabaseError
from shardforge.ids import META_SHARD
from shardforge.scheduler.waiting import finished, spawn
from shardforge.shard.disk.full_disk import is_out_of_space
from shardforge.shard.log.consensus import FIRST
from shardforge.shard.replica.context import ReplicaContext
from shardforge.shard.replica.machine import StateMachine
from shardforge.shard.replica.member import GroupMember
from shardforge.storage.damage import DamageError
from shardforge.storage.engine import EngineClosedError, EngineError
from shardforge.storage.files import is_full
from shardforge.storage.space import file_size

CLEARED_BYTES = 1 << 20
"""After a span is cleared, a flush is due once this many bytes are logged.

The span's range tombstone slows down key lookups until the flush.
"""
LOG_FLUSHES = 4
"""The log is truncated when it holds this many flushes' worth of bytes."""
CATCH_UP_FLUSHES = 16
"""The log may grow to this many flushes' worth of bytes while a member catches up from a snapshot."""
CATCH_UP_DISK_SHARE = 4
"""A large shard takes long to copy, so its log may grow to the shard's size, up to a quarter of the free space."""
RETRY_NS = 1_000_000_000
"""The delay before retrying a flush that ran out of disk space."""


class Flusher:
    """Runs one replica's flushes, one at a time, on a thread."""

    def __init__(
        self,
        machine: StateMachine,
        context: ReplicaContext,
        group: GroupMember,
        cut: Callable[[], None],
        failed: Callable[[Exception], None],
    ) -> None:
        """`cut` is called when the log should be truncated."""
        self._machine = machine
        self._options = context.options
        self._blocking = context.blocking
        self._group = group
        self._keeps_logs = context.keeps_logs
        self._cut = cut
        self._stop = failed
        self._flushed = machine.applied
        self._cleared = machine.cleared
        self._bytes = 0
        self._truncate_to = 0
        self._clock = context.clock
        self._disk = context.disk
        self._not_before_ns = 0
        self._task: asyncio.Task[None] | None = None

    def logged(self, size: int) -> None:
        """Count bytes that were written to the log."""
        self._bytes += size

    def installed(self) -> None:
        """Record that the engine was replaced by one that is fully flushed."""
        self._flushed = self._machine.applied

    def begin_if_due(self) -> None:
        """Start a background flush if enough has been applied since the last one."""
        machine = self._machine
        due = (
            machine.applied - self._flushed >= self._options.flush_entries
            or self._bytes >= self._flush_bytes
            or (machine.cleared != self._cleared and self._bytes >= CLEARED_BYTES)
        ) and self._clock.monotonic_ns() >= self._not_before_ns
        if due and (self._task is None or self._task.done()):
            self._task = spawn(self.flush(), name=f"flush-{machine.id}")

    async def flush(self, *, shrink: bool = False) -> None:
        """Flush everything that is applied, and schedule a truncation of the log if it is long.

        With `shrink`, a short log is truncated too, and no entries are kept for other members.
        """
        machine = self._machine
        applied = machine.applied
        try:
            if applied != self._flushed or not shrink:
                self._bytes, self._cleared = 0, machine.cleared
                await self._blocking.run(machine.engine.flush)
                self._flushed = max(self._flushed, applied)
        except (OSError, DatabaseError) as error:
            self.failed(error)
            if not (shrink and is_out_of_space(error)):
                return  # otherwise truncate the already flushed entries, to make room for the next flush
        try:
            await self._schedule_truncation(self._flushed, shrink=shrink)
        except (OSError, DatabaseError) as error:
            self.failed(error)

    async def _schedule_truncation(self, flushed: int, *, shrink: bool) -> None:
        options, log = self._options, self._machine.log
        retained = flushed - log.base_index
        is_long = retained > options.log_entries_max or log.size > LOG_FLUSHES * self._flush_bytes
        truncates = (is_long or shrink) and retained > 0 and not self._keeps_logs()
        await self._copy_catalog(flushed if truncates else log.base_index, shrink=shrink)
        if not truncates:
            return
        truncate_to = flushed
        if not shrink and not self._group.alone:
            # Keep some entries, so that members that lag slightly do not need a snapshot.
            truncate_to -= min(options.flush_entries, retained // 2)
            if log.size <= self._catch_up_bytes():
                truncate_to = self._group.spare_for_snapshots(truncate_to)
        if truncate_to > log.base_index:
            self._truncate_to = truncate_to
            self._cut()

    def _catch_up_bytes(self) -> int:
        by_disk = min(self._machine.size_bytes, self._disk.space.free // CATCH_UP_DISK_SHARE)
        return max(by_disk, CATCH_UP_FLUSHES * self._flush_bytes)

    @property
    def _flush_bytes(self) -> int:
        """The number of logged bytes that triggers a flush, regardless of the number of entries."""
        return file_size(self._disk.space.total)

    async def _copy_catalog(self, since: int, *, shrink: bool) -> None:
        """On a single node, write a backup copy of the catalog from which the truncated log can be replayed.

        If the disk is full and `shrink` is set, the copy is skipped, because freeing space matters more.
        """
        machine = self._machine
        if machine.id != META_SHARD or since <= FIRST or not self._group.alone:
            return
        try:
            await self._blocking.run(partial(machine.files.copy_catalog, machine.engine, since))
        except OSError as error:
            if not (shrink and is_full(error)):
                raise

    def failed(self, error: OSError | DatabaseError) -> None:
        """Handle a failed flush or compaction. Nothing is lost, because the log has everything that was not written.

        A disk-full error is retried later, and corruption is left to the repair. Any other error stops the replica.
        """
        if is_out_of_space(error):
            self._not_before_ns = self._clock.monotonic_ns() + RETRY_NS
        elif isinstance(error, DamageError | EngineClosedError):
            return  # the next entry will trigger a replacement of the engine, or it was already replaced
        elif isinstance(error, DatabaseError):
            self._stop(error)
        else:
            self._stop(EngineError(f"could not write data: {error.strerror}"))

    def take_truncation_index(self) -> int:
        """Return the index up to which the log should be truncated now, or 0 if no truncation is due."""
        cut_to, self._truncate_to = self._truncate_to, 0
        return cut_to

    async def wait_until_idle(self) -> None:
        """Wait until no flush is running."""
        await finished([self._task])

    def kill(self) -> None:
        """Stop immediately."""
        if self._task is not None:
            self._task.cancel()
