"""Monitors a node's free disk space: it warns, reclaims space, and reports a full disk to the other nodes.

The controller decides the consequences of a full disk: which nodes lead, and which writes are rejected.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial

from shardforge.ids import ShardId
from shardforge.ports import Blocking, Clock
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import Tasks
from shardforge.shard.host.host import Host
from shardforge.shard.host.idle import IdleSkipper
from shardforge.storage.layout import DataDirectory
from shardforge.storage.space import Disk, Pressure, Space, logs_size

TICK_SECONDS = 1.0
HURRY_SECONDS = 0.2
"""The interval between checks while space is low."""
CLEAN_SECONDS = 2.0
"""The interval between cleanups while space is low."""
STAY_SECONDS = 1.0
"""How long a disk keeps counting as full or nearly full, because flushes and compactions make free space fluctuate."""
IDLE_SECONDS = 10.0
"""The interval at which log sizes are summed. A shard that has applied nothing during one interval is idle."""
SMALL_LOG_BYTES = 1 << 20
"""The log size below which a log is not truncated. Its file stays allocated up to this size, so nothing is freed."""

log = logging.getLogger("shardforge.node")
error_log = logging.getLogger("shardforge.error")

_MESSAGES = {
    Pressure.OK: "the disk has room again",
    Pressure.LOW: "the disk is nearly full",
    Pressure.FULL: "the disk is full: only reads and deletes are allowed",
}


class DiskWatch:
    """Monitors the disk of one node."""

    def __init__(self, host: Host, directory: DataDirectory, blocking: Blocking, clock: Clock) -> None:
        self._host = host
        self._directory = directory
        self._disk = Disk(directory.files, directory.path)
        self._blocking = blocking
        self._clock = clock
        self._cleaned_at = self._worse_at = float("-inf")
        self._summed_at = float("-inf")
        self._applied: dict[ShardId, int] = {}
        """Each replica's applied index when the log sizes were last summed."""
        self._measure_lock = asyncio.Lock()
        self._idle_skipper = IdleSkipper()
        self._tasks = Tasks()

    async def start(self) -> None:
        """Check the disk once, and start checking periodically."""
        await self.look()
        self._host.disk.watch = self
        job = Job("disk space", Lifetime.PROCESS, self._round, self._wait, backoff=(HURRY_SECONDS, TICK_SECONDS))
        _ = self._host.jobs.start(job, self._tasks)

    async def stop(self) -> None:
        """Stop checking."""
        self._host.disk.watch = None
        await self._tasks.stop()

    async def _wait(self) -> None:
        await self._clock.sleep(HURRY_SECONDS if self._host.space.pressure else TICK_SECONDS)

    async def _round(self) -> None:
        await self.look()
        if not self._idle_skipper.skips(self._now(), self._host.slumber):
            await self._clean()
        if self._now() - self._summed_at >= IDLE_SECONDS:
            await self.truncate_idle_logs()

    async def look(self, *, refused: bool = False) -> None:
        """Measure how full the disk is. `refused` means that a write has just failed for lack of space."""
        async with self._measure_lock:  # an older measurement must not overwrite a newer one
            before, unwritten = self._host.space.pressure, self._host.unwritten_bytes()
            min_pressure = before if self._now() - self._worse_at < STAY_SECONDS else Pressure.OK
            try:
                space = await self._blocking.run(
                    partial(self._disk.look, unwritten, Pressure.FULL if refused else min_pressure)
                )
            except OSError as error:
                log.warning("the disk's free space is not known: %s", error)
                return
            self._host.set_space(space, unwritten)
            if refused or space.pressure > before:
                self._worse_at = self._now()
        if space.pressure is not before:
            self._tell(space)

    async def release(self, size: int) -> None:
        """Release `size` bytes of the reserved space."""
        try:
            await self._blocking.run(partial(self._disk.release, size))
        except OSError as error:
            log.warning("the reserved space could not be released: %s", error)

    def _now(self) -> float:
        return self._clock.monotonic_ns() / 1e9

    async def _clean(self) -> None:
        """Reclaim the space of deleted data. If space is low, also truncate the logs."""
        host = self._host
        shrinks = host.lacks_space() and self._now() - self._cleaned_at > CLEAN_SECONDS
        if shrinks:
            self._cleaned_at = self._now()
            await self._blocking.run(self._directory.delete_damaged)
        for replica in host.replicas:
            if host.find(replica.id) is replica and replica.is_whole:
                await replica.compactions.tick(lacks_space=host.lacks_space())
                if shrinks:
                    await replica.flusher.flush(shrink=True)

    async def truncate_idle_logs(self) -> None:
        """Truncate the largest logs of idle shards, until the total log size is within the node's limit.

        A busy shard truncates its own log, and keeps the tail for lagging followers.
        """
        host, replicas, before = self._host, self._host.replicas, self._applied
        self._summed_at, self._applied = self._now(), {replica.id: replica.machine.applied for replica in replicas}
        data = sum(replica.machine.size_bytes for replica in replicas if replica.is_whole)
        excess = sum(replica.machine.log.size for replica in replicas) - logs_size(data, host.space.total)
        for replica in sorted(replicas, key=lambda one: -one.machine.log.size):
            size = replica.machine.log.size
            if excess <= 0 or size <= SMALL_LOG_BYTES:
                return
            is_idle = replica.machine.applied == before.get(replica.id) and not replica.machine.pins.pullers()
            if host.find(replica.id) is replica and replica.is_whole and is_idle:
                excess -= size
                await replica.flusher.flush(shrink=True)

    @staticmethod
    def _tell(space: Space) -> None:
        free, total = space.free // 1_000_000, space.total // 1_000_000
        level = logging.ERROR if space.pressure is Pressure.FULL else logging.WARNING
        for logger in (log, error_log):
            logger.log(level, "%s: %d of %d MB are free", _MESSAGES[space.pressure], free, total)
