"""Combines the reports of each shard's replicas into the controller's view of that shard."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from shardforge.cluster.goal import nodes_of
from shardforge.cluster.health import Problems
from shardforge.cluster.placement import ShardState
from shardforge.cluster.usage import ShardUse, Usage
from shardforge.ids import NodeId, ShardId
from shardforge.node.reports import NodeReport, ShardReport
from shardforge.raft.messages import ConfState
from shardforge.shard.state.descriptor import ShardDescriptor


class ShardOverview(NamedTuple):
    """The controller's current view of one shard."""

    descriptor: ShardDescriptor
    state: ShardState
    term: int
    applied: int
    last: int
    match: Mapping[NodeId, int]
    """The index that each other member has acknowledged. Empty while the leader is silent."""
    changing: bool
    """Whether a membership change cannot be proposed now, because one is in progress or there is no leader."""
    tidying: bool = False
    measured: ShardUse | None = None
    """The load as the leader last measured it. `state` has the smoothed load."""

    @property
    def members(self) -> ConfState:
        """The members of its group."""
        return self.state.members

    @property
    def leader(self) -> NodeId | None:
        """The node that reports itself as the leader."""
        return self.state.leader

    @property
    def nodes(self) -> set[NodeId]:
        """All members, each of which should have a replica."""
        return nodes_of(self.members)


def overview(
    shards: Iterable[ShardDescriptor], reports: Mapping[NodeId, NodeReport], usage: Usage, problems: Problems
) -> list[ShardOverview]:
    """Build a view of each reported shard from its newest leader, or else from the replica that has applied most."""
    by_shard: dict[ShardId, list[tuple[NodeId, ShardReport]]] = {}
    for node, report in reports.items():
        for one in report.shards:
            by_shard.setdefault(one.shard, []).append((node, one))
    found = []
    for shard in shards:
        if replica_reports := by_shard.get(shard.id):
            node, best = max(replica_reports, key=lambda one: (one[1].lead == one[0], one[1].term, one[1].applied))
            leader = node if best.lead == node else None
            rate, own_share, _ = usage.shards.get(shard.id, ShardUse())
            user, unwell = usage.user(shard.id), frozenset(problems.get(shard.id, ()))
            state = ShardState(shard.id, best.members, leader, best.bytes, rate, own_share, user, best.occupied, unwell)
            state = state._replace(copied_bytes=sum(one.copied_bytes for _, one in replica_reports))
            log = best.term, best.applied, best.last, best.match
            found.append(ShardOverview(shard, state, *log, best.changing or not leader, best.tidying, best.use))
    return found


def essence(report: NodeReport) -> object:
    """Return the fields of a report that stay constant in an idle cluster, for detecting that nothing has changed.

    The meta shard's load and log position are omitted, because they change even then.
    """
    meta = [(one.lead, one.members, one.failure) for one in report.meta_shard]
    shards = report.edition or report.data_shards
    return meta, shards, report.damaged, report.repaired, report.pressure, report.shard_room
