"""Assembles the transactional key-value store for one incarnation of a process.

An *incarnation* lasts from when the process joins the roster of live processes until it leaves or is declared dead.
This module only connects the components, and determines the order in which they start and stop.
"""

from __future__ import annotations

from shardforge.config import Config
from shardforge.config.memory import apportioned
from shardforge.ids import META_SHARD
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import Signal, Tasks, cancel_all
from shardforge.shard.replica.replica import Replica
from shardforge.shard.services import ShardServices
from shardforge.txn.commit_keys import CommitKeyCollector
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.feeds.history import History
from shardforge.txn.feeds.protected_timestamps import ProtectedTimestamps
from shardforge.txn.membership import Membership, join
from shardforge.txn.numbers.client import NumberClient
from shardforge.txn.numbers.service import NumberService
from shardforge.txn.reclaim import ReclaimedLocks
from shardforge.txn.snapshots import Snapshots
from shardforge.txn.writes import WriteMemory

Metrics = dict[str, int]


class Store:
    """A running store, created by `join_store`."""

    def __init__(self, services: ShardServices, membership: Membership, snapshots: Snapshots, config: Config) -> None:
        self.services = services
        self.host = services.host
        self.client = services.client
        self.router = services.client.router
        self.oracle = services.oracle
        self.membership = membership
        self.snapshots = snapshots
        sql = apportioned(config).sql
        self.coordinator = coordinator = Coordinator(
            services.client,
            services.oracle,
            services.copies,
            membership,
            snapshots,
            services.leaders.waits,
            asynchronous=config.replication.async_replication,
            memory=WriteMemory(
                sql.transaction_memory,
                min(sql.transaction_stream_size, sql.transaction_memory // 4),
                sql.transaction_row_locks,
            ),
        )
        coordinator.frozen = self.host.frozen
        coordinator.watches = services.watches
        self.protected_timestamps = ProtectedTimestamps(coordinator)
        self.history = History(coordinator, self.protected_timestamps)
        self.numbers = NumberClient(coordinator, services.calls, services.clock)
        self.number_service = NumberService(coordinator, services.calls, services.clock)
        self._tasks = Tasks()
        self._changed = Signal()
        services.claimant = ReclaimedLocks(membership.incarnation, coordinator.live, coordinator.lone)
        services.leaders.garbage.oldest_here = snapshots.oldest
        self.host.listen(self._on_change)
        self.start(coordinator.records.job())
        self.start(self.protected_timestamps.job())
        self.start(CommitKeyCollector(coordinator).job())

    @property
    def controls(self) -> int:
        """The Raft term in which this node leads the meta shard, or 0 if it does not."""
        meta = self.host.find_meta()
        return 0 if meta is None else meta.led_term

    def start(self, job: Job) -> None:
        """Run a job until the store ends. A CONTROLLER job runs only while this node leads the meta shard."""
        if job.lifetime is Lifetime.CONTROLLER:
            _ = self._tasks.spawn(self._in_each_term(job))
        else:
            _ = self.host.jobs.start(job, self._tasks)

    def _on_change(self, replica: Replica) -> None:
        if replica.id == META_SHARD:
            self._changed.send()

    async def _in_each_term(self, job: Job) -> None:
        while True:
            term = self.controls
            task = self.host.jobs.start(job, self._tasks) if term else None
            while self.controls == term:
                await self._changed.wait()
            await cancel_all([task])

    async def end(self, *, leave: bool = True) -> None:
        """Stop the store's jobs and end its membership. The caller must have ended the sessions first.

        The shards keep running. For `leave`, see `Membership.end`.
        """
        if self.services.claimant is None:
            return
        self.host.unlisten(self._on_change)
        self.coordinator.tasks.cancel()  # cancel these first, since other work may be waiting for a commit
        await self._tasks.stop()
        await self.coordinator.tasks.stop()
        self.services.claimant = None
        self.coordinator.lone.clear()
        self.services.leaders.garbage.oldest_here = Snapshots().oldest
        await self.membership.end(leave=leave)

    def metrics(self) -> Metrics:
        """Return the metrics of this process and of the shards that it leads."""
        leaders = self.services.leaders
        commits = [commit for leader in leaders.led.values() for commit in leader.pending.commits.values()]
        return {
            "transactions_active": self.coordinator.active,
            "snapshots_active": len(self.snapshots),
            "deadlocks_total": leaders.waits.deadlocks,
            "locks_held": sum(len(leader.locks) for leader in leaders.led.values()),
            "locks_waiting": sum(leader.locks.waiting for leader in leaders.led.values()),
            "locks_lost_total": leaders.counters.locks_lost,
            "streamed_writes_total": leaders.counters.streamed_writes,
            "remote_filter_pages_total": leaders.counters.remote_filter_pages,
            "roll_calls_total": leaders.counters.reclaims,
            "timestamp_requests_total": self.services.authority.requests,
            "replica_reads_total": self.client.replica_reads,
            "replicated_table_reads_total": self.coordinator.replicated.reads,
            "replicated_table_fills_total": self.coordinator.replicated.fills,
            **self.services.copies.metrics(),
            "shards": len(self.router.shards),
            "splits_total": self.host.counters.splits,
            "merges_total": self.host.counters.merges,
            "commit_marks": len(commits),
            "intents": sum(len(commit.keys) for commit in commits if commit.anchor),
            "garbage_versions_waiting": len(leaders.garbage),
            "garbage_retention_seconds": leaders.garbage.kept_us // 1_000_000,
            "garbage_versions_collected_total": leaders.garbage.collected,
            "orphans_resolved_total": leaders.counters.orphans_resolved,
        }


async def join_store(services: ShardServices, config: Config) -> Store:
    """Wait for the shards that only this node can lead to replay their logs, and then join the roster.

    Raises: the same errors as `join`.
    """
    host, snapshots = services.host, Snapshots()
    while host.replaying:
        await host.heard()
    membership = await join(services, snapshots)
    return Store(services, membership, snapshots, config)
