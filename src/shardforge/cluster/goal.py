"""Computes the next membership change that moves a shard's replicas toward their goal.

`placement.py` computes the goal. It is reached in steps: a new replica first joins as a learner, and is promoted to
voter once it has caught up.

Invariant: a majority of the voters is alive before, during and after each step. A step that would violate this waits
until the silent nodes respond again or are declared down. A shard takes one step at a time.

PURE. Source: Ongaro's thesis, chapter 4.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from shardforge.ids import NodeId
from shardforge.raft.confchange import Change, ChangeKind, ConfChange, apply, restore
from shardforge.raft.messages import ConfState

CAUGHT_UP_ENTRIES = 500
"""The maximum lag, in entries, at which a learner can be promoted."""


class Goal(NamedTuple):
    """The nodes on which a shard's replicas should be."""

    voters: frozenset[NodeId]
    learners: frozenset[NodeId]

    @property
    def nodes(self) -> frozenset[NodeId]:
        """All nodes that have a replica."""
        return self.voters | self.learners


def voters_of(members: ConfState) -> set[NodeId]:
    """The incoming and the outgoing voters."""
    return {NodeId(node) for node in (*members.voters, *members.voters_outgoing)}


def nodes_of(members: ConfState) -> set[NodeId]:
    """All nodes that have a replica."""
    return voters_of(members) | {NodeId(node) for node in (*members.learners, *members.learners_next)}


class Step(NamedTuple):
    """The next step for one shard: create empty replicas on the `create` nodes, then apply `change`."""

    create: tuple[NodeId, ...]
    change: ConfChange


def next_step(
    members: ConfState,
    goal: Goal,
    match: Mapping[NodeId, int],
    last: int,
    alive: Collection[NodeId],
) -> Step | None:
    """Return the shard's next step toward the goal, or None if the goal is reached or the shard must wait.

    `match` has each replica's Raft match index, and `last` is the leader's last log index. `alive` lists the nodes that
    currently respond.
    """
    if members.voters_outgoing or not goal.voters:
        return None
    present = nodes_of(members)
    missing = sorted(goal.nodes - present, key=lambda node: (node not in goal.voters, node))
    for node in missing:
        if node in alive:
            return Step((node,), ConfChange((Change(ChangeKind.ADD_LEARNER, node),)))
    change = _change_of_voters(members, goal)
    if not change.changes:
        surplus = sorted(present - goal.nodes)
        removals = tuple(Change(ChangeKind.REMOVE, node) for node in surplus[:1])
        return Step((), ConfChange(removals)) if removals else None
    promoted = [NodeId(c.node) for c in change.changes if c.kind is ChangeKind.ADD_VOTER]
    if not all(node in alive and _caught_up(match.get(node, 0), last) for node in promoted):
        return None
    return Step((), change) if _keeps_quorum(members, change, alive) else None


def without(members: ConfState, node: NodeId, working: Collection[NodeId]) -> ConfChange | None:
    """Return the change that removes a replica so that it can be rebuilt, or None if too few of the others work."""
    change = ConfChange((Change(ChangeKind.REMOVE, node),))
    voters = voters_of(members) - {node}
    return change if voters and not members.voters_outgoing and _keeps_quorum(members, change, working) else None


def may_remove(
    members: ConfState, change: ConfChange, match: Mapping[NodeId, int], first: int, *, is_damaged: bool
) -> bool:
    """Whether it is safe for a leader, whose log starts at index `first`, to remove the replicas in a change.

    They may be the last intact copies. The leader must therefore have no known corruption, and a majority of the
    remaining voters must be able to catch up from its log. A snapshot would read all of the leader's data, and might be
    the first read to find corruption there.
    """
    if all(one.kind is not ChangeKind.REMOVE for one in change.changes):
        return True
    voters = apply(restore(members), change).incoming
    reached = [node for node in map(NodeId, voters) if match.get(node, 0) >= first - 1]
    return not is_damaged and 2 * len(reached) > len(voters)


def promote_learner(
    members: ConfState, intact: Collection[NodeId], match: Mapping[NodeId, int], last: int
) -> ConfChange | None:
    """Return a change that promotes a learner to take over from a corrupt leader, or None if no learner is ready."""
    for node in sorted(NodeId(node) for node in members.learners):
        if node in intact and _caught_up(match.get(node, 0), last) and not members.voters_outgoing:
            return ConfChange((Change(ChangeKind.ADD_VOTER, node),))
    return None


def _change_of_voters(members: ConfState, goal: Goal) -> ConfChange:
    voters = voters_of(members)
    changes = [Change(ChangeKind.ADD_VOTER, node) for node in sorted(goal.voters - voters)]
    if voters.isdisjoint(goal.voters):
        return ConfChange(tuple(changes))  # remove the old voters only once a new one can take over as leader
    for node in sorted(voters - goal.voters):
        kind = ChangeKind.ADD_LEARNER if node in goal.learners else ChangeKind.REMOVE
        changes.append(Change(kind, node))
    return ConfChange(tuple(changes))


def _caught_up(match: int, last: int) -> bool:
    """Whether a learner is close enough to the end of the log to be promoted.

    A learner that has acknowledged nothing is not, even if the log is short, because it may need a large snapshot.
    """
    return match >= last or (match > 0 and match + CAUGHT_UP_ENTRIES >= last)


def _keeps_quorum(members: ConfState, change: ConfChange, alive: Collection[NodeId]) -> bool:
    """Whether a majority of the voters is alive before, during and after the change."""
    before = restore(members)
    after = apply(before, change)
    return all(2 * sum(node in alive for node in half) > len(half) for half in (before.incoming, after.incoming))
