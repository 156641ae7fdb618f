"""Implements the controller's main loop, which polls every node and moves replicas step by step.

The controller runs on the meta shard's leader. Each round combines the nodes' latest reports into one view per shard,
checks the replicas' health, and computes a plan (`cluster.plan`). It then starts leadership transfers, replaces corrupt
replicas, takes each shard's next membership step (`cluster.goal`), and has nodes create or delete replicas. Every round
starts from current reports, so any controller can resume interrupted work.

The controller also adds and removes members (`cluster.members`), stores their rows in the meta shard, and sends their
addresses to all nodes in the *address book*.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress

from msgspec.structs import replace

from shardforge.cluster.goal import nodes_of, voters_of
from shardforge.cluster.health import SILENT, GroupState, Health, Problems, ReplicaState
from shardforge.cluster.leaders import Transfer
from shardforge.cluster.liveness import Liveness, LivenessSnapshot
from shardforge.cluster.members import (
    ACTIVE,
    DRAINING,
    LEFT,
    Member,
    decommissioned,
    drained,
    further,
    present,
    previous_at_address,
    superseded,
    taken_out,
)
from shardforge.cluster.names import label, named
from shardforge.cluster.placement import View
from shardforge.cluster.plan import MoveTracker, Settings, plan_of
from shardforge.cluster.reserving import reservations_of
from shardforge.cluster.usage import Usage
from shardforge.config import Config
from shardforge.config.live import LiveConfig
from shardforge.errors import ConsensusError, DatabaseError, StorageError
from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.node.agent import REPORT, NodeAgent
from shardforge.node.controller.merges import ShardMerger
from shardforge.node.controller.overview import ShardOverview, essence, overview
from shardforge.node.controller.replacement import ReplicaReplacer
from shardforge.node.controller.replicas import ReplicaKeeper
from shardforge.node.controller.shard_map import ShardMap
from shardforge.node.controller.shard_moves import ShardMoves
from shardforge.node.controller.splits import ShardSplitter
from shardforge.node.controller.troubles import Troubles
from shardforge.node.controller.version import VersionRaiser
from shardforge.node.membership.join import JoinRequest
from shardforge.node.membership.rows import MemberRows
from shardforge.node.reports import AddressBook, NodeReport
from shardforge.node.shard_leaders import ShardLeaders
from shardforge.ports import Clock
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.shard.host.idle import IdleSkipper
from shardforge.shard.replica.replica import Replica
from shardforge.storage.open_files import REMEDY, no_room
from shardforge.storage.space import Pressure
from shardforge.txn.shards.controller_rows import ControllerRows
from shardforge.txn.store import Store
from shardforge.versions import NEWEST, ClusterVersion

ROUND_SECONDS = 0.5
HURRY_SECONDS = 0.05
STEP_SECONDS = 0.1
"""The interval between rounds while replicas are moving, because each step waits for a report."""
SECONDS_PER_SHARD = 0.0005
"""The minimum interval between rounds, per shard, so that planning leaves the process time for its other work."""
FILL_RATE = 500e6
"""The assumed rate at which a disk fills, in bytes per second: several times what writers can achieve."""
BALANCE_SECONDS = 3.0
"""The interval between checks of the balance of replicas and leaders, unless some are already moving."""
TICK_SECONDS = 0.5
"""How long a status request waits for unresponsive nodes."""
SILENT_SECONDS = 2 * ROUND_SECONDS + REPORT.seconds
"""A node that has not responded for this long is no longer alive."""

log = logging.getLogger("shardforge.cluster")


class ClusterController:
    """Manages the cluster while this node leads the meta shard."""

    def __init__(
        self,
        live: LiveConfig,
        peering: NodeAgent,
        store: Store,
        clock: Clock,
        leaders: ShardLeaders,
        settings: Settings,
        transfer_meta: Callable[[NodeId], None],
    ) -> None:
        host, stored = store.host, ControllerRows(store, clock)
        self._live = live
        self.events, self.event = peering.events, peering.record_event
        self.history = MoveTracker(settings.rest_seconds)
        self.map = ShardMap(stored, store.client, clock, leaders, self._leader_of)
        self.tasks = self.map.tasks  # all components stop together
        self.moves = ShardMoves(self, host.node, leaders)
        self.splitting = ShardSplitter(self, clock)
        self.merging = ShardMerger(self, clock, host)
        self._replacer = ReplicaReplacer(self, leaders)
        self._keeper = ReplicaKeeper(peering.calls, leaders, self.event)
        self.members: list[Member] = []
        self.reports: dict[NodeId, NodeReport] = {}
        """The latest report of each other node."""
        self._host = host
        self._peering = peering
        self._rows = MemberRows(stored)
        self._raiser = VersionRaiser(self._rows, self._publish, lambda: peering.book.age)
        self._authority = store.services.authority
        self._clock = clock
        self._settings = settings
        self._balanced_at = self._polled_at = self._stepped_at = -math.inf
        self._watched: set[NodeId] = set()
        """The nodes whose next report a move or transfer is waiting for."""
        self._transfer_meta = transfer_meta
        self.began = self.now()
        self.health = Health()
        self.usage = Usage(self.began)
        down_after = live.now.replication.down_after_sec
        self.liveness = Liveness(host.node, self.began, silent_after=SILENT_SECONDS, down_after=down_after)
        self._unresponsive: set[NodeId] = set()
        """The nodes that did not respond to the last poll."""
        self._troubles = Troubles()
        self._reported_repairs: dict[NodeId, list[str]] = {}
        self._reported_roomless: set[NodeId] = set()
        self._names_refused: set[tuple[NodeId, str]] = set()
        self._term = stored.term
        self._changing = asyncio.Lock()
        self._poll_tasks: dict[NodeId, asyncio.Task[None]] = {}
        self._changed = asyncio.Event()
        self.lull = IdleSkipper(BALANCE_SECONDS + 2 * ROUND_SECONDS)
        self._skipped_round = False
        """Whether the last round skipped planning because the cluster was idle."""
        host.listen(self._on_change)

    @property
    def config(self) -> Config:
        """The current configuration."""
        return self._live.now

    @property
    def _factor(self) -> int:
        return self.config.replication.factor

    @property
    def settings(self) -> Settings:
        """The planner's limits and thresholds."""
        balance = self._settings.balance
        small = min(balance.small_bytes, self.config.sharding.max_shard_size // 8)
        return self._settings._replace(balance=balance._replace(small_bytes=small))

    def rest(self, *shards: ShardId) -> None:
        """Start the cooldown of shards that were split or merged, during which their replicas are not rebalanced."""
        for shard in shards:
            self.history.touch(shard, self.now())

    def _on_change(self, _replica: Replica) -> None:
        if self._host.disk.full and not self._authority.full and self._host.alone:
            self._check_disk_space(self.shards())  # at once: rejected writers will ask for the reason
        self.wake()

    def wake(self) -> None:
        """Start the next round immediately."""
        self.lull.end()
        self._changed.set()

    def now(self) -> float:
        """The monotonic clock, in seconds."""
        return self._clock.monotonic_ns() / 1e9

    # ---- membership ------------------------------------------------------------------------------

    async def begin(
        self,
        founders: Mapping[NodeId, str],
        address: str,
        version: str,
        observers: Collection[NodeId],
        machines: Mapping[NodeId, NodeId],
    ) -> None:
        """Load the members. If none are stored yet, store the `founders`. Raises DatabaseError."""
        await self.map.load()
        self.members, stored = await self._rows.load()
        self._raiser.version = max(stored, self._peering.gate.version)  # a new or recovered meta shard lacks it
        now_us = self._clock.wall_us()
        # Store them together: a node missing from the address book is not contacted, so cannot acknowledge later rows.
        first = [
            Member(n, at, ACTIVE, "", version, now_us, n in observers, "", machines.get(n))
            for n, at in founders.items()
        ]
        unstored = self._raiser.version if self._raiser.version > stored else None
        await self._put(*([] if self.members else first), version=unstored)
        [own] = [member for member in self.members if member.id == self._host.node]
        locality = self._peering.locality
        await self._put(replace(own, address=address, version=version, locality=locality))
        await self._name(own.id, self.config.cluster.node_name)
        await self._publish()
        self.event(f"{self._label(own.id)} serves")

    async def close(self) -> None:
        """Stop all work. It is cancelled before anything is awaited, so a second cancellation cannot skip any."""
        self._host.unlisten(self._on_change)
        self.moves.close()
        await self.tasks.stop()

    async def _put(self, *members: Member, version: ClusterVersion | None = None) -> None:
        changed = [member for member in members if member not in self.members]
        if not changed and version is None:
            return
        await self._rows.put(changed, version)
        ids = {member.id for member in changed}
        self.members = [m for m in self.members if m.id not in ids] + changed
        await self._publish()

    async def _publish(self) -> None:
        version = max(self._clock.wall_us(), self._peering.book.version + 1)
        book, raiser = AddressBook.listing(self.members, self._host.node, (self._term, version)), self._raiser
        book = replace(book, reservations=reservations_of(self.members, self._meta_voters(), self._factor))
        self._peering.learn(replace(book, cluster_version=raiser.version, proposed_version=raiser.proposed or 0))
        self._poll_all()  # immediately: leaders need a new node's address to respond to it
        await self._peering.keep()
        self._changed.set()

    async def admit(self, request: JoinRequest) -> Member:
        """Add a member. Raises StorageError F0000. If the request has a `run`, the caller has verified its address."""
        async with self._changing:
            member = request.member(self.members, self._clock.wall_us(), self._raiser.needed)
            gone = superseded(self.members, member)
            former = previous_at_address(self.members, member) if request.run else []
            forgotten = [row for one in former for row in taken_out(self.members, one)]
            # A node that listens on a wildcard address may have just learned its own address from the new node's.
            own = [replace(one, address=self._peering.address()) for one in self.members if one.id == self._host.node]
            rows = {one.id: one for one in (*self.members, *own, *forgotten)}
            rows |= {one.id: replace(one, state=DRAINING) for one in gone}
            member, *unnamed = named(rows.values(), member, request.name)
            await self._put(*(rows | {one.id: one for one in (member, *unnamed)}).values())
        self.event(f"{self._label(member.id)} joined at {member.address}")
        for one in former:
            self.event(f"node {one.id} is decommissioned, because node {member.id} has taken its address")
        return member

    async def drain(self, node: NodeId) -> None:
        """Start draining a node. It leaves when it has no replicas. Raises QueryError, ConsensusError."""
        async with self._changing:
            alive = self.sight().alive
            await self._mark_draining(drained(self.members, node, self._factor, alive))
        self.event(f"{self._label(node)} is leaving")

    async def decommission(self, node: NodeId) -> None:
        """Remove a node that is permanently lost. Raises QueryError, ConsensusError."""
        async with self._changing:
            sight = self.sight()
            await self._mark_draining(decommissioned(self.members, node, self._factor, sight))
        self.event(f"{self._label(node)} is decommissioned")

    async def _name(self, node: NodeId, name: str) -> None:
        """Give a member its configured name, unless another member has that name."""
        for member in [one for one in present(self.members) if one.id == node and one.name != name]:
            try:
                rows = named(self.members, member, name)
            except StorageError as refusal:
                if member.state == ACTIVE and (node, name) not in self._names_refused:
                    self._names_refused.add((node, name))
                    self.event(f"node {node} is not renamed: {refusal.message}")
            else:
                await self._put(*rows)

    def _label(self, node: NodeId) -> str:
        return label(node, next((member.name for member in self.members if member.id == node), ""))

    async def _mark_draining(self, member: Member) -> None:
        await self._put(*taken_out(self.members, member))

    # ---- node state ------------------------------------------------------------------------------

    @property
    def heard_at(self) -> Mapping[NodeId, float]:
        """When each of the other nodes last responded."""
        return self.liveness.heard_at

    def sight(self) -> LivenessSnapshot:
        """The current liveness of the members."""
        return self.liveness.sight((member.id for member in present(self.members)), self.now())

    def view(self) -> View:
        """The current state of the nodes, for placement."""
        excluded, use = self._peering.link_watch.set_aside, self.usage.processes
        sight = self._troubles.for_placement(self.sight(), self.liveness.down_after)
        full, roomless = self._full_nodes(), self.roomless()
        return View(self.members, sight, self._factor, full, use, excluded, roomless, self._meta_voters())

    def _meta_voters(self) -> Collection[NodeId]:
        meta = self._host.find_meta() if self._raiser.version >= ClusterVersion.V0_7 else None  # COMPAT 0.6
        return () if meta is None else voters_of(meta.group.members)

    def roomless(self) -> set[NodeId]:
        """The nodes whose open file limit leaves no room for another replica."""
        found = {node for node, report in self.reports.items() if report.shard_room == 0}
        return found | ({self._host.node} if self._host.shard_room == 0 else set())

    def _full_nodes(self) -> set[NodeId]:
        """The nodes whose disks are full."""
        found = {node for node, report in self.reports.items() if report.pressure >= Pressure.FULL}
        return found | ({self._host.node} if self._host.space.pressure is Pressure.FULL else set())

    def _check_disk_space(self, sights: Iterable[ShardOverview]) -> None:
        """Reject writes that add data while any shard lacks a majority of voters with free disk space."""
        full = self._full_nodes()
        self._authority.lacks_space = self._host.lacks_space() or any(
            report.pressure for report in self.reports.values()
        )
        lacks_quorum = any(
            2 * sum(node not in full for node in shard.members.voters) <= len(shard.members.voters) for shard in sights
        )
        nodes = ", ".join(map(str, sorted(full)))
        message = f"the disks of nodes {nodes} are full" if len(full) > 1 else f"the disk of node {nodes} is full"
        reason = message if lacks_quorum else ""
        if reason != self._authority.full:
            self._authority.full = reason
            self.event(f"{reason}: only reads and deletes are allowed" if reason else "there is room for writes again")

    def _poll_all(self) -> None:
        self._polled_at = self.now()
        self._poll_nodes(member.id for member in present(self.members))

    def _poll_nodes(self, nodes: Iterable[NodeId]) -> None:
        for node in nodes:
            if node != self._host.node and node not in self._poll_tasks:
                self._poll_tasks[node] = self.tasks.spawn(self._ask(node), f"ask-{node}")

    async def _report_of(self, node: NodeId) -> NodeReport:
        """Poll a node, and poll it again immediately if the address book has changed meanwhile."""
        last = None if node in self._unresponsive else self.reports.get(node)
        while True:
            book = self._peering.book
            report = await self._peering.report_from(node, last)
            if book is self._peering.book:
                return report

    async def _ask(self, node: NodeId) -> None:
        try:
            report = await self._report_of(node)
            if node not in self.reports or self.reports[node].pressure != report.pressure:
                self._changed.set()
            self.reports[node] = report
            self._unresponsive.discard(node)
            self.liveness.hear(node, self.now())
            await self._note(report)
        except DatabaseError as error:
            self._unresponsive.add(node)
            log.debug("node %d does not answer: %s", node, error)
        finally:
            del self._poll_tasks[node]

    async def poll_now(self) -> Problems:
        """Poll every node now and return the replicas' problems, since the last reports may predate a restart."""
        self._poll_all()
        polls = dict(self._poll_tasks)
        if polls:
            await asyncio.wait(polls.values(), timeout=TICK_SECONDS)
        overviews = self.shards()
        self._check_health(overviews, self._told(), self.now())
        result = {shard: dict(problems) for shard, problems in self.health.problems.items()}
        silent = self._unresponsive | {node for node, task in polls.items() if not task.done()}
        for sight in overviews:
            for node in silent & sight.nodes:
                result.setdefault(sight.descriptor.id, {}).setdefault(node, SILENT)
        return result

    async def _note(self, report: NodeReport) -> None:
        """Update the row of a node whose address, version, locality or name has changed."""
        async with self._changing:
            for member in self.members:
                known = (member.address, member.version, member.locality)
                said = (report.address, report.version, report.locality)
                if member.id == report.node and known != said:
                    address, version, locality = said
                    now = replace(member, address=address, version=version, locality=locality)
                    await self._put(now)
            await self._name(report.node, report.name)

    async def _raise_version(self) -> None:
        """Take the next step toward the newest version that all members support."""
        await self._peering.keep_version()  # in case the write failed when the book was published
        if self._raiser.version < NEWEST:
            async with self._changing:
                stances = {node: report.stance for node, report in self._told().items()}
                if await self._raiser.step(self.members, stances, self.sight().alive):
                    self.event(f"the cluster's version is raised to {self._raiser.version.label}")

    # ---- placement -------------------------------------------------------------------------------

    def job(self) -> Job:
        """The job that polls the nodes and places replicas."""
        self._watched = set(self.view().known)  # otherwise the first round would find no node alive
        backoff = HURRY_SECONDS, ROUND_SECONDS
        return Job("placement", Lifetime.CONTROLLER, self.run, self._wait, at_once=True, backoff=backoff)

    async def run(self) -> None:
        """Poll the nodes whose reports are due, and run one round."""
        self._changed.clear()
        if self.now() >= self._polled_at + self._poll_interval() - HURRY_SECONDS:
            self._poll_all()
        self._poll_nodes(sorted(self._watched))
        if awaited := [task for node, task in self._poll_tasks.items() if node in self._watched]:
            await asyncio.wait(awaited, timeout=STEP_SECONDS)
        await self._round()
        await self._raise_version()
        if reservations_of(self.members, self._meta_voters(), self._factor) != self._peering.book.reservations:
            await self._publish()

    async def _wait(self) -> None:
        if not self._skipped_round or self._changed.is_set():
            await self._clock.sleep(min(self._poll_interval(), SECONDS_PER_SHARD * len(self.map.shards)))
        due = self._polled_at + self._poll_interval() - self.now()
        with suppress(TimeoutError):
            async with asyncio.timeout(min(due, STEP_SECONDS) if self._watched else due):
                await self._changed.wait()

    def _poll_interval(self) -> float:
        """The polling interval in seconds. It is shorter if writers could fill another node's disk in that time."""
        left = [one.free_bytes for one in self.reports.values() if one.disk_bytes and one.pressure < Pressure.FULL]
        return max(HURRY_SECONDS, min([ROUND_SECONDS, *(free / FILL_RATE for free in left)]))

    def _told(self) -> dict[NodeId, NodeReport]:
        return {**self.reports, self._host.node: self._peering.report()}

    def shards(self) -> list[ShardOverview]:
        """Every shard for which there is a report."""
        return overview(self.map.shards, self._told(), self.usage, self.health.problems)

    def _leader_of(self, shard: ShardId) -> NodeId | None:
        """A shard's leader according to its replicas, which know it even while the shard is sealed."""
        said = [one for report in self._told().values() for one in report.shards if one.shard == shard and one.lead]
        return max(said, key=lambda one: one.term).lead if said else None

    def overview_of(self, shard: ShardId) -> ShardOverview:
        """Return one shard. Raises QueryError 42704, or ConsensusError if it has not been reported yet."""
        self.map.find(shard)
        for sight in self.shards():
            if sight.descriptor.id == shard:
                return sight
        raise ConsensusError(f"nothing is known of shard {shard} yet", hint="Try again in a moment.")

    def _idle_state(self, reports: Mapping[NodeId, NodeReport]) -> object:
        """Return a value that stays the same while a round would have nothing new to do.

        None while work is in progress.
        """
        if self._host.slumber is None or self.history.moving() or self.history.transfers or self.map.busy:
            return None
        return [essence(one) for one in reports.values()], self.sight(), self.members, self._troubles, self.config

    async def _round(self) -> None:
        now, reports, shards = self.now(), self._told(), self.map.shards
        self.liveness.down_after = self.config.replication.down_after_sec
        self.liveness.listen(now)
        self._check_links(now)
        self._skipped_round = self.lull.skips(now, self._idle_state(reports))
        if self._skipped_round:
            return
        sights = {sight.descriptor.id: sight for sight in overview(shards, reports, self.usage, self.health.problems)}
        all_known = self.map.whole and len(sights) == len(shards)
        processes = {node: reports[node].use for node in self.sight().alive if node in reports}
        self.usage.note(processes, {shard: sight.measured for shard, sight in sights.items()}, now)
        self._check_health(sights.values(), reports, now)
        self._check_disk_space(sights.values())
        hurried = now - self._stepped_at < BALANCE_SECONDS
        view, reshaped = self.view(), self.map.busy
        for node in sorted(view.roomless - self._reported_roomless):
            self.event(f"{no_room([node]).message}. {REMEDY}")
        self._reported_roomless = set(view.roomless)
        pending = dict(self.history.transfers)
        known = view.known == view.sight.alive | view.sight.silent  # a new controller has not heard from all nodes yet
        due = known and self.usage.steady and (hurried or now - self._balanced_at > BALANCE_SECONDS)
        due |= len(shards) == 2  # the only data shard moves to the controller's node at once
        balancing = all_known and due and not self._troubles.links  # or data would move during a cut, and back after it
        if balancing:
            self._balanced_at = now
            self.history.keep(sights)
        states = [one.state._replace(occupied=True) if n in reshaped else one.state for n, one in sights.items()]
        plan = plan_of(view, states, self.history, self.settings, now, balancing=balancing)
        if plan.goals or not all_known or not self.usage.steady:
            self.lull.end()
        self.moves.tick(sights)
        for move in plan.moves:
            self.event(f"shard {move.shard}: moves from node {move.source} to node {move.target}")
        for transfer, began in self.history.transfers.items():
            if pending.get(transfer) != began:
                self.hand_over(transfer)
        transferring = {transfer.shard for transfer in plan.transfers}
        if META_SHARD in transferring:
            return
        damaged = {node: report.damaged for node, report in reports.items()}
        repairing = await self._replacer.tick(view, sights, damaged, self.health.working)
        waiting = transferring | repairing | reshaped
        steps = [(sights[n], goal) for n, goal in plan.goals.items() if n not in waiting and not self.moves.busy(n)]
        if await self._keeper.step(steps, view, now) or self.history.transfers.keys() - pending.keys():
            self._stepped_at, hurried = now, True
        watched = {sights[shard].leader for shard in plan.goals} | {one.target for one in self.history.transfers}
        self._watched = {node for node in view.sight.alive if hurried and node in watched}
        steady = {n: one for n, one in sights.items() if (n in repairing or n not in plan.goals) and not one.changing}
        await self._tend({n: one for n, one in sights.items() if n not in reshaped}, steady)
        if all_known and not reshaped:
            await self._finish_drains(sights)

    def hand_over(self, transfer: Transfer) -> None:
        """Transfer a shard's leadership. For the meta shard, the target becomes the controller."""
        if transfer.shard == META_SHARD:
            self._transfer_meta(transfer.target)
        else:
            self.moves.hand_over(transfer)

    def _check_links(self, now: float) -> None:
        """Record events for cut links and sick nodes, and keep nodes behind a cut from being declared down."""
        watch = self._peering.link_watch
        before, self._troubles = self._troubles, Troubles(watch.links.faults(), watch.health.sick, watch.health.ailing)
        self.liveness.record_indirect_contact(watch.unreached, now)
        for clause in self._troubles.news_since(before):
            self.event(clause)

    def _check_health(self, overviews: Iterable[ShardOverview], told: Mapping[NodeId, NodeReport], now: float) -> None:
        """Check the health of all replicas, and record changes as events."""
        replicas: dict[ShardId, dict[NodeId, ReplicaState]] = {}
        for node, report in told.items():
            for one in report.shards:
                replicas.setdefault(one.shard, {})[node] = report.state_of(one)
            for shard, damage in report.damaged.items():
                replicas.setdefault(shard, {}).setdefault(node, ReplicaState(0, "it could not be opened", damage))
        groups = {
            sight.descriptor.id: GroupState(
                sight.applied,
                voters_of(sight.members),
                {node: one for node, one in replicas.get(sight.descriptor.id, {}).items() if node in sight.nodes},
            )
            for sight in overviews
        }
        for change in self.health.tick(groups, self.sight().alive, now):
            self.event(change)
        for node, report in told.items():
            before, self._reported_repairs[node] = self._reported_repairs.get(node, []), report.repaired
            known = len(before) if report.repaired[: len(before)] == before else 0  # the node has restarted
            for what in report.repaired[known:]:
                self.event(f"node {node}: {what}")

    async def _tend(self, sights: Mapping[ShardId, ShardOverview], steady: Mapping[ShardId, ShardOverview]) -> None:
        """Have nodes create their missing replicas, and delete those that `steady` or merged shards do not need."""
        holdings, merged = self._holdings(), self.map.heirs
        await self._keeper.create_missing([sight for shard, sight in sights.items() if shard not in merged], holdings)
        for node, held in holdings.items():
            if dropped := await self._keeper.remove_surplus(node, held, steady, merged):
                self._forget(dropped, node)

    def _forget(self, shards: Collection[ShardId], node: NodeId) -> None:
        """Drop a node's reports of the replicas that it was asked to remove, and keep its other reports."""
        report = self.reports.get(node)
        if report is not None:
            remaining = [one for one in report.shards if one.shard not in shards]
            damaged = {shard: why for shard, why in report.damaged.items() if shard not in shards}
            self.reports[node] = replace(report, shards=remaining, damaged=damaged, edition=0)

    def _holdings(self) -> dict[NodeId, set[ShardId]]:
        """The shards held by this node and by each node that has responded recently."""
        now, slow = self.now(), self._troubles.slow_disks()  # a request to such a node would stall the round
        responsive = {node for node, at in self.heard_at.items() if now - at < 2 * ROUND_SECONDS} - slow
        others = {
            node: {*(shard.shard for shard in report.shards), *report.damaged}
            for node, report in self.reports.items()
            if node in responsive
        }
        return others | {self._host.node: {*(replica.id for replica in self._host.replicas), *self._host.lost}}

    async def _finish_drains(self, overviews: Mapping[ShardId, ShardOverview]) -> None:
        """Mark a draining node as left once no shard needs it and it has deleted its replicas.

        The first process of a machine leaves last, because the whole machine stops with it.
        """
        async with self._changing:
            sight = self.sight()
            known = sight.alive | sight.silent  # a node that has not been heard from yet may have replicas
            for member in [one for one in self.members if one.id in known]:
                if member.state != DRAINING or self._holdings().get(member.id) or further(self.members, member.id):
                    continue
                if not any(member.id in nodes_of(shard.members) for shard in overviews.values()):
                    await self._put(replace(member, state=LEFT))
                    self.reports.pop(member.id, None)
                    self.liveness.forget(member.id)
                    self.event(f"{self._label(member.id)} has left")
