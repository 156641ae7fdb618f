"""The status says why a node holds no data, and what it says agrees with what the planner then does."""

from __future__ import annotations

from random import Random

import pytest

from shardforge.cluster.empty_nodes import Circumstances, Note, placement_notes
from shardforge.cluster.goal import nodes_of
from shardforge.cluster.liveness import LivenessSnapshot
from shardforge.cluster.manual_moves import scattering
from shardforge.cluster.members import Member
from shardforge.cluster.placement import Move, ShardState, View
from shardforge.cluster.plan import MoveTracker, Settings
from shardforge.cluster.rebalance import Balance
from shardforge.ids import META_SHARD
from shardforge.raft.messages import ConfState
from tests.property.placement_model import Model

SETTINGS = Settings(Balance(0.2))
LIMIT = 2_000_000_000


def view_of(count: int, zones: str = "", machines: dict[int, int] | None = None, **unfit: set[int]) -> View:
    members = [
        Member(n, f"a:{n}", locality=zones and f"zone={zones[n - 1]}", machine=(machines or {}).get(n))
        for n in range(1, count + 1)
    ]
    return View(members, LivenessSnapshot(frozenset(range(1, count + 1)), frozenset(), frozenset()), 3, **unfit)


def shards_on(*voters: tuple[int, ...], size: int = 1_000_000) -> list[ShardState]:
    return [ShardState(n, ConfState(on), on[0], size) for n, on in enumerate([(1, 2, 3), *voters])]


def notes_of(view: View, shards: list[ShardState], tracker: MoveTracker | None = None, **given: object) -> list[Note]:
    circumstances = Circumstances(tracker or MoveTracker(), SETTINGS, 0.0, LIMIT, True, False)._replace(**given)
    return placement_notes(view, shards, circumstances)


def reasons(*arguments, **given) -> list[tuple[list[int], str]]:
    return [(note.nodes, note.reason) for note in notes_of(*arguments, **given)]


ONE, FOUR = shards_on((1, 2, 3)), shards_on(*[(1, 2, 3)] * 4)


def test_a_single_shard_stays_and_the_note_names_what_would_split_it() -> None:
    assert notes_of(view_of(5), ONE) == [
        Note(
            [4, 5],
            "too_few_shards",
            "Nodes 4, 5 hold no data. With only one data shard, no move would make the nodes more even. "
            "A shard is split above 2.0 GB or when it is overloaded, and the largest has 1.0 MB. "
            "`shardforge shard split --shard 1` splits it now.",
        )
    ]
    assert "overloaded" not in notes_of(view_of(4), ONE, splits_for_load=False)[0].message


def test_nothing_is_said_if_every_machine_has_data() -> None:
    assert not notes_of(view_of(3), ONE)
    assert not notes_of(view_of(6, machines={4: 1, 5: 2, 6: 3}), ONE)
    assert reasons(view_of(5, machines={5: 4}), ONE) == [([4], "too_few_shards")]


def test_each_unfit_node_has_its_own_reason() -> None:
    found = reasons(view_of(7, full={4}, excluded={5}, roomless={6}), FOUR)
    assert found == [([4], "disk_full"), ([5], "excluded"), ([6], "open_files"), ([7], "moving")]


def test_moves_and_cooldowns_are_named_and_left_unchanged() -> None:
    tracker = MoveTracker()
    assert "about to" in notes_of(view_of(4), FOUR, tracker)[0].message
    assert not tracker.moving()
    assert reasons(view_of(4), FOUR, has_cut_links=True) == [([4], "cut_links")]
    for shard in FOUR:
        tracker.touch(shard.id, 0.0)
    assert reasons(view_of(4), FOUR, tracker) == [([4], "resting")]
    tracker.begin([Move(1, 1, 4)], 0.0)
    copying = [one._replace(members=ConfState((1, 2, 3), learners=(4,))) if one.id == 1 else one for one in FOUR]
    first, second = notes_of(view_of(5), copying, tracker)
    assert (first.nodes, second.nodes) == ([4], [5])
    assert "on its way" in first.message
    assert "come first" in second.message


def test_shards_that_cannot_move_are_named() -> None:
    assert reasons(view_of(4), [shard._replace(occupied=True) for shard in FOUR]) == [([4], "shard_busy")]
    assert reasons(view_of(4, full={2}), FOUR) == [([4], "shard_unhealthy")]


def test_failure_domains_are_blamed_only_if_the_node_would_get_data_without_them() -> None:
    shards = shards_on((1, 2, 3), (4, 2, 3), (5, 2, 3))
    assert reasons(view_of(6, "abcaaa"), shards) == [([6], "failure_domains")]
    assert reasons(view_of(6, "abcaab"), shards) == [([6], "moving")]
    assert reasons(view_of(4, "abca"), ONE) == [([4], "too_few_shards")]


def test_a_difference_below_the_threshold_is_left_to_scatter() -> None:
    assert reasons(view_of(4), FOUR, settings=Settings(Balance(2.0))) == [([4], "balanced")]


@pytest.mark.parametrize("seed", range(12))
def test_a_settled_cluster_names_a_lasting_reason_for_exactly_its_empty_nodes(seed: int) -> None:
    random = Random(seed)
    model = Model(random, 3, random.randint(2, 4), zones=random.choice([1, 3]))
    for _ in range(random.randint(2, 7)):
        model.join()
    for _ in range(60):
        model.round()
    view, shards = model.view(), list(model.shards.values())
    notes = notes_of(view, shards, model.history, settings=model.settings, now=model.now)
    holding = {node for shard in shards if shard.id != META_SHARD for node in nodes_of(shard.members)}
    assert sorted(node for note in notes for node in note.nodes) == sorted(view.able - holding)
    scattered = {move.target for move in scattering(view, shards, {}).moves}
    for note in notes:
        assert note.reason != "moving"
        assert note.reason not in ("balanced", "resting") or scattered.issuperset(note.nodes), "its command helps"
