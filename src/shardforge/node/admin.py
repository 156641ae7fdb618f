"""Handles administrative requests: cluster status, removing nodes, and splitting, merging and moving shards.

Any node accepts them and forwards them to the controller, the node that leads the meta shard. If there is no
controller, a node answers a status request from its own knowledge.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, cast

from msgspec.structs import replace

from shardforge import __version__
from shardforge.cluster.empty_nodes import Circumstances, Note, placement_notes
from shardforge.cluster.health import QUARANTINED, Problems
from shardforge.cluster.members import Member, machine_count, present
from shardforge.cluster.status import Known, NodeStatus, ShardStatus, copies_wanted, counts, document, for_anybody
from shardforge.errors import ConsensusError, DatabaseError, QueryError
from shardforge.ids import NodeId, ShardId
from shardforge.node.agent import NodeAgent
from shardforge.node.controller.boundaries import check_boundary
from shardforge.node.controller.loop import ROUND_SECONDS, ClusterController
from shardforge.node.controller.overview import ShardOverview
from shardforge.node.controller.splits import SPLIT_SECONDS
from shardforge.node.lifecycle import Lifecycle
from shardforge.node.reports import STATUS
from shardforge.node.standby import StandbyOperations
from shardforge.ports import Clock
from shardforge.raft.messages import ConfState
from shardforge.rpc.calls import LONG_CALL_SECONDS, NOTHING, Method
from shardforge.scheduler.yielding import run_preemptible
from shardforge.server.peer.opening import TrustLevel
from shardforge.shard.host.quarantine import accept_loss
from shardforge.shard.replica.replica import Replica
from shardforge.shard.state.descriptor import ShardDescriptor
from shardforge.sql.session.cluster import lock_view
from shardforge.sql.session.commands import shard_view
from shardforge.storage.files import failure
from shardforge.storage.layout import NodeIdentity
from shardforge.telemetry.jobs import JobStatus
from shardforge.versions import ClusterVersion

if TYPE_CHECKING:
    from shardforge.config.live import LiveConfig
    from shardforge.sql.session.instance import Instance

JOBS = Method("jobs", NOTHING, list[JobStatus], 0.5)
LOCKS = Method("locks", bytes, bytes)
LEAVE = Method("leave", NodeId, NOTHING)
DECOMMISSION = Method("decommission", NodeId, NOTHING)
SPLIT = Method("shard.split", tuple[ShardId, bytes], ShardId, SPLIT_SECONDS)
MERGE = Method("shard.merge", ShardId, ShardId, LONG_CALL_SECONDS)
MOVE = Method("shard.move", tuple[ShardId, NodeId, NodeId], NOTHING, LONG_CALL_SECONDS)
SCATTER = Method("shard.scatter", tuple[str, str, str], tuple[int, int])
ACCEPT_LOSS = Method("shard.accept_loss", ShardId, NOTHING, LONG_CALL_SECONDS, since=ClusterVersion.V0_7)
END_QUARANTINE = Method("shard.end_quarantine", ShardId, NOTHING, LONG_CALL_SECONDS, since=ClusterVersion.V0_7)
ALIVE_SECONDS = 3 * ROUND_SECONDS


class Operations:
    """The administrative operations that one node offers."""

    def __init__(
        self,
        live: LiveConfig,
        identity: NodeIdentity,
        peering: NodeAgent,
        clock: Clock,
        lifecycle: Lifecycle,
        instance: Callable[[], Instance | None],
        standby: StandbyOperations,
    ) -> None:
        self._live = live
        self._identity = identity
        self._host = lifecycle.services.host
        self._peering = peering
        self._calls = calls = peering.calls
        self._lifecycle = lifecycle
        self._clock = clock
        self._instance = instance
        self.standby = standby
        calls.answer(STATUS, self._on_status)
        calls.answer(JOBS, self._on_jobs)
        calls.serve(LOCKS, self._on_locks)
        calls.serve(LEAVE, self._on_leave)
        calls.serve(DECOMMISSION, self._on_decommission)
        calls.serve(SPLIT, self._on_split)
        calls.serve(MERGE, self._on_merge)
        calls.serve(MOVE, self._on_move)
        calls.serve(SCATTER, self._on_scatter)
        calls.serve(ACCEPT_LOSS, self._on_accept_loss)
        calls.answer(END_QUARANTINE, self._on_end_quarantine)

    # ---- entry points on this node ---------------------------------------------------------------

    async def status(self) -> dict[str, Any]:
        """Return the status document, from the controller if there is one."""
        controller_node = self._peering.controller_node()
        if controller_node is not None and controller_node != self._host.node:
            try:
                answer = await self._calls.to(controller_node, STATUS, b"")
            except DatabaseError:
                return self._local_status(None)
            status: dict[str, Any] = json.loads(answer)
            return status
        controller = self._lifecycle.controller
        if controller is None:
            return self._local_status(controller_node)
        nodes = [member.id for member in present(controller.members)]
        problems, jobs = await asyncio.gather(controller.poll_now(), asyncio.gather(*map(self._jobs_of, nodes)))
        notes = self._placement_notes(controller)
        return self._local_status(controller_node, problems, dict(zip(nodes, jobs, strict=True)), notes)

    def _placement_notes(self, controller: ClusterController) -> list[Note]:
        """Explain why nodes hold no data. An unreported shard may be on any of them, so then nothing is claimed."""
        shards = [overview.state for overview in controller.shards()]
        if not controller.map.whole or len(shards) < len(controller.map.shards):
            return []
        circumstances = Circumstances(
            controller.history,
            controller.settings,
            controller.now(),
            controller.splitting.size_limit(),
            splits_for_load=bool(controller.config.sharding.max_shard_load),
            has_cut_links=bool(self._peering.link_watch.links.faults()),
        )
        return placement_notes(controller.view(), shards, circumstances)

    async def _jobs_of(self, node: NodeId) -> list[JobStatus] | None:
        """Fetch the status of a node's background jobs, or None on failure.

        Regular reports omit the jobs, to keep an idle cluster cheap.
        """
        try:
            jobs = await self._calls.to(node, JOBS, None)
        except DatabaseError:
            return None
        return jobs

    async def _on_jobs(self, _nothing: None) -> list[JobStatus]:
        return self._host.jobs.statuses()

    async def status_for_cli(self, trust_level: TrustLevel, _body: bytes) -> bytes:
        """Return the status document for the command line. Only an operator sees row keys and backup locations."""
        status = await self.status()
        return json.dumps(for_anybody(status) if trust_level is TrustLevel.UNKNOWN else status).encode()

    async def locks(self) -> dict[str, Any]:
        """Report the holder and the waiters of each lock. Raises DatabaseError."""
        response = await self._calls.to_controller(LOCKS, b"")
        return cast("dict[str, Any]", json.loads(response))

    async def leave(self, node: NodeId) -> None:
        """Start draining a node. It has left once `status` no longer lists it. Raises DatabaseError."""
        await self._calls.to_controller(LEAVE, node)

    async def decommission(self, node: NodeId) -> None:
        """Remove a node that is permanently lost. Raises DatabaseError."""
        await self._calls.to_controller(DECOMMISSION, node)

    async def split(self, shard: ShardId, at: bytes) -> ShardId:
        """Split a shard at a key, or in the middle if `at` is empty. Returns the new shard. Raises DatabaseError."""
        return await self._calls.to_controller(SPLIT, (shard, at))

    async def merge(self, shard: ShardId) -> ShardId:
        """Merge the following shard into this one, and return the absorbed shard's id. Raises DatabaseError."""
        return await self._calls.to_controller(MERGE, shard)

    async def move(self, shard: ShardId, source: NodeId, target: NodeId) -> None:
        """Move one replica of a shard, and wait until the move has finished. Raises DatabaseError."""
        await self._calls.to_controller(MOVE, (shard, source, target))

    async def scatter(self, database: str, schema: str, table: str) -> tuple[int, int]:
        """Spread a table's shards evenly, or all shards if `table` is "".

        Returns the numbers of moves and leader transfers. Raises DatabaseError.
        """
        return await self._calls.to_controller(SCATTER, (database, schema, table))

    def leader_of(self, shard: ShardId) -> NodeId | None:
        """The leader of a shard: this node if it leads it, or else as the controller knows it.

        Raises QueryError 42704, ConsensusError.
        """
        replica = self._host.find(shard)
        if replica is not None and replica.led_term:
            return self._host.node
        return self._require_controller().overview_of(shard).leader

    def known(self) -> Known:
        """Count the unhealthy shards that this node knows about.

        A node other than the controller knows only whether its own shards have a leader and enough voters.
        """
        controller_node = self._peering.controller_node()
        if self._lifecycle.controller is not None or controller_node is None:
            return counts(self._local_status(controller_node))
        book = self._peering.book
        wanted = copies_wanted(self._live.now.replication.factor, machine_count(book.members), book.machines_ever)
        groups = [replica.group for replica in self._host.live]
        return Known(
            sum(len(g.members.voters) < wanted or bool(g.members.voters_outgoing or g.failure) for g in groups)
            + len(self._host.lost),
            sum(g.lead is None for g in groups),
        )

    # ---- handlers on the controller --------------------------------------------------------------

    async def _on_status(self, _body: bytes) -> bytes:
        return json.dumps(await self.status()).encode()

    async def _on_locks(self, _body: bytes) -> bytes:
        instance = self._instance()
        if instance is None:
            raise ConsensusError("no node leads the cluster at present", hint="Try again in a moment.")
        return json.dumps(await run_preemptible(lock_view.document, instance)).encode()

    async def _on_leave(self, node: NodeId) -> None:
        await self._require_controller().drain(node)

    async def _on_decommission(self, node: NodeId) -> None:
        await self._require_controller().decommission(node)

    async def _on_split(self, request: tuple[ShardId, bytes]) -> ShardId:
        (shard, at), controller, instance = request, self._require_controller(), self._instance()
        controller.map.check_splittable(shard)
        if instance is None:
            raise self._not_serving()
        await check_boundary(instance.catalog, at)
        return await controller.splitting.split(shard, at or None)

    async def _on_merge(self, shard: ShardId) -> ShardId:
        return await self._require_controller().merging.merge(shard)

    async def _on_move(self, request: tuple[ShardId, NodeId, NodeId]) -> None:
        await self._require_controller().moves.move(*request)

    async def _on_scatter(self, request: tuple[str, str, str]) -> tuple[int, int]:
        controller, instance = self._require_controller(), self._instance()
        if request[2] and instance is not None:
            return controller.moves.scatter(shard_view.shards_of(instance, *request))
        return controller.moves.scatter(None)

    async def _on_accept_loss(self, shard: ShardId) -> None:
        controller = self._require_controller()
        controller.overview_of(shard)
        problems = (await controller.poll_now()).get(shard, {})
        nodes = sorted(node for node, problem in problems.items() if problem.startswith(QUARANTINED))
        if not nodes:
            raise QueryError(f"shard {shard} is not quarantined", "55000")
        instance = self._instance()
        if instance is None:
            raise self._not_serving()
        # The caches of replicated tables may have the lost rows. The quarantine keeps them from being filled again.
        await instance.store.coordinator.replicated.invalidate_everywhere()
        for node in nodes:
            await self._calls.to(node, END_QUARANTINE, shard)

    async def _on_end_quarantine(self, shard: ShardId) -> None:
        try:
            await accept_loss(self._host, shard)
        except OSError as error:
            raise failure(error, f"end the quarantine of shard {shard}") from error

    def _require_controller(self) -> ClusterController:
        controller = self._lifecycle.controller
        if controller is None:
            raise self._not_serving()
        return controller

    def _not_serving(self) -> ConsensusError:
        return ConsensusError(f"node {self._host.node} does not serve at present", hint="Try again in a moment.")

    # ---- the document ----------------------------------------------------------------------------

    def _local_status(
        self,
        controller_node: NodeId | None,
        problems: Problems | None = None,
        jobs: dict[NodeId, list[JobStatus] | None] | None = None,
        notes: Sequence[Note] = (),
    ) -> dict[str, Any]:
        """Build the status from this node's knowledge, with freshly collected replica `problems` and node `jobs`."""
        controller = self._lifecycle.controller
        host = self._host
        members = self._peering.book.members if controller is None else present(controller.members)
        if controller is not None:
            problems = controller.health.problems if problems is None else problems
            seen = {overview.descriptor.id: _reported_status(overview, problems) for overview in controller.shards()}
            shards = [seen.get(shard.id) or _unreported(shard) for shard in controller.map.shards]
        else:
            shards = [self._shard_status(replica) for replica in host.replicas]
        led = Counter(shard.leader for shard in shards)
        watch = self._peering.link_watch
        nodes = [self._node_status(member, controller, controller_node, led[member.id]) for member in members]
        excluded, sick = watch.verdict.excluded, watch.health.sick
        nodes = [one._replace(excluded=one.member.id in excluded, sickness=sick.get(one.member.id)) for one in nodes]
        jobs = {**(jobs or {}), host.node: host.jobs.statuses()}
        nodes = [one._replace(jobs=jobs.get(one.member.id)) for one in nodes]
        return self.standby.status() | document(
            self._identity.cluster_name,
            self._identity.cluster_id,
            controller_node,
            nodes,
            shards,
            self._live.now.replication.factor,
            self._peering.events,
            self._peering.book.machines_ever,
            self._peering.gate.version,
            watch.links.faults(),
            backups=self._lifecycle.backup_status(),
            notes=notes,
            reservations=self._peering.book.reservations,
        )

    def _shard_status(self, replica: Replica) -> ShardStatus:
        quarantine = replica.files.quarantine
        problem = f"{QUARANTINED}: {quarantine}" if quarantine else replica.damage or replica.failure
        return ShardStatus(
            replica.id,
            replica.descriptor.span,
            replica.group.lead,
            replica.group.term,
            replica.machine.applied,
            replica.group.last_index,
            replica.group.members,
            replica.group.followers() if replica.group.is_leader else {},
            replica.machine.size_bytes,
            problems={self._host.node: str(problem)} if problem else {},
        )

    def _node_status(
        self, member: Member, controller: ClusterController | None, controller_node: NodeId | None, leaders: int
    ) -> NodeStatus:
        host = self._host
        if member.id == host.node:
            return NodeStatus(
                replace(member, token="", version=__version__),
                True,
                controller_node == host.node,
                len(host.replicas),
                leaders,
                0.0,
                host.clockwork.lag_ms,
                host.space if host.space.total else None,
                host.repaired,
                self._live.now.cluster.hold_version,
                clock_offset_us=self._peering.timekeeper.offset_us,
            )
        if controller is None:
            return NodeStatus(member, False, controller_node == member.id, 0, leaders, 0.0, 0.0)
        heard = controller.heard_at.get(member.id)
        silent = self._clock.monotonic_ns() / 1e9 - (heard or controller.began)
        report = controller.reports.get(member.id)
        return NodeStatus(
            member,
            heard is not None and silent < ALIVE_SECONDS,
            False,
            0 if report is None else len(report.shards),
            leaders,
            silent,
            0.0 if report is None else report.lag_ms,
            None if report is None or not report.disk_bytes else report.space,
            () if report is None else report.repaired,
            report is not None and report.holds_version,
            clock_offset_us=self._peering.timekeeper.offsets.get(member.id, 0),
        )


def _unreported(shard: ShardDescriptor) -> ShardStatus:
    """The status of a shard whose nodes have all been silent since the controller started."""
    return ShardStatus(shard.id, shard.span, None, 0, 0, 0, ConfState(), {}, 0)


def _reported_status(shard: ShardOverview, problems: Problems) -> ShardStatus:
    return ShardStatus(
        shard.descriptor.id,
        shard.descriptor.span,
        shard.leader,
        shard.term,
        shard.applied,
        shard.last,
        shard.members,
        dict(shard.match),
        shard.state.size_bytes,
        shard.state.load,
        problems.get(shard.descriptor.id, {}),
    )
