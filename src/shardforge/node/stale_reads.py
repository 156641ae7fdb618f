"""Serves stale reads at closed timestamps from a node that has a replica of every shard.

A *closed timestamp* is one at or below which no more commits can occur, so a replica that has applied those commits can
serve reads at it without its leader. The node polls the shard leaders for their closed timestamps, and so knows exactly
how stale its results are.

Two kinds of session share one store and one catalog. *Follower reads* are for sessions that request stale data. While
the node cannot reach a majority it *stands by*, which means that it gives stale reads to all other new sessions too.
(This is unrelated to a standby cluster.) Both kinds end when the node no longer holds every shard.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Final

from shardforge.backup.standby.read_guard import guard_reads
from shardforge.config.live import LiveConfig
from shardforge.config.memory import plan_copies_max, plans_max
from shardforge.errors import DatabaseError, TransactionError
from shardforge.ids import NodeId
from shardforge.node.recovery_point import PointKeeper
from shardforge.ports import Clock
from shardforge.scheduler.budget import Budget
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import Tasks
from shardforge.shard.host.idle import IdleSkipper
from shardforge.shard.oracle.corrected_clock import CorrectedClock
from shardforge.shard.services import ShardServices
from shardforge.sql.assembly import FEATURES
from shardforge.sql.catalog.stale import StaleCatalog, defaults_of
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.plan_cache.cache import PlanCache
from shardforge.sql.session.shared.process_ids import ProcessIds
from shardforge.sql.virtual import virtual_tables
from shardforge.storage.layout import DataDirectory
from shardforge.telemetry.counters import Telemetry
from shardforge.txn.stale.closed import ClosedTimestamps, closed_now
from shardforge.txn.stale.store import StaleStore, holds_all

INTERVAL_SECONDS: Final = 0.1
"""The interval at which the leaders are polled while there are readers."""
IDLE_SECONDS: Final = 0.5
"""The polling interval without readers.

Polling continues so that the node already has a closed timestamp if it loses its majority.
"""
UNCHANGED_SECONDS: Final = 60.0
"""The polling interval when there are neither readers nor writes. Each poll briefly wakes all idle nodes."""

log = logging.getLogger("shardforge.node")


class StaleReads:
    """One node's reads at closed timestamps."""

    def __init__(
        self,
        live: LiveConfig,
        services: ShardServices,
        clock: Clock,
        telemetry: Telemetry,
        randomness: random.Random,
        set_log_level: Callable[[str], None],
        started: tuple[int, int],
        controller: Callable[[], NodeId | None],
        end_sessions: Callable[[Instance, TransactionError], Awaitable[None]],
        budget: Budget,
        cluster_id: str,
        directory: DataDirectory | None,
    ) -> None:
        """`controller` returns the controller that this node hears from. `end_sessions` ends an instance's sessions."""
        self.instance: Instance | None = None
        """The instance for follower reads. None before their first session."""
        self.standby: Instance | None = None
        """The instance for all other new sessions, while this node stands by."""
        self.closed = ClosedTimestamps()
        self._live = live
        self._services = services
        self._host = services.host
        self._clock = clock
        self._telemetry = telemetry
        self._random = randomness
        self._set_log_level = set_log_level
        self._started = started
        self._checked_clock: CorrectedClock | None = None
        self._controller = controller
        self._end_sessions = end_sessions
        self._budget = budget
        self._cluster_id = cluster_id
        self._point = PointKeeper(services.host, directory, cluster_id, clock, services.blocking)
        self._store: StaleStore | None = None
        self._catalog: StaleCatalog | None = None
        self._wanted = asyncio.Event()
        self._idle_skipper = IdleSkipper(longest_seconds=UNCHANGED_SECONDS)
        self._tasks = Tasks()

    def start(self) -> None:
        """Start polling."""
        backoff = INTERVAL_SECONDS, IDLE_SECONDS
        job = Job("closed timestamps", Lifetime.PROCESS, self._run, self._wait, at_once=True, backoff=backoff)
        _ = self._host.jobs.start(job, self._tasks)

    async def stop(self) -> None:
        """Stop polling, and end the sessions."""
        await self._tasks.stop()
        await self._close_all("this node stops")

    async def _wait(self) -> None:
        await self._clock.sleep(INTERVAL_SECONDS)
        pause = IDLE_SECONDS - INTERVAL_SECONDS
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(pause):
                    await self._wanted.wait()
            if not self._idle_skipper.skips(self._clock.monotonic_ns() / 1e9, self._idle_state()):
                return
            pause = self._host.pause(IDLE_SECONDS)

    def _idle_state(self) -> object:
        """Return a value that changes when the data does, so that polls can be skipped while it stays the same.

        Returns None, which forces a poll, if there are readers or a data shard is awake.
        """
        meta, slumber = self._host.find_meta(), self._host.slumber
        has_readers = self._wanted.is_set() or any(one and one.sessions for one in (self.instance, self.standby))
        return None if has_readers or meta is None or slumber is None else (slumber, meta.machine.applied)

    async def _run(self) -> None:
        self._wanted.clear()
        if not self._holds_all_shards():
            await self._close_all("this node does not hold all shards any more")
        elif self.instance is not None or not self._host.meta.group.alone:  # a sole voter never stands by
            await self._ask()

    def _holds_all_shards(self) -> bool:
        return self._host.find_meta() is not None and holds_all(self._host)

    async def _ask(self) -> None:
        await self._point.keep()
        self._checked_clock = await self._services.timekeeper.checked_clock()
        polled_us = self._clock.monotonic_ns() // 1000
        closed = await closed_now(self._services)
        if closed.timestamp < closed.last:  # a commit in progress has held it back
            self._idle_skipper.end()
        self.closed.timeline = self._services.oracle.timeline
        self.closed.offer(closed, polled_us)
        meta = self._host.find_meta()  # it may have been removed meanwhile
        if meta is not None and not meta.group.alone:
            self._point.offer(closed)
        if self._point.is_behind:
            self._idle_skipper.end()

    async def _close_all(self, why: str) -> None:
        store, instances = self._store, (self.instance, self.standby)
        self._store = self._catalog = self.instance = self.standby = None
        for instance in instances:
            await self._end(instance, why)
        if store is not None:
            await store.end()

    async def _end(self, instance: Instance | None, why: str) -> None:
        if instance is not None:
            log.info("stale reads end, because %s", why)
            reason = TransactionError(f"terminating connection because {why}", "57P01", hint="Connect again.")
            await self._end_sessions(instance, reason)

    def metrics(self) -> dict[str, int | float]:
        """Metrics for monitoring. Empty before the first session."""
        instance, store = self.instance, self._store
        if instance is None or store is None:
            return {}
        return {"follower_sessions": len(instance.sessions), "follower_staleness_seconds": store.age_us / 1e6}

    # ---- follower reads --------------------------------------------------------------------------

    @property
    def follows(self) -> bool:
        """Whether new sessions may get follower reads.

        On the controller, as on a single node, all reads are current.
        """
        return not self._host.meta_leads

    @property
    def is_follower(self) -> bool:
        """Whether new sessions may get follower reads, and this node has all the replicas for them."""
        return self.follows and self._holds_all_shards()

    def defaults(self, user: str, database: str) -> Mapping[str, str]:
        """A role's default settings in a database, from a stale read. Empty until a timestamp is closed."""
        store = self._open_store()
        return defaults_of(store, user, database) if store is not None and store.ready(None) else {}

    async def ready(self, level: str, least: int = 1) -> Instance | None:
        """Return the instance for a "bounded" or "eventual" session at timestamp `least` or later, or None if
        unavailable.
        """
        store = self._open_store()
        age_us_max = None if level == "eventual" else self._live.now.replication.max_staleness_ms * 1000
        if store is None or not await store.wait_ready(age_us_max, least) or self._store is not store:
            return None
        if self.instance is None and self._has_catalog(store):
            self.instance = self._made(store, standby=False)
        return self.instance

    # ---- without a majority ----------------------------------------------------------------------

    def stand_by(self) -> None:
        """Start giving stale reads to all new clients, if this node has data to read."""
        store = self._open_store()
        try:
            if self.standby is None and store is not None and self._has_catalog(store):
                log.info("no majority is reachable: this node serves only stale reads")
                self.standby = self._made(store, standby=True)
        except DatabaseError as error:  # a replica may be corrupt or being replaced; the caller retries
            log.debug("this node cannot answer stale reads now: %s", error)

    @property
    def cut_off(self) -> bool:
        """Whether no controller is reachable. Once one is, new clients should wait for this node to rejoin."""
        return self._controller() is None

    async def end_standby(self) -> None:
        """End the standby sessions, because their clients can get current reads again."""
        instance, self.standby = self.standby, None
        await self._end(instance, "this node reaches a majority of the cluster again")

    # ---- shared by both kinds of session ---------------------------------------------------------

    def _open_store(self) -> StaleStore | None:
        if self._store is None and self._holds_all_shards():
            self._store = StaleStore(self._services, self.closed)
            self._store.wanted = self._wanted.set
        return self._store

    def _has_catalog(self, store: StaleStore) -> bool:
        """Whether there is anything to read. A new cluster closes timestamps before it has its first database."""
        if not store.ready(None):
            return False
        if self._catalog is None:
            self._catalog = StaleCatalog(store, virtual_tables())
        return bool(self._catalog.databases())

    def _made(self, store: StaleStore, *, standby: bool) -> Instance:
        assert self._catalog is not None, "`_has_catalog` has made it"
        assert self._checked_clock is not None, "no timestamp is closed before"
        instance = Instance(
            live=self._live,
            store=store,
            catalog=self._catalog,
            clock=self._checked_clock,
            blocking=self._services.blocking,
            telemetry=self._telemetry,
            random=self._random,
            plans=PlanCache(plans_max(self._live.now), plan_copies_max(self._live.now)),
            features=FEATURES,
            set_log_level=self._set_log_level,
            started_us=self._checked_clock.corrected(*self._started),
            stale_store=store,
            standby=standby,
            budget=self._budget,
            process_ids=ProcessIds(self._host.node, 0),
        )
        guard_reads(instance, self._cluster_id)
        return instance
