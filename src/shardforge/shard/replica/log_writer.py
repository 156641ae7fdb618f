"""Performs one replica's Raft log writes, one at a time, and records their metrics.

The replica's main loop appends entries, and then persists them in one of two ways. `sync` writes and syncs on a thread.
`try_write` writes immediately and returns the file, so that the syncs of many replicas can be issued together
(`passes`). A sync is *overdue* once it has taken longer than a healthy disk would need for its bytes.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from shardforge.raft.ready import Ready
from shardforge.shard.disk.full_disk import Room
from shardforge.shard.log.consensus import LogReader
from shardforge.shard.log.log import ShardLog
from shardforge.shard.replica.context import ReplicaContext

NS_PER_BYTE: Final = 50
"""A healthy disk writes at least 20 MB per second."""


class LogWriter:
    """Writes a replica's log.

    Follow each `append` with `sync`, or with `try_write`, a sync of the file, and `finish`.
    """

    def __init__(self, log: ShardLog, reader: LogReader, room: Room, context: ReplicaContext) -> None:
        self._log = log
        self._reader = reader
        self._room = room
        self._with = context
        self._size = self._began_ns = 0
        self._due_ns = 0
        """When a healthy disk would have completed the running sync, or 0 if none is running."""
        self._written: int | None = None
        self.error: OSError | None = None
        """The error from syncing the file that `try_write` returned. `finish` reports it."""

    def append(self, ready: Ready) -> int:
        """Append the entries, term and vote to the log. Return the size of the entries."""
        hard, counters = ready.hard_state, self._with.counters
        if hard is not None:
            commit = hard.commit
            if ready.entries and ready.entries[0].index <= self._log.last_index:
                # A torn write may persist the commit index but not the new entries. The entries that they replace would
                # then appear to be committed.
                commit = min(commit, ready.entries[0].index - 1)
            self._log.set_hard_state(hard.term, hard.vote, commit)
        self._size, self._began_ns = self._reader.append(ready.entries), self._with.clock.monotonic_ns()
        counters.appends += 1
        counters.entries += len(ready.entries)
        counters.bytes += self._size
        return self._size

    async def sync(self) -> None:
        """Write and sync on a thread, waiting for disk space if necessary."""
        # Account for the space, so that a follower's node detects a filling disk in time.
        await self._room.take(self._log, self._size)
        await self._room.found_for(partial(self._timed, self._log.sync, self._size))
        self._count_sync()

    async def cut(self, index: int) -> None:
        """Truncate the start of the log, up to `index`."""
        await self._room.found_for(partial(self._timed, partial(self._log.truncate_prefix, index), 0))

    async def _timed(self, call: Callable[[], object], size: int) -> None:
        self._due_ns = self._with.clock.monotonic_ns() + size * NS_PER_BYTE
        try:
            await self._with.blocking.run(call)
        finally:
            self._end_timing(self._with.clock.monotonic_ns())

    def overdue_ns(self, now_ns: int) -> int:
        """Return how long the running sync has been overdue."""
        return max(0, now_ns - self._due_ns) if self._due_ns else 0

    def _end_timing(self, now_ns: int) -> None:
        counters = self._with.counters
        counters.longest_sync_ns, self._due_ns = max(counters.longest_sync_ns, self.overdue_ns(now_ns)), 0

    def try_write(self) -> int | None:
        """Write immediately if that is fast, and return the file to sync. After None, the caller must await `sync`."""
        self._written = self._log.try_write()
        if self._written is not None:
            self._due_ns = self._began_ns + self._size * NS_PER_BYTE
        return self._written

    def finish(self) -> None:
        """Complete a `try_write`, if there was one, with the result of its sync. Raises StorageError."""
        if self._written is not None:
            self._written = None
            self._log.synced(self.error)
            self._count_sync()

    def _count_sync(self) -> None:
        now_ns = self._with.clock.monotonic_ns()
        self._with.counters.syncs += 1
        self._with.counters.sync_ns += now_ns - self._began_ns
        self._end_timing(now_ns)
