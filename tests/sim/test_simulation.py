"""Seeded simulations of whole clusters under mixed faults.

SIM_SEEDS sets how many runs there are (default 100), from SIM_FIRST_SEED on.
"""

from __future__ import annotations

import itertools
import os
import subprocess
import sys

import pytest

from shardforge.sim import traffic
from shardforge.sim.faults import KINDS
from shardforge.sim.run import Report, simulate
from shardforge.sim.workloads.basic import WORKLOADS
from tests.inprocess import turn_fast_paths_off
from tests.sim.seeds import assert_noticed
from tests.slow import slow_after

SEEDS = int(os.environ.get("SIM_SEEDS", "100"))
FIRST_SEED = int(os.environ.get("SIM_FIRST_SEED", "1"))
BATCH = 10
MINUTES = 0.15
NODES = (3, 5, 3, 7)
"""Sizes in turn; a shard has three replicas in each."""


def _simulate(seed: int) -> Report:
    names = list(WORKLOADS)
    return simulate(seed, minutes=0.2, workload=names[seed % len(names)], nodes=NODES[seed // 5 % 4])


@pytest.mark.slow
@pytest.mark.parametrize("first", range(FIRST_SEED, FIRST_SEED + SEEDS, BATCH))
def test_nothing_is_wrong_under_any_fault(first: int) -> None:
    answered = []
    for seed in range(first, min(first + BATCH, FIRST_SEED + SEEDS)):
        report = _simulate(seed)
        assert not report.violations, report
        assert report.answers["ok"] > 10, report
        answered.append(report.answers["ok"])
    assert sum(answered) > 50 * len(answered), "where little is done, little can go wrong"


@pytest.mark.parametrize("workload", slow_after(0, WORKLOADS))
def test_nothing_is_wrong_without_fast_paths(workload: str, monkeypatch: pytest.MonkeyPatch) -> None:
    turn_fast_paths_off(monkeypatch)
    report = simulate(FIRST_SEED + list(WORKLOADS).index(workload), minutes=0.2, workload=workload)
    assert not report.violations, report
    assert report.answers["ok"] > 10, report


def test_without_faults_nobody_is_refused_and_nothing_is_unknown() -> None:
    report = simulate(1, minutes=MINUTES, workload="counter", faults=())
    assert not report.violations
    assert set(report.answers) == {"ok"}


@pytest.mark.parametrize("workload", slow_after(1, ["counter", "ddl"]))
def test_asynchronous_replication_loses_nothing_without_faults(workload: str) -> None:
    report = simulate(2, minutes=MINUTES, workload=workload, faults=(), asynchronous=True)
    assert not report.violations


@pytest.mark.parametrize("seed", slow_after(1, range(8)))
def test_asynchronous_replication_keeps_transactions_whole_under_any_fault(seed: int) -> None:
    # A node that was cut off and comes back must not read on in a past of which versions were removed.
    for workload in ("bank", "once"):
        report = simulate(seed, minutes=MINUTES, workload=workload, asynchronous=True)
        assert not report.violations, report


@pytest.mark.slow
def test_asynchronous_replication_loses_nothing_that_anybody_saw() -> None:
    for seed, faults in ((6, tuple(KINDS)), *((s, ("partition", "crash")) for s in range(6))):
        report = simulate(seed, minutes=MINUTES, workload="followed", nodes=4, faults=faults, asynchronous=True)
        assert not report.violations, report


@pytest.mark.slow
def test_asynchronous_replication_may_lose_with_its_leader_what_it_acknowledged() -> None:
    assert_noticed(0, workload="counter", faults=("partition",), by="a read saw", asynchronous=True)


def test_every_deadlock_across_nodes_ends_with_a_victim() -> None:
    report = simulate(1, minutes=0.1, workload="deadlocks", faults=())
    assert not report.violations
    assert set(report.answers) == {"ok", "refused"}


def test_no_process_takes_part_in_most_messages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(traffic, "PHASE_SECONDS", 0.3)
    measured = traffic.measure(1, nodes=8, shards=16)
    assert not measured.violations
    load = measured.phases[-1]
    assert load.transactions > 100
    assert load.busiest("Allocate") == (load.controller, 0.5)
    assert load.busiest()[1] < 0.25


@pytest.mark.interpreted
@pytest.mark.costly
def test_a_seed_names_one_run_on_a_slow_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    """The server times statements by the real clock, and logging a slow one passes yield points."""
    fast = simulate(7, minutes=0.02, workload="ddl")
    monkeypatch.setattr("shardforge.server.pgwire.conversation.perf_counter", itertools.count(1e9, 60).__next__)
    assert simulate(7, minutes=0.02, workload="ddl") == fast


@pytest.mark.slow
def test_a_seed_names_one_run_in_every_process() -> None:
    program = (
        "from shardforge.sim.run import simulate\n"
        "for work in ('append', 'ddl'):\n"
        "    print(simulate(7, minutes=0.1, workload=work, nodes=5))"
    )
    said = {
        subprocess.run(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": salt},
            check=True,
            capture_output=True,
            text=True,
            timeout=120,
        ).stdout
        for salt in ("0", "4711")
    }
    assert len(said) == 1
    assert "trace=" in said.pop()


@pytest.mark.parametrize("first", slow_after(0, range(1, 25, 6)))
def test_transactions_that_stream_their_writes_are_like_others(first: int) -> None:
    names = sorted(WORKLOADS)
    for seed in range(first, first + 6):
        workload, nodes = names[seed % len(names)], NODES[seed % 4]
        report = simulate(seed, minutes=MINUTES, workload=workload, nodes=nodes, streaming=True)
        assert not report.violations, report
        assert report.answers["ok"] > 10, report
