"""Clusters stay right when their statements are stopped where a server's alarm may stop them.

A simulation switches between statements only at yield points. A server's alarm also switches at the start of any
function in a module that says INTERRUPTIBLE. Here a seeded count of calls takes the place of its timer. The count
depends on the build and on what the process has cached, so a failure may need the tests before it to appear again.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterator
from math import inf
from random import Random
from types import FrameType

import pytest

import shardforge.shard
from shardforge.adapters.alarm import may_stop
from shardforge.scheduler.slices import Scheduler
from shardforge.sim import run
from tests.sim.seeds import assert_noticed

CALLS_A_SLICE = 400
"""The mean number of calls before the alarm rings. Binding and planning a short statement take some thousands."""


class CountingAlarm:
    """Stops the preemptible work of a scheduler after a seeded number of calls, as soon as `may_stop` allows it."""

    def __init__(self, scheduler: Scheduler, seed: int, stops: Counter[str]) -> None:
        self._scheduler = scheduler
        self._dice = Random(seed)
        self._stops = stops
        self._calls_left = 0.0

    def set(self) -> None:
        """Begin to count. The scheduler calls this whenever preemptible work goes on."""
        self._calls_left = self._dice.expovariate(1 / CALLS_A_SLICE)
        sys.setprofile(self._look)

    def _look(self, frame: FrameType, event: str, _argument: object) -> None:
        scheduler = self._scheduler
        if scheduler.running is None:
            sys.setprofile(None)
        elif event == "call":
            self._calls_left -= 1
            if self._calls_left < 0 and scheduler.is_on_stack() and may_stop(frame):
                self._stops[frame.f_globals["__name__"]] += 1
                sys.setprofile(None)
                scheduler.ends = -inf
                sys.call_tracing(scheduler.yield_point, ())  # else no other work would be counted until this goes on


@pytest.fixture
def stops(monkeypatch: pytest.MonkeyPatch) -> Iterator[Counter[str]]:
    """Give every simulation an alarm, and count its stops by module."""
    counted: Counter[str] = Counter()
    plain_scheduler = run._scheduler

    def scheduler_with_alarm(seed: int) -> Scheduler:
        scheduler = plain_scheduler(seed)
        scheduler.watch = CountingAlarm(scheduler, seed, counted).set
        return scheduler

    monkeypatch.setattr(run, "_scheduler", scheduler_with_alarm)
    yield counted
    sys.setprofile(None)


def packages_of(stops: Counter[str]) -> set[str]:
    return {module.split(".")[2] for module in stops if module.startswith("shardforge.sql.")}


def test_definitions_change_beside_statements_that_are_stopped_anywhere(stops: Counter[str]) -> None:
    report = run.simulate(0, minutes=0.01, workload="ddl", faults=(), nodes=1)
    assert report.violations == []
    assert report.answers
    assert packages_of(stops) >= {"parse", "bind", "plan", "execute", "ddl"}


@pytest.mark.slow
@pytest.mark.parametrize("workload", ["bank", "ddl", "definitions", "triggers", "families"])
def test_workloads_pass_under_faults_and_the_alarm(workload: str, stops: Counter[str]) -> None:
    assert run.simulate(2, minutes=0.15, workload=workload).violations == []
    assert stops


@pytest.mark.mutant
@pytest.mark.interpreted
@pytest.mark.usefixtures("stops")
def test_an_alarm_that_stops_a_leader_amid_its_steps_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shardforge.shard, "INTERRUPTIBLE", True, raising=False)
    assert_noticed(by="during iteration", minutes=0.05, workload="bank", faults=(), nodes=1)
