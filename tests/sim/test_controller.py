"""The cluster's controller under faults, as nodes run it: a mistake is reported, and it ends with its term.

A build whose controller outlived its term once hung real nodes, and no simulation could tell: it ran a copy.
"""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import pytest

from shardforge.node.controller.splits import ShardSplitter
from shardforge.sim.run import Report, simulate

SEEDS = range(3)
FAULTS = ("crash", "partition", "pause")


def report_of(seed: int) -> Report:
    """A run in which one member of the controller fails in the moment that it is cancelled, once."""
    failed: list[ShardSplitter] = []

    async def failing(watch: ShardSplitter) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            if not failed:
                failed.append(watch)
                raise RuntimeError("a mistake")

    with patch.object(ShardSplitter, "run", failing):
        report = simulate(seed, minutes=0.25, faults=FAULTS, workload="counter")
    assert failed
    return report


@pytest.mark.parametrize("seed", SEEDS)
def test_a_supervisor_that_fails_while_it_is_ended_is_reported_and_ends(seed: int) -> None:
    [violation] = report_of(seed).violations
    assert violation.startswith('the job "splits" has failed')
    assert "a mistake" in violation
