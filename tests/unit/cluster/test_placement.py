"""One shard's goal, its leader, its neighbours: each rule of placement by an example."""

from __future__ import annotations

from collections.abc import Collection

import pytest

from shardforge.cli.cluster import copies_lost
from shardforge.cluster.goal import Goal, next_step
from shardforge.cluster.leaders import Transfer, transfers_of
from shardforge.cluster.liveness import LivenessSnapshot
from shardforge.cluster.members import ACTIVE, DRAINING, LEFT, Member, drained
from shardforge.cluster.merging import Limits, small_neighbours
from shardforge.cluster.placement import (
    Move,
    ShardState,
    View,
    places,
    shard_goal,
)
from shardforge.cluster.plan import MOVE_SECONDS, MoveTracker, Plan, Settings, plan_of
from shardforge.cluster.rebalance import MIB, Balance, fair_shares
from shardforge.cluster.usage import ProcessUse
from shardforge.errors import ConsensusError
from shardforge.ids import NodeId, ShardId
from shardforge.raft.confchange import apply, restore
from shardforge.raft.messages import ConfState

ZONES = {1: "zone=a", 2: "zone=b", 3: "zone=c", 4: "zone=a", 5: "zone=b", 6: "zone=c"}


def nodes(*ids: int) -> frozenset[NodeId]:
    return frozenset(NodeId(n) for n in ids)


def view(
    *ids: int,
    down: tuple[int, ...] = (),
    silent: tuple[int, ...] = (),
    draining: tuple[int, ...] = (),
    observers: tuple[int, ...] = (),
    localities: dict[int, str] | None = None,
    factor: int = 3,
    roomless: tuple[int, ...] = (),
) -> View:
    """Nodes 1 to 6 in three zones, unless it is said otherwise."""
    ids = ids or tuple(ZONES)
    members = [
        Member(
            NodeId(n),
            "",
            DRAINING if n in draining else ACTIVE,
            observer=n in observers,
            locality=(ZONES if localities is None else localities).get(n, ""),
            left_of=len(ids) if n in draining else 0,
        )
        for n in ids
    ]
    quiet = {*down, *silent}
    seen = LivenessSnapshot(nodes(*(set(ids) - quiet)), nodes(*quiet), nodes(*down))
    return View(members, seen, factor, roomless=nodes(*roomless))


def shard(
    *voters: int,
    learners: tuple[int, ...] = (),
    leader: int = 0,
    mib: int = 10,
    load: float = 0.0,
    number: int = 1,
    outgoing: tuple[int, ...] = (),
) -> ShardState:
    members = ConfState(voters, outgoing, learners)
    return ShardState(ShardId(number), members, NodeId(leader or voters[0]), mib * MIB, load)


def goal(seen: View, of: ShardState, held: dict[int, int] | None = None, **more: Move) -> Goal:
    held_by = {NodeId(node): size for node, size in (held or {}).items()}
    return shard_goal(seen, of, held_by, **more)


def moved(source: int, target: int, number: int = 1) -> Move:
    return Move(ShardId(number), NodeId(source), NodeId(target))


# ---- where replicas belong -------------------------------------------------------------------------


def test_places_are_nested() -> None:
    assert places("zone=a, host=h1") == ("zone=a", "zone=a,host=h1")
    assert places("") == ()
    apart = {1: "zone=a,host=h1", 2: "zone=b,host=h1", 3: "zone=a,host=h2"}
    assert view(1, 2, 3, localities=apart).crowding(nodes(1, 2, 3)) == (1, 0)


def test_who_votes_goes_on_voting() -> None:
    assert goal(view(), shard(4, 5, 6), {4: 9, 5: 9, 6: 9}).voters == nodes(4, 5, 6)
    assert goal(view(), shard(1, 2, 3), {1: 9}) == Goal(nodes(1, 2, 3), nodes())


def test_a_lost_voter_is_replaced_where_it_stood_and_then_where_least_is_held() -> None:
    assert goal(view(down=(3,)), shard(1, 2, 3)).voters == nodes(1, 2, 6)
    assert goal(view(draining=(3,)), shard(1, 2, 3)).voters == nodes(1, 2, 6)
    bare = view(localities={}, down=(3,))
    assert goal(bare, shard(1, 2, 3), {4: 5, 5: 4, 6: 4}).voters == nodes(1, 2, 5)


def test_a_silent_node_keeps_its_vote_and_is_given_none() -> None:
    assert goal(view(silent=(3,)), shard(1, 2, 3)).voters == nodes(1, 2, 3)
    assert goal(view(down=(3,), silent=(6,)), shard(1, 2, 3)).voters == nodes(1, 2, 4)


def test_a_copy_that_was_begun_is_the_first_choice() -> None:
    bare = view(localities={}, down=(3,))
    assert goal(bare, shard(1, 2, 3, learners=(6,)), {6: 99}).voters == nodes(1, 2, 6)


def test_a_voter_that_is_down_keeps_its_vote_where_nobody_can_replace_it() -> None:
    assert goal(view(1, 2, 3, down=(3,)), shard(1, 2, 3)).voters == nodes(1, 2, 3)


def test_the_healthy_voters_keep_their_votes_while_a_machine_is_missing() -> None:
    for down in ((), (3,)):
        seen = view(1, 2, 3, draining=(3,), down=down)
        assert goal(seen, shard(1, 2, 3)) == goal(seen, shard(1, 2)) == Goal(nodes(1, 2), nodes())
        assert seen.is_fully_placed(shard(1, 2))
    assert goal(view(1, 2, 3, 4, 5, draining=(5,), factor=5), shard(1, 2, 3, 4, 5)).voters == nodes(1, 2, 3, 4)
    assert goal(view(1, 2, 3, 4, 5, draining=(5,), localities={}), shard(1, 2, 3, 4, 5, number=0)).voters == nodes(
        1, 2, 3, 4
    )
    assert goal(view(1, 2, 3, down=(3,)), shard(1, 2, learners=(3,))) == Goal(nodes(1, 2), nodes(3)), "amid its copy"


def test_a_decommissioned_node_keeps_its_vote_where_commits_would_need_fewer_disks() -> None:
    five = shard(1, 2, 3, 4, 5)
    assert goal(view(1, 2, 3, 4, 5, draining=(4, 5), down=(4, 5), factor=5), five).voters == nodes(1, 2, 3, 4)
    assert goal(view(draining=(4, 5), down=(4, 5), factor=5), five).voters == nodes(1, 2, 3, 6)


def test_an_operator_shrinks_a_cluster_by_leave_or_by_the_factor() -> None:
    assert goal(view(1, 2, 3, draining=(2, 3)), shard(1, 2)) == Goal(nodes(1), nodes())
    assert goal(view(1, 2, 3, draining=(3,), factor=1), shard(1, 2)) == Goal(nodes(1), nodes())
    assert goal(view(1, 2, 3, 4, 5, draining=(4, 5), factor=5), shard(1, 2, 3, 4)).voters == nodes(1, 2, 3)
    assert goal(view(1, 2, 3, 4, 5, draining=(4, 5), down=(4, 5)), shard(1, 2, 3, 4)).voters == nodes(1, 2, 3)


def test_the_operator_is_told_beforehand_that_a_lost_node_keeps_its_votes() -> None:
    def warning(count: int, *, alive: bool) -> str:
        usual = {"state": "active", "observer": False, "alive": alive}
        return copies_lost({"nodes": [{"id": n, "machine": n, **usual} for n in range(count)], "copies_wanted": 5}, 1)

    assert "4 of 5 voters" in warning(5, alive=False)
    assert "keeps its votes" in warning(4, alive=False)
    assert "3 of 5 voters" in warning(4, alive=True)


def test_a_node_leaves_only_if_the_voters_that_stay_can_decide() -> None:
    three = [Member(node, "") for node in sorted(nodes(1, 2, 3))]
    assert drained(three, NodeId(3), 3, nodes(1, 2, 3)).state == DRAINING
    with pytest.raises(ConsensusError, match="1 of 2 voters"):
        drained(three, NodeId(3), 3, nodes(1, 3))
    assert drained(three, NodeId(3), 3, nodes(1)).state == DRAINING, "as after `shardforge recover`"


def test_observers_learn_and_a_joint_configuration_goes_on_to_its_new_half() -> None:
    seen = view(observers=(6,))
    assert goal(seen, shard(1, 2, 3)) == Goal(nodes(1, 2, 3), nodes(6))
    joint = shard(1, 2, 6, outgoing=(1, 2, 3))
    assert goal(view(), joint).voters == nodes(1, 2, 6)


def test_too_many_voters_go_from_where_they_crowd() -> None:
    assert goal(view(), shard(1, 2, 3, 4, 5, leader=4)).voters == nodes(2, 3, 4)


def test_a_move_counts_only_while_nothing_is_missing() -> None:
    move = moved(1, 4)
    assert goal(view(), shard(1, 2, 3), move=move).voters == nodes(2, 3, 4)
    assert goal(view(down=(4,)), shard(1, 2, 3), move=move).voters == nodes(1, 2, 3)
    assert goal(view(down=(2,)), shard(1, 2, 3), move=move).voters == nodes(1, 3, 5)


def test_the_meta_shard_has_five_voters_where_five_nodes_can_vote() -> None:
    def wanted(seen: View, voters: tuple[int, ...] = (1, 2, 3)) -> tuple[int, int]:
        return seen.voters_wanted(shard(*voters, number=0)), seen.voters_wanted(shard(*voters))

    assert wanted(view(1, 2, 3, 4)) == wanted(view(1, 2, 3, 4, 5, observers=(5,))) == (3, 3)
    assert wanted(view(1, 2, 3, 4, 5)) == wanted(view(1, 2, 3, 4, 5, down=(4,)), (1, 2, 3, 4, 5)) == (5, 3)
    assert wanted(view(1, 2, 3, 4, 5, silent=(4,))) == (3, 3), "it would wait for that node with fewer than three"
    assert wanted(view(1, 2, 3, 4, 5, 6, localities=ZONES)) == (5, 3)
    assert wanted(view(1, 2, 3, 4, 5, factor=1)) == (1, 1)
    assert wanted(view(1, 2, 3, 4, 5, localities=ZONES | {5: "zone=a"})) == (3, 3), "zone a would have the majority"


def test_a_small_zone_is_due_more_on_each_node() -> None:
    even = fair_shares(view())
    assert all(abs(share - 1 / 6) < 1e-6 for share in even.values())
    uneven = fair_shares(view(1, 2, 3, 4, 5))
    assert [round(uneven[NodeId(n)], 3) for n in (1, 2, 3)] == [0.167, 0.167, 0.333]
    assert abs(sum(uneven.values()) - 1) < 1e-6


# ---- who leads -------------------------------------------------------------------------------------


def transfers(
    seen: View,
    *shards: ShardState,
    goals: dict[ShardId, Goal] | None = None,
    resting: tuple[int, ...] = (),
    room: int = 9,
) -> list[Transfer]:
    return transfers_of(
        seen,
        shards,
        goals or {},
        threshold=0.2,
        resting={ShardId(n) for n in resting},
        room=room,
    )


def test_a_leader_that_is_to_go_hands_over_first() -> None:
    leaving = shard(1, 2, 3)
    goals = {leaving.id: Goal(nodes(2, 3, 4), nodes())}
    assert transfers(view(), leaving, goals=goals, resting=(1,), room=0) == [Transfer(leaving.id, NodeId(1), NodeId(2))]
    assert transfers(view(silent=(2,)), leaving, goals=goals)[0].target == 3


def test_the_controller_leads_the_only_data_shard() -> None:
    shards = shard(1, 2, 3, load=9000), shard(1, 2, 3, number=0, leader=2)
    assert transfers(view(), *shards) == [Transfer(ShardId(1), NodeId(1), NodeId(2))]
    assert transfers(view(), *shards, resting=(1,)) == []
    assert transfers(view(), shard(1, 2, 3, load=9000, leader=2), shards[1]) == []


def test_load_is_spread_until_a_transfer_would_only_turn_it_round() -> None:
    busy = [shard(1, 2, 3, number=n, load=100.0) for n in (1, 2)]
    assert transfers(view(1, 2, 3), *busy) == [Transfer(ShardId(1), NodeId(1), NodeId(2))]
    assert transfers(view(1, 2, 3), busy[0]) == []
    assert transfers(view(1, 2, 3), *busy, room=0) == []


# ---- neighbours ------------------------------------------------------------------------------------


ANY = Limits(64 * MIB, 0.0, {})


def merges(
    *shards: ShardState, limits: Limits = ANY, busy: Collection[int] = (), sticky: Collection[int] = (), use: float = 0
) -> list[tuple[int, int]]:
    seen = view()
    seen.use = dict.fromkeys(seen.able, ProcessUse(use, use))
    found = small_neighbours(seen, shards, limits, [ShardId(n) for n in busy], [ShardId(n) for n in sticky])
    return [(int(left), int(right)) for left, right in found]


def test_small_neighbours_may_become_one_wherever_they_are() -> None:
    two = shard(1, 2, 3, mib=3), shard(1, 5, 6, mib=4, number=2)
    assert merges(*two) == [(1, 2)]
    assert merges(*two, limits=ANY._replace(size=28 * MIB)) == [], "a quarter is not small"
    assert merges(*two, busy={2}) == [], "it moves"
    assert merges(shard(1, 2, 3, number=0), two[1]) == [], "the meta shard"
    assert merges(two[0], shard(1, 2, 3, outgoing=(1, 2, 4), number=2)) == []
    assert merges(*two, limits=ANY._replace(free={3: 7 * MIB})) == [], "no room for the copy"
    assert merges(*two, limits=ANY._replace(free={3: 8 * MIB, 5: 0})) == [(1, 2)]
    assert merges(*two, sticky={2}) == [], "split by hand"
    assert merges(*two, sticky={1}) == [(1, 2)], "at its other end"


def test_loaded_neighbours_become_one_only_if_its_leader_would_be_far_from_full() -> None:
    asked = [shard(n, 3, 4, mib=1, number=n, load=3000.0) for n in (1, 2)]
    unbounded = ANY._replace(load=1e6)
    assert merges(*asked, limits=unbounded, use=0.2) == [(1, 2)]
    assert merges(*asked, limits=unbounded, use=0.3) == []
    assert merges(*asked, limits=ANY._replace(load=12_000.0)) == [], "half of what counts as full"
    assert merges(asked[0], asked[1]._replace(load=1.0), limits=unbounded, use=0.9) == [(1, 2)], "one is idle"


# ---- rounds ----------------------------------------------------------------------------------------


def planned(seen: View, shards: list[ShardState], history: MoveTracker, now: float = 0.0) -> Plan:
    return plan_of(seen, shards, history, Settings(Balance(0.2), moves_max=2), now)


def test_repairs_come_before_moves_and_the_worst_off_first() -> None:
    hurt = [shard(1, 2, 3, number=n) for n in (1, 2, 3)]
    worst = shard(2, 3, 4, number=4)
    plan = planned(view(down=(3, 4)), [*hurt, worst], MoveTracker())
    assert sorted(plan.goals) == [1, 4]
    assert plan.moves == []


def test_a_move_is_carried_on_until_it_has_ended_and_then_the_shard_rests() -> None:
    history = MoveTracker(rest_seconds=10)
    history.begin([moved(1, 4)], 0.0)
    plan = planned(view(), [shard(1, 2, 3)], history)
    wanted = plan.goals[ShardId(1)]
    assert wanted.voters == nodes(2, 3, 4)
    assert plan.transfers == [Transfer(ShardId(1), NodeId(1), NodeId(2))]
    assert next_step(ConfState((1, 2, 3)), wanted, {}, 9, nodes(1, 2, 3, 4)) is not None
    plan = planned(view(), [shard(2, 3, 4, leader=2)], history, 1.0)
    assert not plan.goals
    assert not history.under_way
    assert history.resting() == {1}
    planned(view(), [shard(2, 3, 4)], history, 12.0)
    assert history.resting() == set()


def test_a_shard_with_one_voter_moves_without_losing_its_leader() -> None:
    seen, history = view(1, 2, factor=1), MoveTracker()
    one = shard(1, leader=1, number=1)
    history.asked.append(Move(one.id, NodeId(1), NodeId(2)))
    members, leader, steps = one.members, NodeId(1), []
    for _ in range(6):
        plan = planned(seen, [one._replace(members=members, leader=leader)], history)
        if plan.transfers:
            leader = plan.transfers[0].target
        elif goal := plan.goals.get(one.id):
            step = next_step(members, goal, {NodeId(1): 9, NodeId(2): 9}, 9, {NodeId(1), NodeId(2)})
            assert step is not None
            members = apply(restore(members), step.change).conf_state()
        steps.append((members.voters, leader))
        assert leader in members.voters
    assert steps == [((1,), 1), ((1, 2), 1), ((1, 2), 2), ((2,), 2), ((2,), 2), ((2,), 2)]


def test_a_move_goes_on_for_as_long_as_its_copy_gets_further() -> None:
    history, copying = MoveTracker(), shard(1, 2, 3, learners=(4,))
    history.begin([moved(1, 4)], 0.0)
    # It begins again under leader 2, and then fails at the same place each time.
    for turn, (leader, copied) in enumerate([(1, 50), (1, 60), (2, 10), (2, 30), (2, 5), (2, 30)], start=1):
        assert history.under_way
        planned(view(), [copying._replace(leader=leader, copied_bytes=copied)], history, turn * 0.6 * MOVE_SECONDS)
    assert not history.under_way


def test_a_move_is_given_up_when_its_target_is_lost_or_it_takes_too_long() -> None:
    for seen, now in ((view(down=(4,)), 1.0), (view(), MOVE_SECONDS + 1)):
        history = MoveTracker()
        history.begin([moved(1, 4)], 0.0)
        plan = planned(seen, [shard(1, 2, 3, learners=(4,))], history, now)
        assert not history.under_way
        assert plan.goals[ShardId(1)] == Goal(nodes(1, 2, 3), nodes()), "the copy goes"


def test_a_move_goes_on_when_nothing_is_known_of_its_shard_for_a_moment() -> None:
    history = MoveTracker()
    history.begin([moved(1, 4)], 0.0)
    planned(view(), [shard(1, 2, 3, number=2)], history, 1.0)
    history.keep([ShardId(1), ShardId(2)])
    plan = planned(view(), [shard(1, 2, 3, learners=(4,))], history, 2.0)
    assert plan.goals[ShardId(1)].voters == nodes(2, 3, 4)


def test_a_shard_that_is_gone_is_forgotten_and_members_that_left_count_for_nothing() -> None:
    history = MoveTracker()
    history.begin([moved(1, 4)], 0.0)
    history.keep([ShardId(2)])
    assert not history.under_way
    left = Member(NodeId(9), "", LEFT, locality="zone=z")
    assert NodeId(9) not in View([left], LivenessSnapshot(nodes(9)), 3).able


def test_a_node_without_room_for_files_gets_no_replica_and_keeps_those_that_it_has() -> None:
    lost, whole = shard(1, 2, 3), shard(1, 2, 6)
    assert goal(view(down=(3,)), lost).voters == nodes(1, 2, 6)
    seen = view(down=(3,), roomless=(6,))
    assert 6 not in goal(seen, lost).nodes
    assert goal(seen, whole).voters == nodes(1, 2, 6)
    assert not seen.allows(lost, NodeId(3), NodeId(6))


def test_a_node_that_leaves_keeps_its_vote_while_no_other_has_room() -> None:
    seen, state = view(1, 2, 3, 4, draining=(3,), roomless=(4,)), shard(1, 2, 3)
    assert next_step(state.members, goal(seen, state), {}, 0, seen.willing(nodes(1, 2, 3))) is None
