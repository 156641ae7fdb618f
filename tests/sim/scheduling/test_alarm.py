"""Clusters stay right when their statements are stopped where a server's alarm may stop them."""

from __future__ import annotations

from collections import Counter

import pytest

import shardforge.shard
from shardforge.sim import run
from tests.sim.seeds import assert_noticed


def packages_of(stops: Counter[str]) -> set[str]:
    return {module.split(".")[2] for module in stops if module.startswith("shardforge.sql.")}


def test_definitions_change_beside_statements_that_are_stopped_anywhere() -> None:
    report = run.simulate(0, minutes=0.01, workload="ddl", faults=(), nodes=1, alarm=True)
    assert report.violations == []
    assert report.answers
    assert packages_of(report.stops) >= {"parse", "bind", "plan", "execute", "ddl"}


@pytest.mark.slow
@pytest.mark.parametrize("workload", ["bank", "ddl", "definitions", "triggers", "families"])
def test_workloads_pass_under_faults_and_the_alarm(workload: str) -> None:
    report = run.simulate(2, minutes=0.15, workload=workload, alarm=True)
    assert report.violations == []
    assert report.stops


@pytest.mark.mutant
def test_an_alarm_that_stops_a_leader_amid_its_steps_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shardforge.shard, "INTERRUPTIBLE", True, raising=False)
    monkeypatch.setattr(shardforge, "CALLS_MAY_YIELD", True, raising=False)
    assert_noticed(by="during iteration", minutes=0.05, workload="bank", faults=(), nodes=1, alarm=True)
