"""Opens, updates and closes *mirrors*: readers for frequently read replicas of other processes on this machine.

One task per mirror asks the replica's owner for a *loan* (`loans`), and opens the replica's files read-only. It then
polls the change records (*notes*) that the owner publishes in shared memory, and periodically renews the loan.

A mirror has to process every write to its shard, and holds memory and open files. So it is kept only while it is read
often enough.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import Final, NamedTuple

from shardforge.errors import DatabaseError
from shardforge.ids import NodeId, ShardId
from shardforge.ports import Blocking, Clock
from shardforge.rpc.calls import Calls
from shardforge.rpc.retry import Backoff
from shardforge.scheduler.waiting import Tasks
from shardforge.shard.client.client import Shard, ShardClient
from shardforge.shard.copies.mirror import LeaderMirror, Mirror
from shardforge.shard.oracle.client import Oracle
from shardforge.shard.sharing.loans import KEEP, LEND
from shardforge.shard.sharing.machine import Machine, OpenMirror, owner_of
from shardforge.storage.damage import DamageError
from shardforge.storage.newest_cache import NewestCache

MIRRORS_MAX: Final = 32
LOOK_SECONDS: Final = 0.1
"""The interval at which a mirror reads its notes, so that the ring buffer does not overwrite them first."""
POLLS_PER_PERIOD: Final = 30
"""After this many polls, a mirror renews its loan, releases deleted files, and has its benefit evaluated."""
IDLE_PERIODS_MAX: Final = 10
KEYS_PER_READ: Final = 10
"""Processing this many written keys costs as much as the call that one read saves."""
FREE_KEYS: Final = 3_000
"""The number of written keys that a mirror may process per period without any reads."""
PAUSES: Final = Backoff(1.0, 30.0)
"""The backoff before a shard's mirror is reopened. It grows while mirrors cost too much or no process can lend one."""

log = logging.getLogger("shardforge.shard")


class Mirroring(NamedTuple):
    """What a process needs to read the replicas of the other processes on its machine."""

    machine: Machine
    open: OpenMirror
    bytes_max: int
    """The memory limit for all of the process's mirrors."""
    misses: int = 16
    """A mirror is opened when the process reads its shard this many times within a second."""


class Mirrors:
    """The mirrors of one process."""

    def __init__(
        self,
        client: ShardClient,
        oracle: Oracle,
        calls: Calls,
        clock: Clock,
        blocking: Blocking,
        mirroring: Mirroring,
        tasks: Tasks,
    ) -> None:
        self.misses = mirroring.misses
        self._client = client
        self._oracle = oracle
        self._calls = calls
        self._clock = clock
        self._blocking = blocking
        self._with = mirroring
        self._tasks = tasks
        self._pauses: dict[ShardId, float] = {}
        """The last backoff of each shard whose recent mirrors were not worth their cost."""
        self._busy: set[Shard] = set()
        """The shards whose mirrors are open, opening, or in backoff."""
        self._places = MIRRORS_MAX
        self._usage: dict[Mirror, int] = {}
        """The memory usage of each open mirror."""

    @property
    def count(self) -> int:
        """The number of open mirrors."""
        return len(self._usage)

    @property
    def memory(self) -> int:
        """The bytes used by all mirrors and by this process's shared-memory page."""
        return self._with.machine.bytes + sum(self._usage.values())

    def want(self, shard: Shard) -> None:
        """Start opening a mirror of a shard, unless the limit on mirrors is reached."""
        if shard not in self._busy and self._places:
            self._busy.add(shard)
            self._places -= 1
            _ = self._tasks.spawn(self._run_mirror(shard))

    async def _run_mirror(self, shard: Shard) -> None:
        was_worthwhile = True
        try:
            owner = await owner_of(self._with.machine, shard)
            was_worthwhile = owner is not None and await self._serve_reads(shard, await self._open(shard, owner))
        except (DatabaseError, OSError) as error:
            log.debug("shard %d has no mirror here: %s", shard.id, error)
            # A shortage of open files is likely to persist.
            was_worthwhile = not isinstance(error, DatabaseError) or error.sqlstate != "53000"
        except Exception:  # the shard must remain eligible for another mirror
            log.exception("the mirror of shard %d failed with an internal error", shard.id)
            was_worthwhile = False
        self._places += 1
        await self._clock.sleep(PAUSES.first if was_worthwhile else self._next_backoff(shard.id))
        self._busy.discard(shard)

    def _next_backoff(self, shard: ShardId) -> float:
        pause = self._pauses[shard] = PAUSES.after(self._pauses.get(shard, 0.0)) or PAUSES.first
        return pause

    async def _open(self, shard: Shard, owner: NodeId) -> Mirror:
        """Borrow a replica, and open its engine. Raises DatabaseError."""
        leads = owner == shard.node
        lent = await self._calls.to(owner, LEND, (shard.id, shard.descriptor.epoch, shard.tenure if leads else 0))
        page = self._with.machine.page_of(owner)
        if page is None:
            raise DamageError(f"node {owner} has left this machine")
        engine = await self._blocking.run(partial(self._with.open, owner, shard.id, lent.engine))
        board, cache = page.boards[lent.board], NewestCache(self._client.host.cache_memory)
        if leads:
            return LeaderMirror(owner, lent, board, engine, cache, self._clock, lambda: self._oracle.last)
        return Mirror(owner, lent, board, engine, cache)

    async def _serve_reads(self, shard: Shard, mirror: Mirror) -> bool:
        """Serve reads from a mirror until it ends, then close it. Return False if it was not worth its cost."""
        try:
            if not shard.retired and mirror.catch_up():
                shard.copy = mirror
            idle_periods = 0
            while shard.copy is mirror and mirror.is_usable and idle_periods < IDLE_PERIODS_MAX:
                self._usage[mirror] = mirror.engine.memory()
                reads, keys = mirror.reads, mirror.keys_noted
                await self._poll_for_period(shard, mirror)
                if mirror.keys_noted - keys > FREE_KEYS + KEYS_PER_READ * (mirror.reads - reads):
                    return False
                idle_periods = 0 if mirror.reads > reads else idle_periods + 1
                if not idle_periods and mirror.is_usable:
                    self._pauses.pop(shard.id, None)
                _ = self._tasks.spawn(self._calls.to(mirror.owner, KEEP, shard.id))
            return True
        finally:
            mirror.give_up()
            if shard.copy is mirror:
                shard.copy = None
            self._usage.pop(mirror, None)
            self._client.host.cache_memory.leave(mirror.cache)
            mirror.engine.close()

    async def _poll_for_period(self, shard: Shard, mirror: Mirror) -> None:
        """Keep a mirror up to date for one period, or until it ends."""
        for poll in range(1, POLLS_PER_PERIOD + 1):
            await self._clock.sleep(LOOK_SECONDS)
            mirror.read_notes()
            if mirror.is_due or poll == POLLS_PER_PERIOD:
                mirror.catch_up()
            if shard.copy is not mirror or not mirror.is_usable:
                return
            self._usage[mirror] = usage = mirror.engine.memory()
            if self.memory > self._with.bytes_max and usage == max(self._usage.values()):
                mirror.give_up()  # the owner flushes before the next loan, so the next mirror starts small
