"""Machines with several processes in placement and membership: each counts once."""

from __future__ import annotations

from collections.abc import Collection

import pytest
from msgspec.structs import replace

from shardforge import __version__
from shardforge.cluster.liveness import LivenessSnapshot
from shardforge.cluster.members import DRAINING, Member, admit, drained, with_machine_observer_flag
from shardforge.cluster.placement import Move, ShardState, View, shard_goal
from shardforge.errors import ConsensusError
from shardforge.ids import NodeId, ShardId
from shardforge.raft.messages import ConfState


def machines(count: int) -> list[Member]:
    """Machine 1 has the nodes 11, 12 and 13, and so on."""
    return [
        Member(NodeId(10 * machine + process), "", machine=NodeId(10 * machine + 1) if process > 1 else None)
        for machine in range(1, count + 1)
        for process in (1, 2, 3)
    ]


def view(count: int, down: Collection[int] = (), leaving: Collection[int] = ()) -> View:
    members = [replace(one, state=DRAINING) if one.id in leaving else one for one in machines(count)]
    lost = frozenset(map(NodeId, down))
    return View(members, LivenessSnapshot(frozenset(one.id for one in members) - lost, lost, lost), 3)


def shard(*voters: int, learners: tuple[int, ...] = (), number: int = 1) -> ShardState:
    return ShardState(ShardId(number), ConfState(voters=voters, learners=learners), NodeId(voters[0]))


def goal(seen: View, state: ShardState, *move: int) -> tuple[list[int], list[int]]:
    fuller = {NodeId(10 * machine + 1): 1 for machine in range(1, 6)}
    found = shard_goal(seen, state, fuller, Move(state.id, *map(NodeId, move)) if move else None)
    return sorted(found.voters), sorted(found.learners)


@pytest.mark.parametrize(
    ("count", "voters", "learners"), [(1, [11], []), (2, [11], [22]), (3, [11, 22, 32], []), (4, [11, 22, 32], [])]
)
def test_a_machine_gets_one_replica(count: int, voters: list[int], learners: list[int]) -> None:
    assert goal(view(count), shard(11)) == (voters, learners)
    assert view(count).is_fully_placed(shard(*voters, learners=tuple(learners)))


def test_the_meta_shard_stays_with_first_processes_and_has_five_voters_on_five_machines() -> None:
    meta = shard(11, 21, 31, number=0)
    assert goal(view(4), shard(11, number=0)) == ([11, 21, 31], [])
    assert goal(view(5), meta) == ([11, 21, 31, 41, 51], [])
    assert goal(view(3, down=[31]), meta) == ([11, 21, 31], [])
    assert not view(3).allows(meta, NodeId(31), NodeId(32))


def test_a_replica_moves_within_its_machine_or_to_one_that_has_none() -> None:
    three = shard(11, 21, 31)
    assert [one.id for one in machines(4) if view(4).allows(three, NodeId(31), one.id)] == [32, 33, 41, 42, 43]
    assert goal(view(3), three, 31, 32) == ([11, 21, 32], [])
    assert goal(view(3), three, 31, 22) == ([11, 21, 31], [])
    for voters in ((11,), (11, 12), (12, 11)):  # both vote for a moment, until the target leads
        assert goal(view(1), shard(*voters), 11, 12) == ([12], [])
        assert goal(view(2), shard(*voters, learners=(21,)), 11, 12) == ([12], [21])


def test_a_process_that_is_down_is_replaced_only_from_other_replicas() -> None:
    assert goal(view(3, down=[32]), shard(11, 21, 32)) == ([11, 21, 33], [])
    assert goal(view(3, down=[31, 32, 33]), shard(11, 21, 32)) == ([11, 21, 32], [])
    assert goal(view(1, down=[12]), shard(12)) == ([], [])
    assert goal(view(1, down=[12], leaving=[12]), shard(12)) == ([], [])
    assert goal(view(1, leaving=[12]), shard(12)) == ([13], [])


def test_the_last_machine_cannot_leave_but_its_further_processes_can() -> None:
    alive = [one.id for one in machines(1)]
    assert drained(machines(1), NodeId(12), 3, alive).state == DRAINING
    with pytest.raises(ConsensusError, match="the last one"):
        drained(machines(1), NodeId(11), 3, alive)


def test_a_further_process_observes_and_leaves_as_its_machine_does() -> None:
    first = replace(machines(1)[0], observer=True, state=DRAINING)
    new = admit([first], "token", "a:2", __version__, 0, 0, machine=first.id, process=2)
    assert (new.observer, new.state) == (True, DRAINING)


def test_observers_of_an_earlier_version_vote_and_lose_their_copies() -> None:
    first, second, _ = machines(1)
    assert with_machine_observer_flag(replace(second, observer=True), [first]) == second
    for number in (0, 1):
        copied = shard(11, learners=(12, 13), number=number)
        assert not view(1).is_fully_placed(copied)
        assert goal(view(1), copied) == ([11], [])
