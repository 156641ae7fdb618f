"""The random runs of CI: every workload once, among all faults.

Splits, merges, moves, snapshots, disks and membership share these runs. Their own searches are in `make test-all`.
"""

from __future__ import annotations

from collections import Counter

import pytest

from shardforge.sim.faults import KINDS
from shardforge.sim.run import simulate
from shardforge.sim.workloads.basic import WORKLOADS
from tests.sim.drains import draining

MINUTES = 0.15
NODES = (3, 5, 3, 4)
RARE_FAULTS = ("split", "merge", "move", "snapshot", "damage", "drain", "clone")
"""These need the right moment, so they are tried three times as often as the others."""
PROBES = {
    "a shard was split": lambda report, _: report.splits,
    "two shards were merged": lambda report, _: report.merges,
    "a shard was moved": lambda report, _: report.moves,
    "a snapshot was cut off": lambda report, _: report.interruptions,
    "a disk lost bytes of a replica": lambda report, _: report.damages,
    "a copy of a disk was refused, or took over": lambda report, _: report.refused_copies + report.takeovers,
    "a node was told to leave": lambda _, drained: len(drained),
}
TIMES_MIN = 2


@pytest.mark.quick
def test_nothing_is_wrong_in_one_run_under_all_faults() -> None:
    report = simulate(0, minutes=MINUTES, workload="bank+append")
    assert not report.violations, report
    assert min(report.answers["ok"], report.faults) > 0, report


def test_nothing_is_wrong_in_runs_that_reach_every_probe() -> None:
    """Any change of timing gives a seed another run. So further seeds follow while a probe is missed."""
    names, reached = list(WORKLOADS), Counter()
    for seed in range(3 * len(names)):
        with draining() as drained:
            workload, nodes = names[seed % len(names)], NODES[seed % len(NODES)]
            report = simulate(seed, minutes=MINUTES, workload=workload, nodes=nodes, faults=(*KINDS, *RARE_FAULTS * 2))
        assert not report.violations, report
        assert report.answers.get("ok"), report
        reached.update({probe: count(report, drained) for probe, count in PROBES.items()})
        missed = [probe for probe in PROBES if reached[probe] < TIMES_MIN]
        if not missed and seed + 1 >= len(names):
            break
    assert not missed, reached
