"""Runs a node's lifecycle: it joins the roster, serves clients, and rejoins after being declared dead.

The *roster* is the controller's list of live processes, on which each process holds a lease. An *incarnation* is one
period of membership on it. A background job repeats these steps:

1. Wait while the node is excluded, that is, barred from serving because of a cut network link (`link_watch`).
2. Start an incarnation and its jobs, and accept sessions. One of the jobs runs the controller whenever this node leads
   the meta shard, which is transparent to sessions.
3. Watch the lease. While the node has no lease, new clients get stale reads (`stale_reads`).
4. End the incarnation when the node is declared dead, is excluded, or has had no lease for too long.

Invariant: every incarnation that was started is ended exactly once, regardless of cancellations. Its sessions end with
it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from shardforge.adapters import logs
from shardforge.backup.archive import Archive
from shardforge.backup.local import LocalCluster
from shardforge.backup.schedule.job import ScheduledBackups
from shardforge.backup.standby.follower import Follower
from shardforge.backup.standby.read_guard import guard_reads
from shardforge.backup.standby.record import Record
from shardforge.backup.standby.status import Activity
from shardforge.cluster.members import Member
from shardforge.cluster.plan import Settings
from shardforge.cluster.rebalance import Balance
from shardforge.errors import TransactionError
from shardforge.ids import NodeId
from shardforge.node.agent import NodeAgent
from shardforge.node.controller.erasures import Erasures
from shardforge.node.controller.loop import ClusterController
from shardforge.node.controller.splits import ANNOUNCE
from shardforge.node.controller.supervisor import Founders, Supervisor
from shardforge.node.environment import Environment
from shardforge.node.erasure import ProcessErasure
from shardforge.node.incarnation import Incarnation
from shardforge.node.keyring import Keyring
from shardforge.node.leadership import hand_over
from shardforge.node.shard_leaders import ShardLeaders
from shardforge.node.stale_reads import StaleReads
from shardforge.scheduler.cleanup import outlast
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import Tasks, shielded, spawn
from shardforge.server.sessions import Sessions
from shardforge.shard.services import ShardServices
from shardforge.storage.layout import DataDirectory
from shardforge.txn.store import Store

BACKOFF: Final = (1.0, 1.0)
TICK_SECONDS: Final = 0.5
"""The interval between checks of the roster lease.

Timeouts count these ticks instead of elapsed time, so even a long pause of this process counts as only one tick.
"""
STANDBY_TICKS: Final = 2
"""After this many ticks without a lease, new clients get stale reads."""
CUT_OFF_TICKS: Final = 14
"""After this many ticks without a lease, the sessions are ended so that their clients move to another node."""
FAILOVER_ROUND_TRIPS: Final = 50
"""The wait of `CUT_OFF_TICKS` is extended by the duration of this many network round trips.

Distant nodes need longer for a failover: their votes often split, and each further election is slower.
"""

log = logging.getLogger("shardforge.node")


class Lifecycle:
    """Runs one node's incarnations, one after the other."""

    def __init__(
        self,
        services: ShardServices,
        peering: NodeAgent,
        sessions: Sessions,
        environment: Environment,
        founders: Founders,
        keyring: Keyring,
        cluster_id: str,
        machine: NodeId | None,
        directory: DataDirectory | None,
    ) -> None:
        """The lifecycle starts and stops the `services`."""
        live, telemetry, blocking = sessions.live, sessions.telemetry, services.blocking
        clock, randomness = environment.clock, environment.random
        started = clock.wall_us(), clock.monotonic_ns()
        self.services = services
        self.incarnation: Incarnation | None = None
        """The current incarnation, or None while this node is joining."""
        self.budget = sessions.budget
        self.budget.users["mirrors"] = lambda: services.copies.memory
        self.stale_reads = StaleReads(
            live,
            services,
            clock,
            telemetry,
            randomness,
            logs.set_level,
            started,
            peering.controller_node,
            sessions.end_sessions,
            self.budget,
            cluster_id,
            directory,
        )
        self._begin = partial(
            Incarnation.begin,
            services,
            live,
            environment,
            telemetry,
            started,
            self.budget,
            partial(peering.calls.to_controller, ANNOUNCE),
            machine,
            lambda: [node for node, first in peering.book.machines.items() if first == services.host.node],
        )
        self._live = live
        self._directory = directory
        self._environment = environment
        self._backups: ScheduledBackups | None = None
        self._cluster_id = cluster_id
        self._follower: Follower | None = None
        self._host = services.host
        self._peering = peering
        self._links = peering.link_watch
        self._sessions = sessions
        sessions.set_refusal_checks(self._refusal, self._links.health.sickness)
        self._clock = clock
        balance, rest_seconds = Balance(live.now.sharding.rebalance_threshold), live.now.sharding.rest_sec
        self._settings = environment.placement or Settings(balance, rest_seconds=rest_seconds)
        self._founders = founders
        self._keyring = keyring
        peering.calls.serve(ANNOUNCE, self._on_announce)
        self._leaders = ShardLeaders(services, peering.calls, blocking)
        self._supervisor: Supervisor | None = None
        self._lacks_majority = False
        self._tasks = Tasks()
        self._closing: asyncio.Task[None] | None = None
        self._first: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        """The outcome of the first attempt to start an incarnation."""

    @property
    def controller(self) -> ClusterController | None:
        """The cluster's controller, while this node leads the meta shard."""
        return None if self._supervisor is None else self._supervisor.controller

    def follower_activity(self, record: Record) -> Activity:
        """The current activity of the job with which a standby cluster applies its primary's backups."""
        return Activity() if self._follower is None else self._follower.activity(record)

    def backup_status(self) -> dict[str, Any] | None:
        """The state of the cluster's backups, while this node is the controller."""
        return None if self._backups is None else self._backups.status()

    async def _open_archive(self, destination: str, key_file: str, create: bool) -> Archive:
        archive = await self._environment.open_archive(destination, key_file, create)
        archive.process = self._environment.process
        return archive

    async def _on_announce(self, marks: list[tuple[bytes, int]]) -> None:
        if self.controller is not None:
            await self.controller.splitting.announce(marks)

    def start(self) -> None:
        """Start leading shards and joining the roster. The host must already be running."""
        self.services.start()
        self._links.start()
        self.stale_reads.start()
        job = Job("incarnations", Lifetime.PROCESS, self._join, self._serve, at_once=True, backoff=BACKOFF)
        _ = self._host.jobs.start(job, self._tasks)

    async def first_incarnation(self) -> None:
        """Wait until this node serves for the first time. Raises DatabaseError if the first attempt fails."""
        failure = await shielded(self._first)
        if failure is not None:
            raise failure

    def _refusal(self) -> str:
        """Why new clients should not wait for this node. Empty if it can serve them, even if only with stale reads."""
        has_lease = self.incarnation is not None and self.incarnation.store.membership.held()
        serves_stale = self.stale_reads.standby is not None and self.stale_reads.cut_off
        return self._links.refusal() or ("" if has_lease or serves_stale else self._links.isolation())

    # ---- incarnations ----------------------------------------------------------------------------

    async def _join(self) -> None:
        try:
            await self._begin_serving()
        except Exception as error:
            log.warning("could not serve: %s", error)
            self._record_first_attempt(error)
            self._host.resign_where_damaged()
            raise

    async def _serve(self) -> None:
        if self.incarnation is not None:
            await self._end(await self._watch(self.incarnation.store))

    async def _begin_serving(self) -> None:
        await self._end("this node hit an internal error")  # only an error leaves an incarnation running here
        await self._wait_while_excluded()
        incarnation = await self._begin_unless_excluded()
        if incarnation is not None:
            log.info("this node has joined the cluster, and is serving")
            self._note_majority(is_lost=False)
            self._supervise(incarnation.store)
            backups = LocalCluster(incarnation.instance)
            backups.serve()
            incarnation.store.start(backups.job())
            record_event = self._peering.record_event
            self._backups = ScheduledBackups(incarnation.instance, incarnation.store, self._open_archive, record_event)
            incarnation.store.start(self._backups.job())
            self._follower = Follower(incarnation.instance, self._environment.open_followed)
            incarnation.store.start(self._follower.job())
            ProcessErasure(incarnation.store, incarnation.erase_copies, self._directory, incarnation.instance.tasks)
            incarnation.store.start(Erasures(incarnation.store, self._node_ids, record_event).job())
            self._sessions.serve(incarnation.instance)
            self._record_first_attempt(None)

    def _node_ids(self) -> list[NodeId]:
        return sorted({self._host.node, *(node for node, _ in self._peering.book.nodes)})

    async def _wait_while_excluded(self) -> None:
        while self._links.excluded:
            self._links.note_end(self.services.oracle.roster.incarnation_at(self._host.node))
            self.stale_reads.stand_by()  # prepare stale reads, in case it loses its other links too
            await self._links.changed.wait(TICK_SECONDS)
        self._links.note_end(0)

    async def _begin_unless_excluded(self) -> Incarnation | None:
        """Start an incarnation and return it, or abort and return None if this node becomes excluded meanwhile.

        A starting incarnation calls all other processes, so a cut link would block it forever.
        """

        async def begin() -> None:
            self.incarnation = await self._begin()
            guard_reads(self.incarnation.instance, self._cluster_id)

        beginning = spawn(begin(), name="beginning of incarnation")
        beginning.add_done_callback(self._links.changed.send)
        try:
            while not (beginning.done() or self._links.excluded):
                await self._links.changed.wait()
        finally:
            beginning.cancel()  # cancel only once, so that it can undo its partial work
            await outlast(beginning)
        if not beginning.cancelled():
            beginning.result()
        return self.incarnation

    def _record_first_attempt(self, failure: Exception | None) -> None:
        if not self._first.done():
            self._first.set_result(failure)

    async def _watch(self, store: Store) -> str:
        """Wait until the incarnation must end, and return the reason. Without a lease, serve stale reads meanwhile."""
        membership, ticks = store.membership, 0
        while not membership.ended.done():
            if self._links.excluded:
                membership.give_up_lease()
                self._links.note_end(membership.incarnation)
                return self._links.refusal() or "this node is excluded from the cluster"
            ticks = 0 if membership.held() else ticks + 1
            if not ticks:
                await self.stale_reads.end_standby()
            elif ticks >= self._cut_off_ticks():
                self._note_majority(is_lost=True)
                return "this node cannot reach a majority of the cluster"
            elif ticks >= STANDBY_TICKS:
                self.stale_reads.stand_by()
            await asyncio.wait([membership.ended], timeout=TICK_SECONDS)
        return "the other nodes declared this node dead"

    def _note_majority(self, *, is_lost: bool) -> None:
        """Record losing or regaining a majority. Each node does so itself, since there may be no controller."""
        if is_lost != self._lacks_majority:
            self._lacks_majority = is_lost
            reach = "no majority" if is_lost else "a majority again"
            self._peering.record_event(f"node {self._host.node} reaches {reach}")

    def _cut_off_ticks(self) -> float:
        """Return the number of ticks without a lease after which sessions end.

        It grows with the round-trip time to responsive nodes. Unreachable nodes do not count, so a partition does not
        lengthen it.
        """
        round_trip_ms = self._host.surroundings.round_trip_ticks * self._host.timing.tick_ms
        return CUT_OFF_TICKS + FAILOVER_ROUND_TRIPS * round_trip_ms / 1000 / TICK_SECONDS

    async def _end(self, why: str) -> None:
        """End the incarnation and wait for that. It completes even if the caller is cancelled."""
        incarnation, self.incarnation = self.incarnation, None
        self._backups = self._follower = None
        if incarnation is not None:
            log.info("the sessions end, because %s", why)
            self._closing = spawn(self._close(incarnation, why), name="end of incarnation")
        if self._closing is not None and not self._closing.done():
            await shielded(self._closing)

    async def _close(self, incarnation: Incarnation, why: str) -> None:
        await self._sessions.end_incarnation(
            TransactionError(f"terminating connection because {why}", "57P01", hint="Connect again, to any node.")
        )
        await incarnation.end()
        self._supervisor = None

    # ---- while it leads the meta shard -----------------------------------------------------------

    def _supervise(self, store: Store) -> None:
        """Run the controller's jobs whenever this node leads the meta shard."""
        self._supervisor = Supervisor(
            self._live,
            self._peering,
            store,
            self._clock,
            self._leaders,
            self._settings,
            self._founders,
            lambda node: self._host.meta.group.hand_over(node),
        )
        store.start(self._supervisor.job())
        store.start(self._keyring.job(store.coordinator, self._members, self._clock))

    def _members(self) -> Sequence[Member]:
        return () if self.controller is None else self.controller.members

    # ---- stopping --------------------------------------------------------------------------------

    async def hand_over(self) -> None:
        """Transfer this node's leaderships and leave the roster. Its clients must already be gone."""
        alive = self._alive()
        await hand_over(self._host, alive)
        await self._leave()
        await hand_over(self._host, alive)  # the controller may have transferred some back meanwhile

    def _alive(self) -> set[NodeId]:
        if self.incarnation is None:
            return set(dict(self._peering.book.nodes))
        return set(self.incarnation.store.membership.roster.values())

    async def _leave(self) -> None:
        await self._tasks.stop()
        await self._end("this node stops")

    async def stop(self) -> None:
        """End the incarnation permanently, and stop leading shards."""
        await self._leave()
        await self._links.stop()
        await self.stale_reads.stop()
        await self.services.stop()
