"""The rules that make vitals of measurements, and sick nodes of vitals."""

from __future__ import annotations

import random
from itertools import product

import pytest

from shardforge.cluster.sickness import Cause, Condition, Diagnosis, Symptom, majority_vitals, sick_nodes, symptom_of
from shardforge.cluster.vitals import Chart, Nap, Vitals, majority_value

THREE = {1: 1, 2: 1, 3: 1}
WELL = Vitals(sync=3, lag=1, work=200, core_wait=20, round_trip=1)


def cause_among(*vitals: Vitals) -> Cause | None:
    """That of the first node."""
    conditions = {node: Condition(one) for node, one in enumerate(vitals, 1)}
    found = symptom_of(vitals[0], majority_vitals(conditions, dict.fromkeys(conditions, 1)))
    return found and found.cause


@pytest.mark.parametrize(
    ("vitals", "cause"),
    [
        (Vitals(sync=400), Cause.DISK),
        (Vitals(lag=40, pause=35, round_trip=60), Cause.PAUSES),
        (Vitals(lag=40, work=100, core_wait=900), Cause.PROCESSOR),
        (Vitals(round_trip=150, quickest_trip=1), Cause.LOSS),
        (Vitals(round_trip=150, quickest_trip=140), Cause.DELAY),
    ],
)
def test_a_vital_counts_only_against_a_better_majority(vitals: Vitals, cause: Cause) -> None:
    assert cause_among(vitals, WELL, WELL) is cause
    assert cause_among(vitals, vitals, WELL, WELL, WELL) is cause
    assert cause_among(vitals, vitals, WELL) is None
    assert cause_among(vitals, vitals, WELL, WELL) is None


def test_a_node_that_is_busy_is_not_sick() -> None:
    assert cause_among(Vitals(sync=300, lag=90, work=990, round_trip=350), WELL, WELL) is None
    assert cause_among(Vitals(lag=200, work=300, core_wait=700, round_trip=700), WELL, WELL) is None


def test_a_node_is_not_far_because_the_others_answer_late() -> None:
    lagging = Vitals(lag=40, pause=35, round_trip=2)
    assert cause_among(Vitals(round_trip=60, quickest_trip=1), lagging, lagging) is None


def test_work_of_any_thread_explains_a_late_wake_up() -> None:
    assert Nap(100, late=300, ran=60, waited=240, work=60).paused == 0
    assert Nap(100, late=300, ran=2, waited=0, work=310).paused == 0
    assert Nap(100, late=300, ran=5, waited=20, work=65).paused == 0
    assert Nap(100, late=300, ran=5, waited=5, work=5, read=200_000).paused == 0
    assert Nap(100, late=300, ran=5, waited=5, work=5).paused == 290


def test_one_stall_explains_the_sync_and_the_probes_that_it_holds_up() -> None:
    """They count twice: when the stalled round ends, and when they end in the next one."""
    chart = Chart(1)
    for late, taken in [(6000, 6000), (0, 6010), *[(0, 1)] * 8]:
        chart.record_sleep(Nap(500, late, ran=1, waited=0, work=1))
        chart.note_trip(2, taken)
        chart.note_trip(3, taken)
        chart.end_round(taken, [2, 3])
        assert cause_among(chart.vitals(THREE), WELL, WELL) is None


def test_a_node_needs_only_the_links_to_a_majority() -> None:
    chart = Chart(1)
    for _ in range(6):
        chart.note_trip(2, 2)
        chart.note_trip(3, 300)
        chart.end_round(0, [2, 3])
    assert chart.vitals(THREE).round_trip == 2
    for _ in range(3):
        chart.note_trip(3, 300)
        chart.end_round(0, [2, 3])
    assert chart.vitals(THREE).round_trip == 300


def test_a_machine_counts_once_however_many_processes_it_has() -> None:
    weights = {1: 4, 2: 4, 3: 1, 4: 1, 5: 1, 6: 1}
    assert majority_value({1: 5, 2: 7, 3: 900, 4: 900, 5: 900, 6: 900}, weights) == 7
    assert majority_value({3: 1, 4: 1, 5: 1, 6: 1}, weights) is None
    conditions = {node: Condition(WELL, Symptom(Cause.DISK, 900) if node > 2 else None) for node in weights}
    assert sick_nodes(conditions, weights, ()).keys() == {3, 4, 5, 6}


@pytest.mark.parametrize("count", [1, 2, 3, 4, 5])
def test_as_many_nodes_are_sick_as_leave_a_majority(count: int) -> None:
    weights = dict.fromkeys(range(1, count + 1), 1)
    for states in product(("well", "ill", "dead", "excluded"), repeat=count):
        nodes = dict(zip(weights, states, strict=True))
        ill = Symptom(Cause.DISK, 900)
        conditions = {
            n: Condition(WELL, ill if state == "ill" else None) for n, state in nodes.items() if state != "dead"
        }
        sick = sick_nodes(conditions, weights, [n for n, state in nodes.items() if state == "excluded"])
        spare = states.count("well") + states.count("ill") - (count // 2 + 1)
        assert len(sick) == max(0, min(spare, states.count("ill")))
        assert all(nodes[node] == "ill" for node in sick)


def test_a_present_symptom_comes_before_one_that_is_over() -> None:
    over, present = Symptom(Cause.DISK, 900, is_over=True), Symptom(Cause.DELAY, 90)
    conditions = {1: Condition(WELL, over), 2: Condition(WELL), 3: Condition(WELL, present)}
    assert sick_nodes(conditions, THREE, ()) == {3: present}


@pytest.mark.parametrize("seed", range(10))
def test_nobody_falls_sick_when_all_disks_slow_down_at_once(seed: int) -> None:
    """Each node hears of the others up to a round later than it could."""
    choice, nodes = random.Random(seed), list(THREE)
    charts, diagnoses = {node: Chart(node) for node in nodes}, {node: Diagnosis() for node in nodes}
    told = {node: [Vitals(), Vitals()] for node in nodes}
    for number in range(60):
        for node in nodes:
            charts[node].end_round(choice.uniform(500, 700) if number % 30 > 10 else 2, nodes)
            own = charts[node].vitals(THREE)
            heard = {other: Condition(told[other][-choice.choice((1, 2)) if other < node else -1]) for other in nodes}
            diagnoses[node].end_round(symptom_of(own, majority_vitals(heard | {node: Condition(own)}, THREE)))
            told[node].append(own)
            assert diagnoses[node].symptom is None
