"""The writes of one replica to its log, one at a time, with their metrics."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from shardforge.raft.ready import Ready
from shardforge.shard.disk.full_disk import Room
from shardforge.shard.log.consensus import LogReader
from shardforge.shard.log.log import ShardLog
from shardforge.shard.replica.context import ReplicaContext

NS_A_BYTE: Final = 50
"""A sound disk writes 20 MB a second at least."""


class LogWriter:
    """Each `append` is followed by `sync`, or by `try_write`, the file's sync and `finish`."""

    def __init__(self, log: ShardLog, reader: LogReader, room: Room, context: ReplicaContext) -> None:
        self._log = log
        self._reader = reader
        self._room = room
        self._with = context
        self._size = self._began_ns = 0
        self._due_ns = 0
        """When a sound disk would have ended the running sync, or 0 while none is running."""
        self._written: int | None = None
        self.error: OSError | None = None
        """The error of the written file's sync, which `finish` takes."""

    def append(self, ready: Ready) -> int:
        """Hand the entries, the term and the vote to the log. Return the size of the entries."""
        hard, counters = ready.hard_state, self._with.counters
        if hard is not None:
            commit = hard.commit
            if ready.entries and ready.entries[0].index <= self._log.last_index:
                # A torn write may keep the commit index without the new entries. The replaced ones would pass for them.
                commit = min(commit, ready.entries[0].index - 1)
            self._log.set_hard_state(hard.term, hard.vote, commit)
        self._size, self._began_ns = self._reader.append(ready.entries), self._with.clock.monotonic_ns()
        counters.appends += 1
        counters.entries += len(ready.entries)
        counters.bytes += self._size
        return self._size

    async def sync(self) -> None:
        """Write and sync on a thread, once there is room."""
        await self._room.take(self._log, self._size)  # a follower's node has to notice in time that the disk fills up
        await self._room.found_for(partial(self._timed, self._log.sync, self._size))
        self._count_sync()

    async def cut(self, index: int) -> None:
        """Drop the beginning of the log, up to an entry."""
        await self._room.found_for(partial(self._timed, partial(self._log.truncate_prefix, index), 0))

    async def _timed(self, call: Callable[[], object], size: int) -> None:
        self._due_ns = self._with.clock.monotonic_ns() + size * NS_A_BYTE
        try:
            await self._with.blocking.run(call)
        finally:
            self._end_timing(self._with.clock.monotonic_ns())

    def overdue_ns(self, now_ns: int) -> int:
        """For how long the sync that is under way has been overdue."""
        return max(0, now_ns - self._due_ns) if self._due_ns else 0

    def _end_timing(self, now_ns: int) -> None:
        counters = self._with.counters
        counters.longest_sync_ns, self._due_ns = max(counters.longest_sync_ns, self.overdue_ns(now_ns)), 0

    def try_write(self) -> int | None:
        """Write at once if that is quick, and return the file to sync. After None, the caller awaits `sync`."""
        self._written = self._log.try_write()
        if self._written is not None:
            self._due_ns = self._began_ns + self._size * NS_A_BYTE
        return self._written

    def finish(self) -> None:
        """Take the result of the written file's sync, if there was one. Raises StorageError."""
        if self._written is not None:
            self._written = None
            self._log.synced(self.error)
            self._count_sync()

    def _count_sync(self) -> None:
        now_ns = self._with.clock.monotonic_ns()
        self._with.counters.syncs += 1
        self._with.counters.sync_ns += now_ns - self._began_ns
        self._end_timing(now_ns)
