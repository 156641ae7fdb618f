"""Runs this node's leader terms, and the cluster's controller that goes with each.

`leadership` says when; here a leader term is made, opened to sessions, and ended. Invariant: nothing of a leader term
outlives it: its sessions end with it, and so does its controller.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Sequence
from functools import partial
from typing import Final, Protocol

from shardforge.adapters import logs
from shardforge.backup.local import LocalCluster
from shardforge.cluster.members import Member
from shardforge.cluster.plan import Settings
from shardforge.config import Config
from shardforge.errors import DatabaseError, TransactionError
from shardforge.ids import NodeId
from shardforge.node.agent import NodeAgent
from shardforge.node.calls import NOTHING, Method
from shardforge.node.commit_outcomes import CommitOutcomes
from shardforge.node.controller.loop import ClusterController
from shardforge.node.controller.supervisor import Founders, Supervisor
from shardforge.node.follower_reads import FollowerReads
from shardforge.node.keyring import Keyring
from shardforge.node.leadership import LeadershipWatcher
from shardforge.node.remote_shards import neighbours
from shardforge.node.replica_reads import ReplicaReads
from shardforge.node.serving_term import ServingTerm
from shardforge.node.shard_leaders import ShardLeaders
from shardforge.node.unreadable import tell_unreadable
from shardforge.ports import Blocking, Clock
from shardforge.server.sessions import SERVING_SECONDS, TermEndedError
from shardforge.shard.host import Host
from shardforge.shard.remote.service import ShardService
from shardforge.sql.execute.remote_filter.reading import read_remote_filter
from shardforge.sql.remote.catalog import RemoteCatalog
from shardforge.sql.remote.session import give_back, work_of
from shardforge.sql.session.gateway_work import GatewayWork
from shardforge.sql.session.instance import Instance
from shardforge.telemetry import Telemetry
from shardforge.txn.standby import StandbyStore
from shardforge.txn.store import NeighboursOf, Store

HAND_OVER_SECONDS = 3.0
PATIENCE_SECONDS = 1.0
"""How long transactions have to end before this node lets another one lead. Whoever begins one waits meanwhile."""

log = logging.getLogger("shardforge.node")


DEFINED: Final = Method("catalog.defined", tuple[int, int], NOTHING, seconds=1.0)
"""Tells a node that has a copy of the catalog which leadership's has reached which position."""
RECALL: Final = Method("table.recall", int, NOTHING, seconds=2.0)
"""Ends the loans of a table to a node's sessions (`sql.catalog.loans`)."""
WORK: Final = Method("session.work", int, GatewayWork, seconds=0.5)
"""Asks a node what its sessions of a leader term have run there."""
ROLL_CALL: Final = Method("session.roll_call", int, NOTHING, seconds=SERVING_SECONDS)
"""Answered when a node's sessions have made their claims in a leader term (`sql.session.claims`)."""


class Sessions(Protocol):
    """The sessions of this node's clients."""

    remote: Instance | None
    """The instance for sessions here whose transactions another node holds."""

    def serve(self, instance: Instance) -> None:
        """Let sessions of a leader term begin."""
        ...

    async def end_term(self, reason: TransactionError, patience: float = 0.0) -> None:
        """End all of them, and let none begin; what is under way has `patience` seconds to end by itself."""
        ...

    async def end_sessions(self, instance: Instance, reason: TransactionError) -> None:
        """End the sessions of another instance, which serve stale reads."""
        ...

    async def claims_made(self, term: int) -> None:
        """Return when no client has anything to claim in a leader term."""
        ...


class TermRunner:
    """Runs one node's leader terms."""

    def __init__(
        self,
        config: Config,
        host: Host,
        peering: NodeAgent,
        sessions: Sessions,
        clock: Clock,
        blocking: Blocking,
        telemetry: Telemetry,
        randomness: random.Random,
        settings: Settings,
        founders: Founders,
        keyring: Keyring,
        started_us: int,
    ) -> None:
        """`settings` bound what its controllers move."""
        self._config = config
        self._host = host
        self._peering = peering
        self._sessions = sessions
        self._clock = clock
        self._blocking = blocking
        self._telemetry = telemetry
        self._random = randomness
        self._settings = settings
        self._founders = founders
        self._keyring = keyring
        self._started_us = started_us
        self._service = ShardService(host, peering.network, read_remote_filter)
        self._leaders = ShardLeaders(host, peering.calls, blocking)
        self._supervisor: Supervisor | None = None
        self._giving_way: asyncio.Task[None] | None = None
        self._beside: list[asyncio.Task[None]] = []
        """Work that ends with the controller."""
        self._has_served = False
        peering.calls.answer(DEFINED, self._on_defined)
        peering.calls.answer(RECALL, self._on_recall)
        peering.calls.answer(WORK, self._on_work)
        peering.calls.answer(ROLL_CALL, sessions.claims_made)
        self.following = FollowerReads(
            config,
            host,
            peering.calls,
            clock,
            telemetry,
            randomness,
            logs.set_level,
            started_us,
            peering.closed,
            peering.leading_node,
            self._store,
            sessions.end_sessions,
        )
        self.replica_reads = ReplicaReads(
            host, peering.network, peering.leading_node, lambda: self.leading.serving_term
        )
        self.commit_outcomes = CommitOutcomes(host, peering.calls, clock, lambda: self.leading.serving_term)
        self.leading: LeadershipWatcher = LeadershipWatcher(host, self._begin, self._began, self._ends, self._stand_by)

    @property
    def controller(self) -> ClusterController | None:
        """The cluster's controller, while this node serves."""
        return None if self._supervisor is None else self._supervisor.controller

    def start(self) -> None:
        """Begin to follow the leaderships, and the timestamps that another node closes."""
        self.leading.start()
        self.following.start()

    def _store(self) -> Store | StandbyStore | None:
        return None if self.leading.serving_term is None else self.leading.serving_term.store

    async def _begin(self) -> ServingTerm:
        return await ServingTerm.begin(
            self._host,
            self._config,
            self._clock,
            self._blocking,
            self._telemetry,
            self._random,
            logs.set_level,
            self._started_us,
            self._neighbours(),
            claimed=self._has_served or len(self._nodes()) > 1,
        )

    def _nodes(self) -> list[NodeId]:
        """All nodes that this one knows of, itself included."""
        members = self._host.meta.members
        known = (self._host.node, *members.voters, *members.learners, *dict(self._peering.book.nodes))
        return sorted({NodeId(node) for node in known})

    def _members(self) -> Sequence[Member]:
        return () if self.controller is None else self.controller.members

    async def _call_roll(self, serving_term: ServingTerm) -> None:
        async def ask(node: NodeId) -> None:
            try:
                await self._peering.calls.to(node, ROLL_CALL, serving_term.instance.catalog.term)
            except DatabaseError as error:
                log.debug("node %d does not answer the roll call: %s", node, error)

        await serving_term.call_roll(asyncio.gather(*map(ask, self._nodes())))

    def _neighbours(self) -> NeighboursOf:
        peering = self._peering
        return neighbours(self._host, self._service, peering.network, peering, self._clock, lambda: self.controller)

    def _stand_by(self) -> Awaitable[ServingTerm] | None:
        applied = {replica.id: replica.applied for replica in self._host.replicas}
        closed = self._peering.closed
        timestamp = closed.usable(applied)
        if not timestamp:
            return None
        return ServingTerm.stand_by(
            self._host,
            timestamp,
            closed.closed_us,
            self._config,
            self._clock,
            self._telemetry,
            self._random,
            logs.set_level,
            self._started_us,
        )

    async def _on_defined(self, reached: tuple[int, int]) -> None:
        remote = self._sessions.remote
        if remote is not None and isinstance(remote.catalog, RemoteCatalog):
            remote.catalog.hear(*reached)

    async def _tell_defined(self, node: NodeId, term: int, position: int) -> None:
        await self._peering.calls.to(node, DEFINED, (term, position))

    async def _on_recall(self, table: int) -> None:
        if self._sessions.remote is not None:
            await give_back(self._sessions.remote, table)

    async def _on_work(self, term: int) -> GatewayWork:
        return GatewayWork() if self._sessions.remote is None else work_of(self._sessions.remote, term)

    async def _ask_gateways(self, term: int) -> list[GatewayWork]:
        others = [node for node in self._nodes() if node != self._host.node]
        asked = [self._peering.calls.to(node, WORK, term) for node in others]
        answers = await asyncio.gather(*asked, return_exceptions=True) if asked else []
        return [await self._on_work(term), *(answer for answer in answers if isinstance(answer, GatewayWork))]

    def _began(self, serving_term: ServingTerm) -> None:
        copies, calls = serving_term.instance.copies, self._peering.calls
        copies.tell = self._tell_defined
        loans = serving_term.instance.catalog.locks.loans
        loans.recall_from = lambda node, table: copies.obeyed(node, calls.to(node, RECALL, table))
        self._sessions.serve(serving_term.instance)
        store = serving_term.store
        if isinstance(store, Store):
            self._supervisor = supervisor = Supervisor(
                self._config,
                self._host,
                self._peering,
                store,
                self._clock,
                self._blocking,
                self._leaders,
                self._settings,
                self._founders,
                self._yield_to,
            )
            supervisor.start()
            serving_term.instance.ask_gateways = partial(self._ask_gateways, serving_term.instance.catalog.term)
            self._has_served = True
            distribution = self._keyring.distribute(store.coordinator, self._members, self._clock)
            self._beside = [
                asyncio.create_task(distribution, name="cluster key"),
                asyncio.create_task(self._call_roll(serving_term), name="roll call"),
                asyncio.create_task(LocalCluster(serving_term.instance).cancel_abandoned(), name="abandoned restores"),
                asyncio.create_task(tell_unreadable(self._host, serving_term.instance, self._clock), name="unreadable"),
            ]

    async def _ends(self, serving_term: ServingTerm) -> None:
        serving_term.instance.claims.ended = True
        supervisor, self._supervisor = self._supervisor, None
        if supervisor is not None:
            await supervisor.stop()
        for task in self._beside:
            task.cancel()
        await asyncio.gather(*self._beside, return_exceptions=True)
        await self._sessions.end_term(
            TermEndedError(
                "terminating connection because another node leads the cluster now",
                "57P01",
                hint="Connect again: the connection will be served by the node that leads.",
            ),
            patience=0.0 if serving_term.standby or not serving_term.stands else PATIENCE_SECONDS,
        )

    # ---- giving way -------------------------------------------------------------------------------

    def _yield_to(self, node: NodeId) -> None:
        """Let another node lead, because this one is to hold no replicas."""
        if self._giving_way is None or self._giving_way.done():
            self._giving_way = asyncio.create_task(self._give_way(node), name="yield")

    async def _give_way(self, node: NodeId) -> None:
        await self.leading.give_way(node, HAND_OVER_SECONDS)
        self.leading.resume()

    # ---- stopping --------------------------------------------------------------------------------

    async def hand_over(self) -> None:
        """Let another node take over before this one stops, if one can."""
        successor = self._successor()
        if successor is not None:
            log.info("node %d takes over", successor)
            await self.leading.give_way(successor, HAND_OVER_SECONDS)

    def _successor(self) -> NodeId | None:
        """The node that can lead when this node stops: the voter with most of the log; None when nobody else can."""
        host = self._host
        if not host.meta_leads or host.alone:
            return None
        voters = [
            (match, node)
            for node, match in host.meta.followers().items()
            if node in host.meta.members.voters and node != host.node
        ]
        return max(voters)[1] if voters else None

    async def stop(self) -> None:
        """End the leader term, for good."""
        await self.leading.stop()
        if self._giving_way is not None:
            self._giving_way.cancel()
            await asyncio.gather(self._giving_way, return_exceptions=True)
        await self.following.stop()
        await self.replica_reads.stop()
