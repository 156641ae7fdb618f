"""Reopens replicas that stopped on a disk error, as a node restart would, and retries until the disk recovers.

After a background failure, such as a flush that hit the open-file limit, RocksDB rejects writes until it is reopened.
The Raft log still has everything that the engine lost. After a failed write or sync of the log, the on-disk state of
its last entries is unknown, but none of them was acknowledged. Opening the log resolves this: previously synced data
must be intact, and the rest is either rewritten and synced or truncated.

If the disk still fails after the last attempt, the replica is treated as corrupt and is replaced
(`node.controller.replacement`). A shard's only replica is retried indefinitely.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

from shardforge.errors import StorageError
from shardforge.ids import META_SHARD, ShardId
from shardforge.ports import Clock
from shardforge.scheduler.waiting import Tasks
from shardforge.shard.replica.replica import Replica
from shardforge.storage.damage import DamageError
from shardforge.storage.files import failure

PAUSES = (1.0, 5.0, 10.0, 20.0, 30.0)
"""The delay before each attempt. Their sum is about as long as the cluster waits for a missing node."""
DISK_FULL = "53100"
FORGIVEN_SECONDS = 600.0
"""The attempt count is reset after this long without a failure."""

log = logging.getLogger("shardforge.shard")


class Reopener:
    """Schedules the reopening of a node's stopped replicas."""

    def __init__(
        self,
        clock: Clock,
        tasks: Tasks,
        reopen: Callable[[Replica], Awaitable[None]],
        give_up: Callable[[Replica, DamageError], None],
    ) -> None:
        """`give_up` is called for a replica that will not be retried, so that it gets replaced."""
        self._clock = clock
        self._reopen = reopen
        self._give_up = give_up
        self._attempts: dict[ShardId, list[float]] = {}
        """The times of the recent attempts to open each shard's replica."""
        self._tasks = tasks

    def consider(self, replica: Replica, error: Exception) -> None:
        """Schedule a replica that just stopped to be reopened after a delay, if that may resolve the error."""
        if isinstance(error, OSError):
            error = failure(error, "write data")
        if not isinstance(error, StorageError):
            return  # a bug would just recur
        now = self._clock.monotonic_ns() / 1e9
        attempts = [at for at in self._attempts.get(replica.id, ()) if now - at < FORGIVEN_SECONDS]
        self._attempts[replica.id] = attempts
        if error.sqlstate == DISK_FULL:
            pause = PAUSES[0]  # a full disk does not count as an attempt
        elif isinstance(error, DamageError):
            if not replica.group.only_copy:
                self._give_up(replica, error)
            if not replica.group.only_copy or (attempts and replica.id != META_SHARD):
                return
            pause = PAUSES[min(len(attempts), len(PAUSES) - 1)]  # the only replica is reopened and salvaged
            attempts.append(now)
        elif len(attempts) >= len(PAUSES) and not replica.group.only_copy:
            self._give_up(replica, DamageError(f"writes to the disk kept failing: {error.message}"))
            return
        else:
            pause = PAUSES[min(len(attempts), len(PAUSES) - 1)]
            attempts.append(now)
        _ = self._tasks.spawn(self._run(replica, pause))

    async def _run(self, replica: Replica, pause: float) -> None:
        await self._clock.sleep(pause)
        try:
            await self._reopen(replica)
        except (StorageError, OSError) as error:
            log.error("shard %d could not be reopened: %s", replica.id, error)
            self.consider(replica, error)
        else:
            log.info("shard %d was reopened", replica.id)
