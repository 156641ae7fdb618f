"""Nodes that are told to leave, and are taken back, under faults: replicas move all the time, and nothing is wrong."""

from __future__ import annotations

import os

import pytest

from shardforge.sim import run
from shardforge.sim.faults import KINDS
from shardforge.sim.workloads.basic import WORKLOADS
from tests.sim.drains import draining

MINUTES = 0.25
FIRST_SEED = 26
SEEDS = int(os.environ.get("SIM_SEEDS", "100")) // 4
"""Among them 40: a leader whose transfer came to nothing had no lease any more, and nobody served."""


def simulate(seed: int) -> run.Report:
    names = list(WORKLOADS)
    kinds = [*KINDS, "drain", "drain", "drain", "drain"]
    return run.simulate(
        seed, minutes=MINUTES, workload=names[seed % len(names)], faults=kinds, nodes=(5, 4, 7)[seed % 3]
    )


@pytest.mark.slow
@pytest.mark.parametrize("first", range(FIRST_SEED, FIRST_SEED + SEEDS, 5))
def test_replicas_may_always_move(first: int) -> None:
    for seed in range(first, first + 5):
        with draining():
            report = simulate(seed)
        assert not report.violations, report
