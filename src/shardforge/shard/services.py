"""Assembles the services that a node runs on top of its replicas: leaders, shard client and timestamp oracle."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Protocol

from shardforge.ids import NodeId, TxnId
from shardforge.ports import Blocking, Network
from shardforge.rpc.calls import Calls
from shardforge.scheduler.waiting import Tasks
from shardforge.shard.calls.controller import Allocate, Join, Leave, Renew, Reserve
from shardforge.shard.calls.messages import Location
from shardforge.shard.client.client import ShardClient
from shardforge.shard.host.host import Host
from shardforge.shard.leader.reads import RemoteFilters
from shardforge.shard.leader.reclaim import LIVING, LOCK_RECLAIM, ReclaimedLock
from shardforge.shard.leader.service import Leaders
from shardforge.shard.leader.watches import Watches
from shardforge.shard.oracle.authority import Authority
from shardforge.shard.oracle.client import Oracle
from shardforge.shard.oracle.corrected_clock import CorrectedClock
from shardforge.shard.oracle.timekeeper import Timekeeper
from shardforge.shard.sharing.copies import Copies
from shardforge.shard.sharing.mirrors import Mirroring
from shardforge.shard.state.descriptor import META_START


class Reclaimer(Protocol):
    """The interface through which leaders ask this process for its locks and its running transactions."""

    def claims(self, incarnation: int, location: Location, page: int) -> tuple[list[ReclaimedLock], bool]:
        """Return one page of the process's locks in a shard, and whether more pages follow."""
        ...

    def living(self, txns: list[TxnId]) -> list[TxnId]:
        """Return those of `txns` that are still running."""
        ...


class ShardServices:
    """A node's shard services. Create this before the host starts. `nodes` lists the nodes with known addresses."""

    def __init__(
        self,
        host: Host,
        network: Network,
        nodes: Callable[[], Iterable[NodeId]],
        corrected_clock: CorrectedClock,
        blocking: Blocking,
        retention_us: int,
        remote_filters: RemoteFilters,
        mirroring: Mirroring | None = None,
    ) -> None:
        self.host = host
        self.network = network
        self.nodes = nodes
        self.clock = clock = corrected_clock.machine
        self.blocking = blocking
        self.claimant: Reclaimer | None = None
        """Answers leaders' queries about this process's locks and transactions.

        None unless the process is on the roster, the controller's list of live processes.
        """
        self._tasks = Tasks()
        self.client = ShardClient(host, network, nodes, clock)
        host.peers.on_answers = self.client.take_answers
        network.on_broken(self.client.retry_calls)
        self.authority = authority = Authority(host, clock, nodes)
        self.oracle = Oracle(authority, self.client, self._tasks)
        calls = self.calls = Calls(host.node, network, lambda: self.controller)
        calls.answer(LOCK_RECLAIM, self._on_reclaim)
        calls.answer(LIVING, self._on_living)
        self.timekeeper = Timekeeper(host, authority, self.oracle, calls, nodes, corrected_clock, self._tasks)
        self.leaders = leaders = Leaders(
            self.client, authority, self.oracle, calls, clock, blocking, retention_us, remote_filters
        )
        self.watches = Watches(leaders)
        self.copies = Copies(leaders, authority, calls, mirroring, self._tasks)
        leaders.handle(Allocate.answered_by(lambda _, call: authority.allocate(call)))
        leaders.handle(Reserve.answered_by(lambda _, call: authority.reserve(call)))
        leaders.handle(Join.answered_by(lambda _, call: authority.join(call)))
        leaders.handle(Renew.answered_by(lambda _, call: authority.renew(call)))
        leaders.handle(Leave.answered_by(lambda _, call: authority.leave(call)))

    @property
    def controller(self) -> NodeId | None:
        """The node of the cluster's controller, which is the meta shard's leader, according to the local shard map."""
        return self.client.router.shard_of(META_START).node or None

    async def _on_reclaim(self, request: tuple[int, Location, int]) -> tuple[list[ReclaimedLock], bool]:
        if request[1].node != self.host.node:
            # Update the map first, so that any lock that a previous leader still grants is ignored (rule R6).
            self.client.learn(request[1])
        return ([], False) if self.claimant is None else self.claimant.claims(*request)

    async def _on_living(self, txns: list[TxnId]) -> list[TxnId]:
        return [] if self.claimant is None else self.claimant.living(txns)

    def start(self) -> None:
        """Start the background jobs."""
        self.client.seed(replica.descriptor for replica in self.host.live if replica.group.alone)
        for job in (self.authority.job(), self.timekeeper.job(), self.leaders.job(), *self.leaders.garbage.jobs()):
            _ = self.host.jobs.start(job, self._tasks)

    async def stop(self) -> None:
        """Stop leading all shards, and stop the background jobs."""
        await self.leaders.stop()
        self.oracle.stop()
        await self._tasks.stop()
