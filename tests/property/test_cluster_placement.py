"""Placement as a whole: clusters come to rest near balance for about as many bytes as it takes, nothing to and fro.

Every run is one seed. What must hold on the way is asserted by the model; planners that overlook one thing are caught.
"""

from __future__ import annotations

from itertools import combinations
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardforge.cluster import plan, rebalance
from shardforge.cluster.goal import nodes_of
from shardforge.cluster.liveness import LivenessSnapshot
from shardforge.cluster.members import LEFT, Member
from shardforge.cluster.placement import View, choose
from shardforge.cluster.rebalance import projected_bytes
from shardforge.ids import NodeId
from tests.property.placement_model import MAX_SHARD_SIZE, THRESHOLD, Model

ROUNDS_MAX = 2_000
WASTE_MAX = 1.15
"""So many times the bytes that had to move at least may be moved."""
SEEDS_SMALL = 100


def rebalanced(model: Model) -> None:
    """Rounds until the cluster is at rest, and what must hold then."""
    (needed, outside), before = model.needed(), model.score.bytes_moved
    model.run(ROUNDS_MAX)
    assert model.imbalance() <= THRESHOLD
    assert not model.short()
    assert not model.crowded()
    moved = model.score.bytes_moved - before
    # What moves is whole shards.
    assert moved <= WASTE_MAX * needed + outside * MAX_SHARD_SIZE, (moved, needed)
    assert model.score.back == 0, "nothing goes back where it came from"


@pytest.mark.slow
def test_hundreds_of_nodes_and_thousands_of_shards() -> None:
    model = Model(Random(1), 200, 2_000, zones=5, moves_max=128, spread=True)
    rebalanced(model)
    for _ in range(10):
        model.join()
    rebalanced(model)
    zone = model.members[NodeId(7)].locality.partition(",")[0]
    host = [n for n, m in model.members.items() if m.locality == f"{zone},host=h3"]
    assert len(host) == 2
    model.dead |= set(host)  # two nodes at once, and no shard has two voters there
    rebalanced(model)
    model.drain(NodeId(11))
    model.drain(NodeId(12))
    rebalanced(model)
    assert model.members[NodeId(11)].state == LEFT
    for _ in range(3):
        model.grow(0.9, near=model.able()[:15])
    assert model.imbalance() > THRESHOLD
    rebalanced(model)
    assert len(model.shards) > 2_050, "many were split"


def test_what_is_on_three_nodes_spreads_over_thirty_while_it_grows() -> None:
    model = Model(Random(2), 30, 250, zones=3, moves_max=16)
    for _ in range(40):
        model.round()
        model.grow(0.01)
    rebalanced(model)


def test_a_zone_that_is_lost_costs_no_shard_its_majority() -> None:
    model = Model(Random(3), 24, 150, zones=4, spread=True)
    rebalanced(model)
    model.dead |= {n for n, m in model.members.items() if m.locality.startswith("zone=z1,")}
    rebalanced(model)


def test_figures_that_tremble_move_nothing() -> None:
    model = Model(Random(4), 20, 300, zones=3, spread=True)
    rebalanced(model)
    at_rest = model.score.moves
    for _ in range(60):
        model.tremble(0.03)
        model.round()
    assert model.score.moves - at_rest <= 6
    assert model.score.back == 0


@pytest.mark.parametrize("spread", [True, False])
def test_leaders_are_spread_by_load_and_then_stay(spread: bool) -> None:
    model = Model(Random(5), 12, 240, zones=3, spread=spread)
    model.run(ROUNDS_MAX)
    led = model.led()
    mean = sum(led.values()) / len(led)
    assert max(led.values()) <= 1.5 * mean, led
    before = model.score.transfers
    for _ in range(30):
        model.round()
    assert model.score.transfers == before


# ---- planners that overlook something --------------------------------------------------------------


def comes_to_rest(model: Model) -> bool:
    """Whether the cluster comes to rest, stays there while sizes tremble, and nothing goes back where it was."""
    try:
        model.run(ROUNDS_MAX // 4)
    except AssertionError:
        return False
    for _ in range(40):
        model.tremble(0.03)
        model.round()
    return model.score.back == 0


def few_large_shards() -> Model:
    """A cluster that cannot be balanced to the threshold."""
    return Model(Random(7), 12, 7, zones=3, spread=True)


def test_a_planner_without_hysteresis_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    assert comes_to_rest(few_large_shards())
    monkeypatch.setattr(rebalance, "worthwhile", lambda _gap, _size: True)
    monkeypatch.setattr(rebalance._Scales, "_in_band", lambda *_: True)
    assert not comes_to_rest(few_large_shards())


def test_a_planner_that_forgets_what_is_under_way_is_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def waste() -> float:
        model = Model(Random(8), 30, 250, zones=3, moves_max=128)
        needed, _ = model.needed()
        model.run(ROUNDS_MAX)
        return model.score.bytes_moved / needed

    assert waste() <= WASTE_MAX
    decide = plan._goals
    monkeypatch.setattr(plan, "_goals", lambda view, shards, moves, held: decide(view, shards, moves, dict(held)))
    assert waste() > WASTE_MAX


# ---- safety, whatever happens ----------------------------------------------------------------------


def test_no_majority_is_lost_and_all_get_their_voters_whatever_happens() -> None:
    for seed in range(SEEDS_SMALL):
        explore(Random(seed))


@pytest.mark.interpreted
@pytest.mark.parametrize(("rule", "answer"), [("fewest_voters", 1), ("can_spare_a_voter", True)])
def test_a_planner_that_lets_commits_need_fewer_disks_is_caught(
    monkeypatch: pytest.MonkeyPatch, rule: str, answer: object
) -> None:
    monkeypatch.setattr(View, rule, lambda *_: answer)
    with pytest.raises(AssertionError, match="commits need fewer disks"):
        test_no_majority_is_lost_and_all_get_their_voters_whatever_happens()


def explore(random: Random) -> None:
    """A small cluster in which much happens; then it heals, and must come to rest."""
    model = Model(
        random,
        random.randint(1, 8),
        random.randint(1, 6),
        zones=random.randint(1, 3),
        moves_max=random.randint(1, 4),
        factor=random.choice([1, 3, 3, 5]),
    )
    for _ in range(random.randint(10, 80)):
        happen(model, random.choice(EVENTS))
        model.round(balancing=random.random() < 0.7)
    model.silent.clear()
    for _ in model.dead:  # a decommissioned node may keep a vote until another has come
        model.join()
    model.run(500)
    assert not model.short()
    able = set(model.able())
    for shard in model.shards.values():
        assert nodes_of(shard.members) - able <= model.dead, "nothing is left where it is not to be"


EVENTS = (
    "nothing",
    "nothing",
    "join",
    "silent",
    "silent",
    "back",
    "die",
    "drain",
    "decommission",
    "damage",
    "grow",
)


def happen(model: Model, event: str) -> None:
    """Something befalls the cluster, unless it would by itself cost a majority."""
    node = model.random.choice(sorted(model.members))
    if event == "join" and len(model.members) < 12:
        model.join()
    elif event == "back":
        model.silent.clear()
    elif event == "grow":
        model.grow(0.5)
    elif event == "drain" and len(model.able()) > 2 and node in model.able():
        model.drain(node)
    elif event == "decommission" and model.dead & model.view().able:
        model.drain(min(model.dead & model.view().able))
    elif event == "damage":
        model.damage(node)
    elif event in ("silent", "die"):
        group = model.silent if event == "silent" else model.dead
        if node not in group:
            group.add(node)
            if not can_decide(model):
                group.remove(node)


def can_decide(model: Model) -> bool:
    """Whether every shard has its majority, and somebody could vote."""
    alive = model.view().sight.alive
    halves = [
        half
        for shard in model.shards.values()
        for half in (shard.members.voters, shard.members.voters_outgoing)
        if half
    ]
    return bool(model.able()) and all(2 * len(alive & set(h)) > len(h) for h in halves)


# ---- the choice of places --------------------------------------------------------------------------


@st.composite
def views(draw: st.DrawFn) -> View:
    """Up to nine nodes in a few zones and hosts, some without tags."""
    members = []
    for node in range(1, draw(st.integers(1, 9)) + 1):
        zone, host = draw(st.integers(0, 3)), draw(st.integers(0, 2))
        locality = draw(st.sampled_from([f"z=z{zone},h=h{host}", f"z=z{zone},h=h{host}", ""]))
        members.append(Member(NodeId(node), "", locality=locality))
    alive = frozenset(member.id for member in members)
    return View(members, LivenessSnapshot(alive), draw(st.sampled_from([3, 5])))


@given(views())
def test_the_greedy_choice_is_as_little_crowded_as_any(view: View) -> None:
    count = min(view.factor, len(view.able))
    every = [view.crowding(nodes) for nodes in combinations(sorted(view.able), count)]
    assert view.best[view.factor] == min(every)
    chosen = choose(view, (), view.able, count, {})
    assert view.crowding(chosen) == min(every)


@given(views())
def test_who_is_more_crowded_than_need_be_has_a_move_that_helps(view: View) -> None:
    if len(view.able) < view.factor:
        return
    for nodes in combinations(sorted(view.able), view.factor):
        helped = [
            view.crowd(target, rest) < view.crowd(source, rest)
            for source in nodes
            for rest in [[node for node in nodes if node != source]]
            for target in view.able - set(nodes)
        ]
        assert any(helped) == (view.crowding(nodes) > view.best[view.factor])


def test_bytes_are_counted_where_they_will_be() -> None:
    model = Model(Random(9), 6, 20, spread=True)
    held = projected_bytes(model.shards.values(), {}, model.able())
    assert sum(held.values()) == 3 * sum(s.size_bytes for s in model.shards.values())
