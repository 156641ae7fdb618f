"""The writes of one replica to its log, one at a time, with their metrics."""

from __future__ import annotations

from functools import partial

from shardforge.raft.ready import Ready
from shardforge.shard.consensus import LogReader
from shardforge.shard.full_disk import Room
from shardforge.shard.log import ShardLog
from shardforge.shard.replica_context import ReplicaContext


class LogWriter:
    """Each `append` is followed by `sync`, or by `try_write`, the file's sync and `finish`."""

    def __init__(self, log: ShardLog, reader: LogReader, room: Room, context: ReplicaContext) -> None:
        self._log = log
        self._reader = reader
        self._room = room
        self._with = context
        self._size = self._began_ns = 0
        self._written: int | None = None
        self.error: OSError | None = None
        """How the sync of the written file has failed."""

    def append(self, ready: Ready) -> int:
        """Hand entries, term and vote to the log; the bytes of the entries."""
        hard, counters = ready.hard_state, self._with.counters
        if hard is not None:
            self._log.set_hard_state(hard.term, hard.vote, hard.commit)
        self._size, self._began_ns = self._reader.append(ready.entries), self._with.clock.monotonic_ns()
        counters.appends += 1
        counters.entries += len(ready.entries)
        counters.bytes += self._size
        return self._size

    async def sync(self) -> None:
        """Write and sync on a thread, once there is room."""
        await self._room.take(self._log, self._size)  # a follower's node has to notice in time that the disk fills up
        await self._room.found_for(partial(self._with.blocking.run, self._log.sync))
        self._count_sync()

    def try_write(self) -> int | None:
        """Write at once if that is quick; the file that is to be synced."""
        self._written = self._log.try_write()
        return self._written

    def finish(self) -> None:
        """Take the result of the written file's sync, if there was one. Raises StorageError."""
        if self._written is not None:
            self._written = None
            self._log.synced(self.error)
            self._count_sync()

    def _count_sync(self) -> None:
        self._with.counters.syncs += 1
        self._with.counters.sync_ns += self._with.clock.monotonic_ns() - self._began_ns
