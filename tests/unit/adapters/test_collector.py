"""No collection of a server looks at many objects, and the garbage among frozen objects is freed too."""

from __future__ import annotations

import asyncio
import gc
import time
from random import Random

import pytest

from shardforge.adapters import collector, frozen
from shardforge.adapters.collector import SAMPLES, CollectionTimes, Searches, Use, schedule_young_collections
from shardforge.adapters.cycles import Marks, components, mark_reachable
from tests.unit.adapters import heaps


async def test_objects_that_replace_others_do_not_stay_young(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(collector, "WORK_SECONDS", 0.0001)
    rows = [[n] for n in range(50_000)]
    schedule_young_collections(CollectionTimes())
    for at in range(len(rows)):
        rows[at] = [at]
    assert len(gc.get_objects(0)) > len(rows) // 2, "the collector's own count has not noticed them"
    looked = asyncio.Event()
    gc.callbacks.append(lambda phase, _: phase == "stop" and looked.set())
    try:
        await asyncio.wait_for(looked.wait(), 10)
    finally:
        gc.callbacks.pop()
    assert len(gc.get_objects(0)) < len(rows) // 10


@pytest.mark.parametrize(
    "scene",
    [
        heaps.no_collection_grows_with_what_is_kept,
        heaps.old_cycles_go_before_they_are_frozen,
        heaps.a_cache_of_plain_values_is_frozen,
        heaps.frozen_cycles_go_in_small_collections,
        heaps.growth_brings_a_search,
        pytest.param(heaps.all_frozen_objects_are_listed, marks=pytest.mark.slow),
        pytest.param(heaps.frozen_cycles_go_without_rings, marks=pytest.mark.slow),
        pytest.param(heaps.others_change_objects_amid_a_search, marks=pytest.mark.slow),
    ],
)
def test_in_a_process_of_its_own(scene):
    heaps.alone(scene)


@pytest.mark.parametrize(("name", "wrong"), [("_WORD", 2), ("_FLAGS", -1), ("_state", 0)])
def test_this_python_has_the_known_layout_and_another_is_noticed(name, wrong, monkeypatch: pytest.MonkeyPatch):
    assert frozen.HAS_RINGS
    monkeypatch.setattr(frozen, name, wrong)
    assert not frozen._is_layout_known()


def test_collections_are_timed_by_the_processor(monkeypatch: pytest.MonkeyPatch):
    times = CollectionTimes()
    monkeypatch.setattr(time, "thread_time", iter([1.0, 1.5, 4.0, 4.25, 9.0]).__next__)
    for generation in (0, 1):
        times.note("start", {"generation": generation})
        times.note("stop", {"generation": generation})
    times.note("stop", {"generation": 1})  # it began before `note` was among the callbacks
    assert (times.total, times.longest, times.aging) == (0.75, 0.5, 0.25)


def answers(blocks: list[int], resident: list[int] | None = None, *, busy: bool = False) -> list[bool]:
    """Whether a search is due at each sample after the first."""
    first, *later = map(Use, blocks, resident or [7] * len(blocks), [0.0] * len(blocks))
    searches = Searches(first)
    return [searches.is_due(use, busy=busy) for use in later]


def test_only_lasting_growth_brings_a_search():
    assert not any(answers([1000] + [1400] * 20))
    assert not any(answers([1000, 9000, 9000] * 5))
    assert answers([1000] + [1600] * SAMPLES) == [False] * (SAMPLES - 1) + [True]


def test_a_few_large_objects_bring_a_search_too():
    assert answers([1000] * (1 + SAMPLES), [100] + [160] * SAMPLES)[-1]


def test_growth_counts_from_the_least_that_was_in_use():
    assert answers([9000, 1000] + [1600] * SAMPLES)[-1]


@pytest.mark.parametrize(("garbage", "is_due"), [(0, False), (600, True)])
def test_growth_that_new_plans_explain_brings_no_search(garbage: int, is_due: bool):
    searches = Searches(Use(1000, 1000, 0.0, plans=5))
    warm = Use(1000 + 20 * collector.PLAN_BLOCKS + garbage, 1000 + 20 * collector.PLAN_BYTES, 0.0, plans=25)
    assert [searches.is_due(warm, busy=False) for _ in range(SAMPLES)][-1] is is_due


def test_large_work_puts_a_search_off_but_not_for_ever():
    assert not any(answers([1000] + [9000] * 20, busy=True))
    searches = Searches(Use(1000, 7, 50.0))
    assert not searches.is_due(Use(9000, 7, 50.0 + 900 * collector.CPU_SECONDS_PER_BLOCK), busy=True)
    assert searches.is_due(Use(9000, 7, 50.0 + 1100 * collector.CPU_SECONDS_PER_BLOCK), busy=True)


@pytest.mark.parametrize("seed", range(20))
def test_groups_are_the_objects_that_reach_one_another_and_follow_what_they_reach(seed: int):
    chance = Random(seed)
    nodes: list[list] = [[] for _ in range(30)]
    for _ in range(chance.randrange(20, 60)):
        chance.choice(nodes).append(chance.choice(nodes))
    reached, marks = {id(node): mark_reachable([node]) for node in nodes}, Marks()
    groups = [group for node in nodes for group in components(node, marks)]
    place = {id(node): number for number, group in enumerate(groups) for node in group}
    assert sum(map(len, groups)) == len(place) == len(nodes)
    for one in nodes:
        for other in nodes:
            there, back = other in reached[id(one)], one in reached[id(other)]
            assert (there and back) == (place[id(one)] == place[id(other)])
            assert not there or place[id(other)] <= place[id(one)]
