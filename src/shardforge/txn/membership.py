"""One incarnation of a process on the cluster's roster, with its lease.

It renews its membership twice a second. By its own clock it stops serving before the controller can declare it dead.
Once it is dead, it commits nothing that was not prewritten before (rule R8).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from typing import Final

from shardforge.errors import ConsensusError, declared_dead
from shardforge.ids import NodeId
from shardforge.rpc.processes import ProcessCalls
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import Signal, Tasks, settle
from shardforge.shard.calls.controller import Join, Leave, Renew
from shardforge.shard.client.client import UNREACHABLE_SECONDS
from shardforge.shard.oracle.authority import LEASE_SECONDS
from shardforge.shard.services import ShardServices
from shardforge.shard.state.descriptor import META_START
from shardforge.txn.snapshots import Snapshots

RENEW_SECONDS: Final = 0.5
AGAIN_SECONDS: Final = 0.05
LEAVE_SECONDS: Final = 0.5
LEASE_NS: Final = int(LEASE_SECONDS * 1e9)

log = logging.getLogger("shardforge.cluster")


async def join(services: ShardServices, snapshots: Snapshots) -> Membership:
    """Enter the roster in the place of the node's last process, however long there is no controller.

    Requires: that process runs no session any more. Raises 57P03 when the meta shard has stopped on its only node.
    """
    oracle, node = services.oracle, services.host.node
    while True:
        asked_ns, former = services.clock.monotonic_ns(), oracle.roster.incarnation_at(node)
        try:
            given = await oracle.ask(Join(node, former))
        except ConsensusError as error:
            if services.client.failure(services.client.router.shard_of(META_START)) is not None:
                raise
            log.debug("this process is no member yet: %s", error)
        else:
            if given and given[0] in oracle.members:
                return Membership(services, snapshots, given[0], asked_ns)
        if oracle.roster.incarnation_at(node) == former:  # it has learned nothing, and a local call never yields
            await services.clock.sleep(AGAIN_SECONDS)


class Membership:
    """The place of this process on the roster, from `join` until it leaves or is declared dead."""

    def __init__(self, services: ShardServices, snapshots: Snapshots, incarnation: int, asked_ns: int) -> None:
        self.incarnation = incarnation
        self.listeners: list[Callable[[], None]] = []
        """Each is called when the roster has changed."""
        self.alive = True
        self.ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Done when it is off the roster."""
        self._services = services
        self._oracle = services.oracle
        self._snapshots = snapshots
        self._now_ns = services.clock.monotonic_ns
        self._until_ns = asked_ns + LEASE_NS
        self._renews = True
        self._changed = Signal()
        self._tasks = Tasks()
        host = services.host
        self.calls = ProcessCalls(
            self, host.node, services.network, lambda: services.controller, services.clock, host.gate, self._tasks
        )
        backoff = RENEW_SECONDS, RENEW_SECONDS
        job = Job("lease requests", Lifetime.INCARNATION, self._ask, RENEW_SECONDS, at_once=True, backoff=backoff)
        _ = host.jobs.start(job, self._tasks)
        self._oracle.listeners.append(self._on_roster)

    @property
    def roster(self) -> Mapping[int, NodeId]:
        """The node of each process, by incarnation, as last heard."""
        return self._oracle.members

    @property
    def controller_listeners(self) -> list[Callable[[], None]]:
        """Each is called when another node may have become the controller."""
        return self._services.client.router.shard_of(META_START).listeners

    async def is_listed(self, incarnation: int) -> bool:
        """Whether a process is on the roster, which is read again for a stranger. Raises 57P03."""
        if incarnation not in self.roster:
            await self._oracle.refresh()
        return incarnation in self.roster

    async def refresh(self) -> None:
        """Learn the present roster. Raises 57P03, and 57P01 if this process is not on it."""
        await self._oracle.refresh()
        self.check()

    def _on_roster(self) -> None:
        if self.incarnation not in self.roster:
            self._end()
        for listener in list(self.listeners):
            listener()

    def _end(self) -> None:
        if self.alive:
            self.alive, self._until_ns = False, 0
            self._oracle.listeners.remove(self._on_roster)
            self._changed.send()
            settle(self.ended, None)

    async def end(self, *, leave: bool) -> None:
        """Serve no more. `leave`: tell the controller, if that takes a moment only, so that nobody waits for it."""
        leave = leave and self.alive
        self._end()
        if leave:
            await asyncio.wait({self._tasks.spawn(self._oracle.ask(Leave(self.incarnation)))}, timeout=LEAVE_SECONDS)
        await self._tasks.stop()

    # ---- the lease -------------------------------------------------------------------------------

    def check(self) -> None:
        """Raise 57P01 if the last roster lacks this process. Behind a fresh timestamp, that is as good as the lease."""
        if not self.alive:
            raise declared_dead()

    def held(self) -> bool:
        """Whether nobody can have declared this process dead."""
        return self._now_ns() < self._until_ns

    def give_up_lease(self) -> None:
        """Hold the lease no more, for good. From now on this process may be declared dead at any moment."""
        self._renews, self._until_ns = False, min(self._until_ns, self._now_ns())

    def check_in_touch(self) -> None:
        """Raise as `check` does, and 57P03 if no controller has answered for long."""
        self.check()
        if (self._now_ns() - self._until_ns) / 1e9 > UNREACHABLE_SECONDS - LEASE_SECONDS:
            raise _no_controller()

    async def wait(self) -> None:
        """Return when the lease is held. Raises 57P01, and 57P03 when no controller answers for long."""
        while not self.held():
            self.check()
            if not await self._changed.wait(UNREACHABLE_SECONDS):
                raise _no_controller()

    async def renew(self) -> None:
        """Renew the lease, and learn the horizon. Raises 57P03."""
        oracle, asked_ns = self._oracle, self._now_ns()
        oldest = min(self._snapshots.oldest(oracle.last), oracle.awaited_from)
        call = Renew(oracle.roster.version, self.incarnation, oldest, oracle.timeline.newest)
        if await oracle.ask(call) and self.alive and self._renews:
            self._until_ns = max(self._until_ns, asked_ns + LEASE_NS)
            self._changed.send()

    async def _ask(self) -> None:
        if self.alive:
            _ = self._tasks.spawn(self.renew())  # a lost renewal must not keep the next one back


def _no_controller() -> ConsensusError:
    return ConsensusError(
        "this node cannot reach a majority of the cluster",
        hint="Try again in a moment, or look at it with: shardforge cluster status",
    )
