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

from shardforge.cluster.goal import nodes_of, vote_for, without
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
        found: dict[ShardId, dict[NodeId, str]] = {}
        for node, shards in damaged.items():
            for shard, reason in shards.items():
                found.setdefault(shard, {})[node] = reason
        mended = set(found)
        for shard, nodes in found.items():
            sight = sights.get(shard)
            if sight is None or sight.leader is None or sight.changing:
                continue
            reasons = {node: reason for node, reason in sorted(nodes.items()) if node in nodes_of(sight.members)}
            voters = sight.members.voters
            if sight.leader not in reasons and not view.can_spare_a_voter(sight.state):
                reasons = {node: reason for node, reason in reasons.items() if node not in voters}
                if nodes.keys() <= set(voters):
                    mended.remove(shard)
            if reasons:
                await self._step(sight, sight.leader, reasons, set(working.get(shard, ())))
        return mended

    async def _step(
        self, shard: ShardOverview, leader: NodeId, reasons: Mapping[NodeId, str], working: set[NodeId]
    ) -> None:
        """Make an intact replica the leader, then remove a corrupt one. If none is intact, none is removed."""
        number, whole = shard.descriptor.id, working - reasons.keys()
        heirs = [voter for voter in whole if voter in shard.members.voters]
        if leader not in reasons:
            node = next(iter(reasons))
            change = without(shard.members, node, working)
            event = f"shard {number}: the replica on node {node} is damaged and will be made anew: {reasons[node]}"
        elif heirs:
            heir = max(heirs, key=lambda voter: (shard.match.get(voter, 0), -voter))
            self._supervisor.event(f"shard {number}: node {leader} has damaged files: {reasons[leader]}")
            self._supervisor.hand_over(Transfer(number, leader, heir))
            return
        else:
            change = vote_for(shard.members, whole, shard.match, shard.last)
            event = f"shard {number}: node {leader} has damaged files, so a learner is promoted: {reasons[leader]}"
        try:
            if change is not None and await self._leaders.change(leader, number, shard.members, change):
                self._supervisor.event(event)
        except DatabaseError as error:
            log.debug("shard %d keeps its damaged replica for now: %s", number, error)
