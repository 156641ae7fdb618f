"""Maintains this process's entry on the roster, the cluster's list of live processes, and the lease on that entry.

The *controller*, which is the leader of the meta shard, keeps the roster. Each time a process joins the roster, it gets
a new incarnation number. The process renews its lease twice a second. It times the lease on its own clock, and stops
serving before the controller can declare it dead. A process that was declared dead can commit only what it had already
prewritten (rule R8).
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
    """Join the roster, replacing the node's previous process. Retries indefinitely while there is no controller.

    A node that has ever taken over its id waits instead until the previous process is declared dead, because that may
    be a live original with a valid lease.

    Requires: the data directory's previous process no longer runs any session. Raises 57P03 if the meta shard has
    stopped on its only node.
    """
    oracle, node = services.oracle, services.host.node
    while True:
        requested_ns, former = services.clock.monotonic_ns(), oracle.roster.incarnation_at(node)
        try:
            response = await oracle.ask(Join(node, 0 if services.host.detours.claim else former))
        except ConsensusError as error:
            if services.client.failure(services.client.router.shard_of(META_START)) is not None:
                raise
            log.debug("this process has not joined the roster yet: %s", error)
        else:
            if response and response[0] in oracle.members:
                return Membership(services, snapshots, response[0], requested_ns)
        # Sleep unless the roster has changed, because a call to a local controller never yields to the event loop.
        if oracle.roster.incarnation_at(node) == former:
            await services.clock.sleep(AGAIN_SECONDS)


class Membership:
    """This process's entry on the roster, from `join` until the process leaves or is declared dead."""

    def __init__(self, services: ShardServices, snapshots: Snapshots, incarnation: int, requested_ns: int) -> None:
        self.incarnation = incarnation
        self.listeners: list[Callable[[], None]] = []
        """Callbacks that run when the roster changes."""
        self.alive = True
        self.ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Completes when this process is removed from the roster."""
        self._services = services
        self._oracle = services.oracle
        self._snapshots = snapshots
        self._now_ns = services.clock.monotonic_ns
        self._lease_expiry_ns = requested_ns + LEASE_NS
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
        """Maps each process's incarnation to its node, according to the last roster received."""
        return self._oracle.members

    @property
    def controller_listeners(self) -> list[Callable[[], None]]:
        """Callbacks that run when the controller may have moved to another node."""
        return self._services.client.router.shard_of(META_START).listeners

    async def is_listed(self, incarnation: int) -> bool:
        """Whether a process is on the roster. An unknown incarnation refreshes the roster first. Raises 57P03."""
        if incarnation not in self.roster:
            await self._oracle.refresh()
        return incarnation in self.roster

    async def refresh(self) -> None:
        """Fetch the current roster. Raises 57P03, and 57P01 if this process is not on it."""
        await self._oracle.refresh()
        self.check()

    def _on_roster(self) -> None:
        if self.incarnation not in self.roster:
            self._end()
        for listener in list(self.listeners):
            listener()

    def _end(self) -> None:
        if self.alive:
            self.alive, self._lease_expiry_ns = False, 0
            self._oracle.listeners.remove(self._on_roster)
            self._changed.send()
            settle(self.ended, None)

    async def end(self, *, leave: bool) -> None:
        """Stop serving. With `leave`, try briefly to notify the controller, so that others need not wait."""
        leave = leave and self.alive
        self._end()
        if leave:
            await asyncio.wait({self._tasks.spawn(self._oracle.ask(Leave(self.incarnation)))}, timeout=LEAVE_SECONDS)
        await self._tasks.stop()

    # ---- the lease -------------------------------------------------------------------------------

    def check(self) -> None:
        """Raise 57P01 if this process is not on the last roster received.

        A newly allocated timestamp also updates the roster, so a caller that has one can use this check instead of the
        lease.
        """
        if not self.alive:
            raise declared_dead()

    def held(self) -> bool:
        """Whether the lease is valid, which guarantees that this process has not been declared dead."""
        return self._now_ns() < self._lease_expiry_ns

    def give_up_lease(self) -> None:
        """Give up the lease permanently. From now on this process may be declared dead at any time."""
        self._renews, self._lease_expiry_ns = False, min(self._lease_expiry_ns, self._now_ns())

    def check_in_touch(self) -> None:
        """Raise the same errors as `check`, and 57P03 if no controller has responded for `UNREACHABLE_SECONDS`."""
        self.check()
        if (self._now_ns() - self._lease_expiry_ns) / 1e9 > UNREACHABLE_SECONDS - LEASE_SECONDS:
            raise _no_controller()

    async def wait(self) -> None:
        """Wait until the lease is valid. Raises 57P01, and 57P03 if no controller responds within the timeout."""
        while not self.held():
            self.check()
            if not await self._changed.wait(UNREACHABLE_SECONDS):
                raise _no_controller()

    async def renew(self) -> None:
        """Renew the lease, and receive the garbage collection horizon. Raises 57P03."""
        oracle, requested_ns = self._oracle, self._now_ns()
        oldest = min(self._snapshots.oldest(oracle.last), oracle.pending_lower_bound)
        call = Renew(oracle.roster.version, self.incarnation, oldest, oracle.timeline.newest)
        if await oracle.ask(call) and self.alive and self._renews:
            self._lease_expiry_ns = max(self._lease_expiry_ns, requested_ns + LEASE_NS)
            self._changed.send()

    async def _ask(self) -> None:
        if self.alive:
            _ = self._tasks.spawn(self.renew())  # a lost renewal must not delay the next one


def _no_controller() -> ConsensusError:
    return ConsensusError(
        "this node cannot reach a majority of the cluster",
        hint="Try again in a moment, or check the cluster with: shardforge cluster status",
    )
