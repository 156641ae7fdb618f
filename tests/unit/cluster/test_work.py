"""Work is spread evenly, leaders go to their users, and a shard is split when that relieves a busy process."""

from __future__ import annotations

from collections import Counter
from itertools import groupby
from random import Random

import pytest
from msgspec.structs import replace

from shardforge.cluster.manual_moves import scattering
from shardforge.cluster.placement import ShardState, View, shard_goal
from shardforge.cluster.plan import MoveTracker
from shardforge.cluster.reserving import reservations_of
from shardforge.cluster.usage import USER_SECONDS, ProcessUse, ShardUse, Usage
from shardforge.cluster.work import overloaded
from shardforge.ids import STAND_IN, NodeId, ShardId
from tests.property.placement_model import Model
from tests.unit.cluster.test_placement import moved, nodes, planned, shard, transfers, view

META = shard(1, 2, 3, number=0, mib=0)


def busy(*shares: float) -> View:
    """A node for each share of time."""
    seen = view(*range(1, len(shares) + 1), localities={})
    seen.use = {NodeId(node): ProcessUse(share, share) for node, share in enumerate(shares, start=1)}
    return seen


def crammed(machines: int, processes: int, shards: int, load: float) -> Model:
    """Tiny shards, all on the first machines and led by the controller, with the default time of rest."""
    model = Model(Random(1), machines * processes, shards + 1, moves_max=4, factor=min(3, machines))
    model.history = MoveTracker()
    for node, member in model.members.items():
        first = NodeId((node - 1) % machines + 1)
        model.members[node] = replace(member, locality="", machine=None if first == node else first)
    model.shards = {n: one._replace(size_bytes=1000, load=load if n else 0) for n, one in model.shards.items()}
    return model


@pytest.mark.parametrize("load", [0, 500])
@pytest.mark.parametrize(("machines", "processes", "shards"), [(8, 1, 16), (16, 1, 32), (1, 4, 16), (3, 2, 12)])
def test_tiny_shards_are_spread_and_then_stay(machines: int, processes: int, shards: int, load: int) -> None:
    model = crammed(machines, processes, shards, load)
    model.run(200)
    data = [one for one in model.shards.values() if one.id]
    due = shards // (machines * processes)
    led, held = Counter(one.leader for one in data), Counter(n for one in data for n in one.members.voters)
    assert all(due <= led[node] <= due + 1 for node in model.able()[1:]), led
    assert led[NodeId(1)] <= due, "the controller has work of its own"
    assert max(held.values()) <= due * model.factor + 1, held
    assert all(model.view().is_fully_placed(one) for one in data), "no machine has two replicas of a shard"
    calm, steps = model.shards, model.score.moves + model.score.transfers
    for _ in range(70):
        model.shards = {n: one._replace(load=calm[n].load) for n, one in model.shards.items()}
        model.tremble(0.03)
        model.round()
    assert model.score.moves + model.score.transfers - steps <= 1


def test_shards_come_to_rest_although_their_load_falls_on_the_node_of_their_readers() -> None:
    model, seen = crammed(5, 1, 24, 0), busy(0.6, 0, 0, 0, 0)
    model.view = lambda: seen
    model.shards = {n: one._replace(size_bytes=50 << 20) if n else one for n, one in model.shards.items()}

    def moves_in(rounds: int) -> int:
        before = model.score.moves
        for _ in range(rounds):
            for one in [one for one in model.shards.values() if one.id]:
                measured = 0 if one.leader == 1 else 10 if 1 in one.members.voters else 45
                model.shards[one.id] = one._replace(load=one.load + 0.3 * (measured - one.load))
            model.round()
        return model.score.moves - before

    assert moves_in(400) > 20
    assert moves_in(300) == 0


@pytest.mark.parametrize("size", [1000, 400 << 20])
@pytest.mark.parametrize(("machines", "processes", "shards"), [(1, 6, 2), (1, 8, 14), (3, 8, 2), (3, 6, 15)])
def test_large_machines_keep_their_first_processes_free_whichever_is_the_controller(
    machines: int, processes: int, shards: int, size: int
) -> None:
    model = crammed(machines, processes, shards, 500)
    model.shards = {n: one._replace(size_bytes=size if n else 1000) for n, one in model.shards.items()}
    model.run(400)
    data = [one for one in model.shards.values() if one.id]
    assert min(node for one in data for node in one.members.voters) > machines
    assert max(Counter(one.leader for one in data).values()) <= -(-shards // (machines * (processes - 1))) + 1
    steps = model.score.moves + model.score.transfers
    for controller in range(machines, 0, -1):
        model.shards[META.id] = model.shards[META.id]._replace(leader=NodeId(controller))
        for _ in range(5):
            model.round()
    assert model.score.moves + model.score.transfers == steps


@pytest.mark.parametrize("size", [1000, 400 << 20])
@pytest.mark.parametrize(("machines", "processes"), [(16, 1), (12, 4), (3, 8)])
def test_stand_ins_carry_the_share_of_the_voters_of_a_large_cluster(machines: int, processes: int, size: int) -> None:
    model = crammed(machines, processes, machines * processes, 500)
    model.shards = {n: one._replace(size_bytes=size if n else 1000) for n, one in model.shards.items()}
    model.run(2000)
    voters = model.shards[META.id].members.voters
    for host in reservations_of(model.members.values(), voters, 3).hosts:
        node = model.join()
        model.members[node] = replace(model.members[node], locality="", machine=host, process=STAND_IN)
    model.run(2000)
    assert model.shards[META.id].members.voters == voters
    holders = {node for one in model.shards.values() if one.id for node in one.members.voters}
    assert (len(holders), holders & {*voters}) == (machines * processes, set())
    assert not model.short()


@pytest.mark.parametrize(("machines", "processes"), [(1, 5), (3, 2), (3, 4)])
def test_smaller_machines_reserve_no_process(machines: int, processes: int) -> None:
    seen = crammed(machines, processes, 2, 0).view()
    assert (seen.reserved, seen.carriers) == (nodes(), seen.ready)


def test_the_only_data_shard_stays_with_a_reserved_controller_until_it_is_split() -> None:
    seen, hot = crammed(3, 8, 1, 0).view(), shard(1, 2, 3, load=9000)
    assert planned(seen, [META, hot], MoveTracker()) == ({}, [], [])
    seen.use = {NodeId(1): ProcessUse(0.9, 0.9)}
    assert split(seen, hot) == [1]
    halves = [hot, hot._replace(id=ShardId(2))]
    assert planned(seen, [META, *halves], MoveTracker()).moves == [(1, 2, 5), (2, 2, 8)], (
        "the leader's replica goes last"
    )


def test_a_reserved_process_gets_data_only_if_no_other_can() -> None:
    seen, other = crammed(3, 8, 1, 0).view(), shard(4, 5, 6, number=2)
    assert transfers(seen, META, shard(1, 2, 6), other) == [(1, 1, 6)]
    assert transfers(seen, META, shard(1, 2, 3), other) == []
    assert transfers(seen, META, shard(7, 2, 3, load=500)._replace(user=NodeId(2)), other) == []
    fuller = dict.fromkeys(seen.carriers, 1)
    assert shard_goal(seen, shard(4, 5), fuller).voters == nodes(4, 5, 6)


def test_scattering_clears_the_reserved_processes() -> None:
    model = crammed(3, 6, 5, 0)
    moves = scattering(model.view(), list(model.shards.values()), {}).moves
    assert Counter(move.source for move in moves) == {1: 5, 2: 5, 3: 5}
    assert sorted(move.target for move in moves) == list(range(4, 19))


def test_leaders_are_passed_along_where_two_nodes_share_no_shard() -> None:
    homes = [(1, 2, 3), (1, 2, 3), (2, 3, 4), (3, 1, 2)]
    shards = [shard(*voters, number=number) for number, voters in enumerate(homes, start=1)]
    assert transfers(view(1, 2, 3, 4), *shards) == [(1, 1, 2), (3, 2, 4)]


def test_occupied_shards_and_unwell_replicas_are_left_out() -> None:
    shards = [shard(1, 2, 3, number=number) for number in (1, 2)]
    assert transfers(view(1, 2, 3), *(one._replace(occupied=True) for one in shards)) == []
    assert transfers(view(1, 2, 3), *(one._replace(shunned=nodes(2)) for one in shards)) == [(1, 1, 3)]


def test_a_transfer_is_repeated_if_it_failed_and_not_undone_if_it_succeeded() -> None:
    history, seen = MoveTracker(), view(1, 2, 3)
    assert planned(seen, [META, shard(2, 1, 3)], history).transfers == [(1, 2, 1)]
    assert planned(seen, [META, shard(2, 1, 3)], history, 1).transfers == []
    assert planned(seen, [META, shard(2, 1, 3)], history, 3).transfers == [(1, 2, 1)]
    crowd = [META, shard(1, 2, 3), shard(1, 2, 3, number=2)]
    assert planned(seen, crowd, history, 4).transfers == [(1, 1, 3)]


def test_the_only_data_shard_follows_the_controller() -> None:
    assert planned(busy(0, 0, 0, 0), [META, shard(2, 3, 4)], MoveTracker()).moves == [moved(3, 1)]
    assert planned(busy(1, 0, 0, 0), [META, shard(1, 2, 3, load=9000)], MoveTracker()) == ({}, [], [])


def test_large_shards_move_for_their_load_only_while_a_process_is_busy() -> None:
    hot = [shard(1, 2, 3, number=number, mib=400, load=900) for number in range(1, 7)]
    cold = [shard(4, 5, 6, number=number, mib=400) for number in range(7, 13)]
    assert planned(busy(0.3, 0.3, 0.3, 0, 0, 0), hot + cold, MoveTracker()).moves == []
    moves = planned(busy(0.9, 0.9, 0.9, 0, 0, 0), hot + cold, MoveTracker()).moves
    assert [move.shard < 7 and move.target > 3 for move in moves] == [True, True]


@pytest.mark.parametrize(("mib", "sources"), [(400, []), (1, [1, 1])])
def test_only_small_replicas_leave_the_controller_for_its_own_work(mib: int, sources: list[int]) -> None:
    rings = [[(first + step) % 5 + 1 for step in range(3)] for first in range(10)]
    even = [shard(*voters, number=number, mib=mib, load=300) for number, voters in enumerate(rings, 1)]
    meta = shard(1, 2, 3, 4, 5, number=0, mib=0, load=1500)
    moves = planned(busy(0.9, 0.9, 0.9, 0.9, 0.9), [meta, *even], MoveTracker()).moves
    assert [move.source for move in moves] == sources


def test_a_leader_goes_to_its_user_and_stays_while_that_has_time() -> None:
    used = shard(1, 2, 3, load=500)._replace(user=NodeId(2))
    assert transfers(busy(0.5, 0.3, 0), used) == [(1, 1, 2)]
    assert transfers(busy(0.3, 0.5, 0), used) == transfers(busy(0.9, 0.8, 0), used) == []
    gathered = [used._replace(id=ShardId(number), leader=NodeId(2)) for number in (1, 2)]
    assert transfers(busy(0, 0.6, 0), *gathered) == []
    assert transfers(busy(0, 0.9, 0), *gathered) == [(1, 2, 1)]


def test_a_user_has_sent_most_requests_without_a_break() -> None:
    usage, one = Usage(0), ShardId(1)

    def user(periods: float, use: ShardUse | None) -> NodeId | None:
        usage.note({}, {one: use}, periods * USER_SECONDS)
        return usage.user(one)

    much, little = ShardUse(500, 0, NodeId(2)), ShardUse(5, 0, NodeId(2))
    assert [user(1, much), user(1.9, much), user(2, much)] == [None, None, 2]
    assert user(2.1, None) == 2, "a new leader has measured nothing yet"
    assert usage.shards[one].rate == pytest.approx(500)
    assert [user(3, little), user(3.5, much), user(5, much._replace(sender=NodeId(3)))] == [None] * 3


def split(seen: View, *shards: ShardState, most: int = 1_000_000) -> list[int]:
    return [one.id for one in overloaded(seen, [META, *shards], most)]


def test_a_split_is_considered_when_the_leader_is_full_and_two_cores_are_idle() -> None:
    hot = shard(1, 2, 3, load=9000)
    assert split(busy(0.9, 0.3, 0.3, 0.3), hot) == [1]
    assert split(busy(0.8, 0, 0, 0), hot) == []
    assert split(busy(0.9, 0.4, 0.4, 0.4), hot) == [], "the others have too little time"
    assert split(busy(0.9, 0, 0, 0), hot._replace(load=60)) == [], "it is busy with something else"
    assert split(busy(0.9, 0, 0, 0), hot._replace(own_share=1.0)) == [], "its own clients keep it busy"
    assert split(busy(0.9, 0, 0, 0), hot, most=0) == []


def test_a_process_that_waits_for_a_core_is_not_idle() -> None:
    starved = busy(*[0] * 8)
    starved.use = dict.fromkeys(starved.use, ProcessUse(0.2, 0.9))
    assert split(starved, shard(1, 2, 3, load=9000)) == []


def test_splits_end_at_one_shard_for_each_process() -> None:
    def even(count: int, load: int) -> list[ShardState]:
        return [shard(1, 2, 3, number=number + 1, load=load) for number in range(count)]

    assert len(split(busy(0.9, *[0.3] * 7), *even(4, 900))) == 4
    assert split(busy(0.9, *[0.3] * 7), *even(8, 900)) == []
    assert len(split(busy(0, 0, 0), *even(2, 2600), most=2500)) == 2, "max_shard_load"
    assert split(busy(0, 0, 0), *even(3, 2600), most=2500) == []


def test_nothing_is_split_where_no_other_process_can_lead() -> None:
    assert split(busy(1), shard(1, load=9000), shard(1, number=2), most=100) == []
    assert split(busy(1, 0), shard(1, learners=(2,), load=9000), shard(1, learners=(2,), number=2), most=100) == []


def test_shards_are_not_compared_while_their_load_rises_or_falls() -> None:
    usage, steady = Usage(0), []
    for second, rate in enumerate([0] + [1000] * 10 + [0] * 15, 1):
        usage.note({}, {1: ShardUse(rate), 2: ShardUse(rate), 3: None}, second)
        steady.append(usage.steady)
    assert [state for state, _ in groupby(steady)] == [True, False, True, False, True]
