"""Replaces corrupt replicas by removing them from their groups and copying the shard again.

    the node reports a corrupt replica  ->  another replica becomes leader  ->  the group removes it
    ->  the node sets its files aside  ->  the planner sees a missing replica, and adds one as usual

A replica that has lost acknowledged data must not vote as if it still had it, so its replacement always joins as a new
member. Until it is removed it keeps running if it can, because the corrupt file may be rarely read. A voter is not
removed while that would shrink the quorum. For example, of two corrupt voters, one is rebuilt before the other is
removed.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping
from typing import Protocol

from shardforge.cluster.goal import nodes_of, promote_learner, without
from shardforge.cluster.leaders import Transfer
from shardforge.cluster.placement import View
from shardforge.errors import DatabaseError
from shardforge.ids import NodeId, ShardId
from shardforge.node.controller.overview import ShardOverview
from shardforge.node.shard_leaders import ShardLeaders

type Damaged = Mapping[NodeId, Mapping[ShardId, str]]
"""Each node's report of its damaged replicas."""

log = logging.getLogger("shardforge.cluster")


class ReplacementHost(Protocol):
    """The part of the controller that the replacement of replicas needs."""

    def event(self, text: str) -> object:
        """Record a cluster event."""
        ...

    def hand_over(self, transfer: Transfer) -> None:
        """Transfer a shard's leadership."""
        ...


class ReplicaReplacer:
    """Replaces damaged replicas for one controller."""

    def __init__(self, supervisor: ReplacementHost, leaders: ShardLeaders) -> None:
        self._supervisor = supervisor
        self._leaders = leaders

    async def tick(
        self,
        view: View,
        sights: Mapping[ShardId, ShardOverview],
        damaged: Damaged,
        working: Mapping[ShardId, Collection[NodeId]],
    ) -> set[ShardId]:
        """Take the next step for each corrupt replica. `working` lists each shard's functioning replicas.

        Returns the shards that the planner must leave alone in this round: those with a corrupt replica, except any to
        which the planner must add a voter before the corrupt one can be removed.
        """
        by_shard: dict[ShardId, dict[NodeId, str]] = {}
        for node, shards in damaged.items():
            for shard, reason in shards.items():
                by_shard.setdefault(shard, {})[node] = reason
        repairing = set(by_shard)
        for shard, nodes in by_shard.items():
            overview = sights.get(shard)
            if overview is None or overview.leader is None or overview.changing:
                continue
            reasons = {node: reason for node, reason in sorted(nodes.items()) if node in nodes_of(overview.members)}
            voters = overview.members.voters
            if overview.leader not in reasons and not view.can_spare_a_voter(overview.state):
                reasons = {node: reason for node, reason in reasons.items() if node not in voters}
                if nodes.keys() <= set(voters):
                    repairing.remove(shard)
            if reasons:
                await self._step(overview, overview.leader, reasons, set(working.get(shard, ())))
        return repairing

    async def _step(
        self, shard: ShardOverview, leader: NodeId, reasons: Mapping[NodeId, str], working: set[NodeId]
    ) -> None:
        """Make an intact replica the leader, then remove a corrupt one. If none is intact, none is removed."""
        shard_id, intact = shard.descriptor.id, working - reasons.keys()
        candidates = [voter for voter in intact if voter in shard.members.voters]
        if leader not in reasons:
            node = next(iter(reasons))
            change = without(shard.members, node, working)
            event = f"shard {shard_id}: the replica on node {node} is damaged and will be made anew: {reasons[node]}"
        elif candidates:
            successor = max(candidates, key=lambda voter: (shard.match.get(voter, 0), -voter))
            self._supervisor.event(f"shard {shard_id}: node {leader} has damaged files: {reasons[leader]}")
            self._supervisor.hand_over(Transfer(shard_id, leader, successor))
            return
        else:
            change = promote_learner(shard.members, intact, shard.match, shard.last)
            event = f"shard {shard_id}: node {leader} has damaged files, so a learner is promoted: {reasons[leader]}"
        try:
            if change is not None and await self._leaders.change(leader, shard_id, shard.members, change):
                self._supervisor.event(event)
        except DatabaseError as error:
            log.debug("shard %d keeps its damaged replica for now: %s", shard_id, error)
