"""Collects a node's metrics about its Raft groups, its peers, its storage and its view of the cluster.

Metrics are read on the event loop. Other threads go through `thread_safe_reader`.

Invariant: metrics whose names end in `_total` never decrease while the node runs.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from concurrent.futures import TimeoutError as TookTooLong

from shardforge.cluster.links import Link
from shardforge.cluster.sickness import Cause
from shardforge.ids import NodeId, ShardId
from shardforge.node.admin import Operations
from shardforge.node.agent import NodeAgent
from shardforge.raft.state import Role
from shardforge.server.peer.endpoint import Endpoint
from shardforge.shard.host.host import Host
from shardforge.shard.oracle.clocks import is_far
from shardforge.shard.replica.replica import Replica
from shardforge.storage.space import Pressure
from shardforge.telemetry.counters import Labelled

MetricValues = Mapping[str, int | float | Labelled | Mapping[ShardId, int]]

PATIENCE_SECONDS = 2.0

log = logging.getLogger("shardforge.node")


def thread_safe_reader(loop: asyncio.AbstractEventLoop, read: Callable[[], MetricValues]) -> Callable[[], MetricValues]:
    """Wrap `read` so that other threads can call it. The result is empty if the event loop does not respond in time."""

    async def read_there() -> MetricValues:
        return read()

    def ask() -> MetricValues:
        future = asyncio.run_coroutine_threadsafe(read_there(), loop)
        try:
            return future.result(PATIENCE_SECONDS)
        except TookTooLong:
            future.cancel()
            log.warning("collecting the metrics timed out after %.0f s", PATIENCE_SECONDS)
            return {}

    return ask


class Elections:
    """Counts the elections and leader changes of a node's replicas, from the host's notifications."""

    def __init__(self, host: Host) -> None:
        self.started = 0
        """How often a local Raft follower started an election campaign."""
        self.won = 0
        self.leader_changes = 0
        """How often a local replica learned of a different leader."""
        self._roles: dict[ShardId, Role] = {}
        self._leaders: dict[ShardId, NodeId] = {}
        host.listen(self.look)

    def look(self, replica: Replica) -> None:
        """Handle a change in a replica's role, leader, membership or serving state."""
        shard, role, lead = replica.id, replica.group.role, replica.group.lead
        before = self._roles.get(shard, Role.FOLLOWER)
        self._roles[shard] = role
        self.started += before is Role.FOLLOWER and role is not Role.FOLLOWER
        self.won += before is not Role.LEADER and role is Role.LEADER
        if lead is not None:
            self.leader_changes += self._leaders.get(shard, lead) != lead
            self._leaders[shard] = lead


class NodeMetrics:
    """Collects one node's metrics."""

    def __init__(self, host: Host, peering: NodeAgent, network: Endpoint, operations: Operations) -> None:
        self._host = host
        self._peering = peering
        self._network = network
        self._operations = operations
        self._elections = Elections(host)

    def read(self) -> MetricValues:
        """All metrics, by name."""
        return {
            **self._groups(),
            **self._engines(),
            **self._logs(),
            **self._peers(),
            **self._vitals(),
            **self._jobs(),
            **self._cluster(),
            **self._operations.standby.metrics(),
        }

    def _groups(self) -> MetricValues:
        host, elections, snapshots = self._host, self._elections, self._host.snapshots
        replicas = host.replicas
        lags: dict[tuple[str, ...], float] = {
            (str(replica.id), str(node)): max(0, replica.group.last_index - match)
            for replica in replicas
            if replica.group.is_leader
            for node, match in replica.group.followers().items()
            if node != host.node
        }
        return {
            "elections_started_total": elections.started,
            "elections_won_total": elections.won,
            "leader_changes_total": elections.leader_changes,
            "snapshots_sent_total": snapshots.sent,
            "snapshot_bytes_sent_total": snapshots.sent_bytes,
            "snapshots_receiving": snapshots.receiving,
            "snapshots_received_total": snapshots.received,
            "snapshot_bytes_received_total": snapshots.received_bytes,
            "replication_lag_entries": Labelled(("shard", "node"), lags),
            "disk_free_bytes": host.space.free,
            "disk_full": int(host.space.pressure is Pressure.FULL),
            "scrubbed_bytes_total": host.scrub.bytes,
            "damaged_replicas": len(host.damaged()),
            "stopped_replicas": sum(replica.failure is not None for replica in replicas) + len(host.lost),
            "shard_leader": {replica.id: replica.group.lead or 0 for replica in replicas},
            "shard_applied_index": {replica.id: replica.machine.applied for replica in replicas},
            "shard_bytes": {replica.id: replica.machine.size_bytes for replica in replicas},
        }

    def _engines(self) -> MetricValues:
        found: dict[str, dict[ShardId, int]] = {}
        for replica in self._host.replicas:
            for name, value in replica.machine.statistics().items():
                found.setdefault(f"engine_{name}", {})[replica.id] = value
        return found

    def _logs(self) -> MetricValues:
        counters = self._host.counters
        return {
            "log_appends_total": counters.appends,
            "log_entries_total": counters.entries,
            "log_bytes_total": counters.bytes,
            "log_fsyncs_total": counters.syncs,
            "log_fsync_seconds_total": counters.sync_ns / 1e9,
        }

    def _peers(self) -> MetricValues:
        traffic = self._network.traffic()
        here, watch = self._host.node, self._peering.link_watch
        faults = watch.links.faults()
        cuts: dict[tuple[str, ...], float] = {
            (str(here), str(node)): Link(here, node) in faults for node, _ in self._peering.book.nodes if node != here
        }
        return {
            "link_cut": Labelled(("source", "target"), cuts),
            "excluded": int(watch.excluded),
            "peer_frames_sent_total": traffic.frames_sent,
            "peer_frames_received_total": self._network.frames_received,
            "peer_frames_dropped_total": traffic.frames_dropped,
            "peer_reconnects_total": traffic.reconnects,
        }

    def _vitals(self) -> MetricValues:
        health = self._peering.link_watch.health
        symptom, vitals = health.sick.get(self._host.node), health.vitals
        return {
            "sick": Labelled(("cause",), {(one.value,): symptom is not None and symptom.cause is one for one in Cause}),
            "longest_sync_seconds": vitals.sync / 1000,
            "loop_pause_seconds": vitals.pause / 1000,
            "core_wait_ratio": vitals.core_wait / 1000,
            "round_trip_seconds": vitals.round_trip / 1000,
        }

    def _jobs(self) -> MetricValues:
        jobs = self._host.jobs.statuses()  # Prometheus reserves the label `job`
        return {
            "job_failing": Labelled(("name",), {(job.name,): job.failing for job in jobs}),
            "job_failures_total": Labelled(("name",), {(job.name,): job.failures for job in jobs}),
        }

    def _cluster(self) -> MetricValues:
        """The counts of `cluster status`. The controller counts all shards, and other nodes only their own."""
        known, offset_us = self._operations.known(), self._peering.timekeeper.offset_us
        return {
            "clock_offset_seconds": offset_us / 1e6,
            "clock_wrong": int(is_far(offset_us)),
            "silent_nodes": known.silent,
            "read_only": int(self._peering.controller_node() is None),
            "under_replicated_shards": known.under_replicated,
            "unavailable_shards": known.unavailable,
        }
