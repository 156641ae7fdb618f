"""Replicas that their disks stopped are opened again, as a restart of the node would, until the disks are well.

RocksDB takes no more writes after a failure in the background, such as a flush for which the process had too many files
open, until it is opened again. The log has all that was lost with it. After a failed write or sync of the log nobody
knows what the disk has of its last entries, none of which was acknowledged. Opening the log finds out: what was synced
before must be whole, and what follows is written and synced again, or cut.

A replica whose disk stays ill counts as damaged after the last attempt: another one takes its place
(`node.controller.replacement`). The only copy is tried for ever.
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
"""The pause before each attempt. Together they are about as long as others wait for a node that is gone."""
DISK_FULL = "53100"
FORGIVEN_SECONDS = 600.0
"""The count of attempts restarts after this long without a failure."""

log = logging.getLogger("shardforge.shard")


class Reopener:
    """Decides when the stopped replicas of one node are opened again."""

    def __init__(
        self,
        clock: Clock,
        tasks: Tasks,
        reopen: Callable[[Replica], Awaitable[None]],
        give_up: Callable[[Replica, DamageError], None],
    ) -> None:
        """`give_up` is called for a replica that will not be tried again, so that another one takes its place."""
        self._clock = clock
        self._reopen = reopen
        self._give_up = give_up
        self._attempts: dict[ShardId, list[float]] = {}
        """The times of the recent attempts to open each shard's replica."""
        self._tasks = tasks

    def consider(self, replica: Replica, error: Exception) -> None:
        """Open a replica that has just stopped again after a pause, if that may help against the error."""
        if isinstance(error, OSError):
            error = failure(error, "write data")
        if not isinstance(error, StorageError):
            return  # a bug would only happen again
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
            pause = PAUSES[min(len(attempts), len(PAUSES) - 1)]  # the only copy is opened with what is left of it
            attempts.append(now)
        elif len(attempts) >= len(PAUSES) and not replica.group.only_copy:
            self._give_up(replica, DamageError(f"the disk took no writes for long: {error.message}"))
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
            log.error("shard %d could not be opened again: %s", replica.id, error)
            self.consider(replica, error)
        else:
            log.info("shard %d was opened again", replica.id)
