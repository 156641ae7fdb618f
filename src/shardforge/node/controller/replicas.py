"""Creates and removes replicas, and changes the membership of their groups, one step at a time.

The controller's loop calls this in every round, with each shard's *goal*: the nodes on which its replicas should be
(`cluster.goal`). A step that fails is only logged, because the next round will retry it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping

from msgspec.structs import replace

from shardforge.cluster.goal import Goal, Step, next_step, nodes_of
from shardforge.cluster.placement import View
from shardforge.errors import DatabaseError
from shardforge.ids import NodeId, ShardId
from shardforge.node.agent import CREATE, DROP
from shardforge.node.controller.overview import ShardOverview
from shardforge.node.reports import Drop
from shardforge.node.shard_leaders import ShardLeaders
from shardforge.raft.confchange import ChangeKind, ConfChange
from shardforge.rpc.calls import Calls
from shardforge.shard.state.descriptor import ShardDescriptor

REPEAT_SECONDS = 0.9
"""The minimum interval before a step is retried, because the report that calls for it may predate the step."""
DISK_FAILURES = ("53100", "58030")

log = logging.getLogger("shardforge.cluster")


def described(change: ConfChange) -> str:
    """Describe a membership change for the event log."""
    words = {
        ChangeKind.ADD_VOTER: "becomes a voter",
        ChangeKind.ADD_LEARNER: "becomes a learner",
        ChangeKind.REMOVE: "is removed",
    }
    return ", ".join(f"node {c.node} {words.get(c.kind, c.kind.name)}" for c in change.changes)


class ReplicaKeeper:
    """Reconciles the nodes' replicas with the plan."""

    def __init__(self, calls: Calls, leaders: ShardLeaders, event: Callable[[str], object]) -> None:
        self._calls = calls
        self._leaders = leaders
        self._event = event
        self._taken: dict[ShardId, tuple[Step, float]] = {}
        self._blocked: set[tuple[ShardId, NodeId]] = set()
        """The surplus replicas that are retained because of a corrupt leader, and for which an event was recorded."""

    async def step(self, goals: Iterable[tuple[ShardOverview, Goal]], view: View, now: float) -> bool:
        """Take each shard's next step toward its goal, concurrently. Returns whether any step was taken."""
        self._taken = {shard: recent for shard, recent in self._taken.items() if now - recent[1] < REPEAT_SECONDS}
        steps = []
        for shard, goal in goals:
            step = next_step(shard.members, goal, shard.match, shard.last, view.willing(shard.nodes))
            recent = self._taken.get(shard.descriptor.id)
            if step and shard.leader and not shard.changing and (recent is None or recent[0] != step):
                self._taken[shard.descriptor.id] = step, now
                steps.append(self._take(shard, shard.leader, step))
        return any(await asyncio.gather(*steps))

    async def _take(self, overview: ShardOverview, leader: NodeId, step: Step) -> bool:
        shard = overview.descriptor
        try:
            for node in step.create:
                await self._create(shard, node)
            if await self._leaders.change(leader, shard.id, overview.members, step.change):
                self._event(f"shard {shard.id}: {described(step.change)}")
                return True
        except DatabaseError as error:
            log.debug("shard %d is not changed now: %s", shard.id, error)
        return False

    async def _create(self, descriptor: ShardDescriptor, node: NodeId) -> None:
        await self._calls.to(node, CREATE, [replace(descriptor, voters=())])

    async def create_missing(self, overviews: Iterable[ShardOverview], holdings: Mapping[NodeId, set[ShardId]]) -> None:
        """Create an empty replica on each member of a shard that has none. `holdings` lists the shards on each node.

        A member misses a split's child shard if it caught up on the parent from a snapshot taken after the split.
        """
        for overview in overviews:
            for node in sorted(overview.nodes):
                if node in holdings and overview.descriptor.id not in holdings[node]:
                    try:
                        await self._create(overview.descriptor, node)
                    except DatabaseError as error:
                        log.debug("node %d has no shard %d yet: %s", node, overview.descriptor.id, error)

    async def remove_surplus(
        self,
        node: NodeId,
        held: set[ShardId],
        sights: Mapping[ShardId, ShardOverview],
        heirs: Mapping[ShardId, ShardId],
    ) -> set[ShardId]:
        """Have a node delete the replicas that were removed from their groups, and those of merged shards.

        Returns the shards that the node now counts as not holding. These include replicas that a disk error kept it
        from deleting, so that a node with a broken disk can still leave the cluster.
        """
        drops = [drop for shard in sorted(held) if shard in sights and (drop := await self._spare(sights[shard], node))]
        drops += [Drop(shard, 0, heirs[shard]) for shard in sorted(held) if shard in heirs]
        try:
            if drops:
                await self._calls.to(node, DROP, drops)
        except DatabaseError as error:
            log.debug("node %d keeps replicas for now: %s", node, error)
            if error.sqlstate not in DISK_FAILURES:
                return set()
        return {drop.shard for drop in drops}

    async def _spare(self, shard: ShardOverview, node: NodeId) -> Drop | None:
        """Return the request to delete a replica, if its group's leader confirms that the node is not a member."""
        members = shard.members
        if shard.leader is None or members.voters_outgoing or node in nodes_of(members):
            return None
        try:
            index = await self._leaders.spare(shard.leader, shard.descriptor.id, node)
        except DatabaseError as error:
            log.debug("node %d keeps its replica of shard %d: %s", node, shard.descriptor.id, error)
            if error.sqlstate == "XX001" and (shard.descriptor.id, node) not in self._blocked:
                self._blocked.add((shard.descriptor.id, node))
                self._event(f"node {node} keeps shard {shard.descriptor.id}, and cannot leave: {error.message}")
            return None
        self._blocked.discard((shard.descriptor.id, node))
        return Drop(shard.descriptor.id, index)
