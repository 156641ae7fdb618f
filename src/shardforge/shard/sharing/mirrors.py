"""Opens mirrors of the shards that a process often reads, keeps them near their owners, and closes them again.

A mirror pays for every write of its shard, and holds memory and files. So it stays only while it is read enough.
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
"""A mirror reads its notes this often, so that the ring does not overtake it."""
PERIOD_LOOKS: Final = 30
"""After this many looks it renews its loan, lets go of files that were removed, and is judged."""
IDLE_PERIODS_MAX: Final = 10
KEYS_A_READ: Final = 10
"""Following this many written keys costs as much as the call that one read saves."""
FREE_KEYS: Final = 3_000
"""A mirror may follow this many keys in a period without any read."""
PAUSES: Final = Backoff(1.0, 30.0)
"""Between two mirrors of a shard. The pause grows while they cost too much, or nobody on this machine can lend one."""

log = logging.getLogger("shardforge.shard")


class Mirroring(NamedTuple):
    """What a process needs in order to read the replicas of the others on its machine."""

    machine: Machine
    open: OpenMirror
    bytes_max: int
    """The memory of all its mirrors."""
    misses: int = 16
    """A mirror is opened when the process has read its shard this often within a second."""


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
        """The last pause of each shard whose mirrors have not paid lately."""
        self._busy: set[Shard] = set()
        """The shards whose mirrors are open, are being opened, or must not be opened yet."""
        self._places = MIRRORS_MAX
        self._usage: dict[Mirror, int] = {}
        """The bytes of each open mirror."""

    @property
    def count(self) -> int:
        """The number of open mirrors."""
        return len(self._usage)

    @property
    def memory(self) -> int:
        """The bytes of all mirrors, and of this process's page."""
        return self._with.machine.bytes + sum(self._usage.values())

    def want(self, shard: Shard) -> None:
        """Begin to open a mirror of a shard, if there is room for one."""
        if shard not in self._busy and self._places:
            self._busy.add(shard)
            self._places -= 1
            _ = self._tasks.spawn(self._attend(shard))

    async def _attend(self, shard: Shard) -> None:
        is_wanted = True
        try:
            owner = await owner_of(self._with.machine, shard)
            is_wanted = owner is not None and await self._keep(shard, await self._open(shard, owner))
        except (DatabaseError, OSError) as error:
            log.debug("shard %d has no mirror here: %s", shard.id, error)
            is_wanted = not isinstance(error, DatabaseError) or error.sqlstate != "53000"  # open files stay short
        except Exception:  # the shard must still get another mirror later
            log.exception("the mirror of shard %d has ended on an internal error", shard.id)
            is_wanted = False
        self._places += 1
        await self._clock.sleep(PAUSES.first if is_wanted else self._longer_pause(shard.id))
        self._busy.discard(shard)

    def _longer_pause(self, shard: ShardId) -> float:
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

    async def _keep(self, shard: Shard, mirror: Mirror) -> bool:
        """Let a mirror be read until it ends, and close it. Return False if it was not worth its cost."""
        try:
            if not shard.retired and mirror.catch_up():
                shard.copy = mirror
            idle_periods = 0
            while shard.copy is mirror and mirror.is_usable and idle_periods < IDLE_PERIODS_MAX:
                self._usage[mirror] = mirror.engine.memory()
                reads, keys = mirror.reads, mirror.keys_noted
                await self._follow(shard, mirror)
                if mirror.keys_noted - keys > FREE_KEYS + KEYS_A_READ * (mirror.reads - reads):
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

    async def _follow(self, shard: Shard, mirror: Mirror) -> None:
        """Keep a mirror near its owner for one period, or until it ends."""
        for look in range(1, PERIOD_LOOKS + 1):
            await self._clock.sleep(LOOK_SECONDS)
            mirror.read_notes()
            if mirror.is_due or look == PERIOD_LOOKS:
                mirror.catch_up()
            if shard.copy is not mirror or not mirror.is_usable:
                return
            self._usage[mirror] = usage = mirror.engine.memory()
            if self.memory > self._with.bytes_max and usage == max(self._usage.values()):
                mirror.give_up()  # the owner flushes for the next one, which then begins small
