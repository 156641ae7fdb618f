"""The simulator's workloads run on every node while real nodes are killed, paused, cut off and made sick.

`make chaos-soak` does the same for much longer.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.harnesses import process_chaos
from tests.e2e.harnesses.chaos import run
from tests.e2e.partitions import partitionable

pytestmark = pytest.mark.e2e


KINDS = ("kill the controller", "cut the controller", "pause", "split", "hang the disk of the controller")


@pytest.mark.slow
def test_nothing_is_wrong_while_nodes_are_disturbed(tmp_path: Path) -> None:
    with partitionable() as network:
        run(tmp_path, network, nodes=3, rounds=len(KINDS), seed=1, only=KINDS)


@pytest.mark.slow
@pytest.mark.parametrize("machines", [1, 3])
def test_no_read_of_a_copy_is_stale_while_single_processes_are_disturbed(tmp_path: Path, machines: int) -> None:
    """On one machine, a shard has one voter, whose lease has no end."""
    process_chaos.run(tmp_path, machines=machines, each=2, faults=("kill an owner", "stop a reader"), seed=1)
