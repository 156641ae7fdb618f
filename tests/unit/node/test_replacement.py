"""What is done about damaged replicas, step by step: nobody's last whole copy is given up."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from shardforge.cluster.leaders import Transfer
from shardforge.cluster.liveness import LivenessSnapshot
from shardforge.cluster.members import Member
from shardforge.cluster.placement import ShardState, View
from shardforge.ids import NodeId, ShardId
from shardforge.node.controller.overview import ShardOverview
from shardforge.node.controller.replacement import ReplicaReplacer
from shardforge.raft.confchange import ConfChange
from shardforge.raft.messages import ConfState
from shardforge.shard.state.descriptor import ShardDescriptor, Span

SHARD = ShardId(1)
DESCRIPTOR = ShardDescriptor(SHARD, Span(b"a", b"b"))


class Steps:
    """Who governs, and whoever leads: both note what they are asked for."""

    def __init__(self) -> None:
        self.taken: list[str] = []

    def event(self, text: str) -> None: ...

    def hand_over(self, transfer: Transfer) -> None:
        self.taken.append(f"{transfer.target} leads")

    async def change(self, _leader: NodeId, _shard: ShardId, _members: ConfState, change: ConfChange) -> bool:
        self.taken += [f"{one.node} {one.kind.name}" for one in change.changes]
        return True


@pytest.mark.parametrize(
    ("voters", "learners", "damaged", "working", "step"),
    [
        ((1, 2, 3), (), {2}, {1, 2, 3}, ["2 REMOVE"]),
        ((1, 2, 3), (), {2}, {1, 3}, ["2 REMOVE"]),
        ((1, 2, 3), (), {2}, {1}, []),  # a majority is needed without it
        ((1, 2, 3), (), {1}, {1, 2, 3}, ["3 leads"]),  # it has most of the log
        ((1, 2, 3), (), {2, 3}, {1, 2, 3}, ["2 REMOVE"]),  # one after the other
        ((1, 2, 3), (), {1, 2, 3}, {1, 2, 3}, []),  # a copy would lack what the leader cannot read
        ((1,), (2,), {1}, {1, 2}, ["2 ADD_VOTER"]),  # it can lead then
        ((1, 2), (), {1}, {1, 2}, ["2 leads"]),
        ((1, 2), (), {2}, {1, 2}, ["2 REMOVE"]),
        ((1,), (2,), {2}, {1, 2}, ["2 REMOVE"]),
        ((1,), (), {1}, {1}, []),
    ],
)
def test_the_next_step(
    voters: tuple[int, ...], learners: tuple[int, ...], damaged: set[int], working: set[int], step: list[str]
) -> None:
    assert tick(len(voters + learners), ConfState(voters=voters, learners=learners), damaged, working) == (step, True)


@pytest.mark.parametrize("voters", [(1, 2), (1, 2, 3, 4)])
def test_a_second_damaged_voter_stays_until_the_first_is_rebuilt(voters: tuple[int, ...]) -> None:
    rebuilt = len(voters) + 1
    members, everyone = ConfState(voters=voters, learners=(rebuilt,)), {*voters, rebuilt}
    assert tick(rebuilt, members, {2}, everyone) == ([], False), "the plan goes on with the first"
    assert tick(rebuilt, members, {2, rebuilt}, everyone) == ([f"{rebuilt} REMOVE"], True)
    assert tick(rebuilt, ConfState(voters=(*voters, rebuilt)), {2}, everyone) == (["2 REMOVE"], True)


def tick(nodes: int, members: ConfState, damaged: set[int], working: set[int]) -> tuple[list[str], bool]:
    """The steps of one round, and whether the plan has to leave the shard alone."""
    ids = frozenset(NodeId(node + 1) for node in range(nodes))
    view = View([Member(node, "") for node in ids], LivenessSnapshot(ids), 5)
    match = {NodeId(2): 98, NodeId(3): 100}
    sight = ShardOverview(DESCRIPTOR, ShardState(SHARD, members, NodeId(1)), 1, 100, 100, match, False)
    steps: Any = Steps()
    said = {NodeId(node): {SHARD: "000009.sst"} for node in damaged}
    mending = ReplicaReplacer(steps, steps)
    mended = asyncio.run(mending.tick(view, {SHARD: sight}, said, {SHARD: {NodeId(n) for n in working}}))
    return steps.taken, mended == {SHARD}
