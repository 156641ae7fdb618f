"""A standby shows only states of the first cluster, and is promoted with all commits up to its moment."""

from __future__ import annotations

import pytest

from shardforge.sim.run import simulate


@pytest.mark.parametrize("seed", [1])
def test_a_standby_follows_through_all_faults(seed: int) -> None:
    assert simulate(seed, minutes=0.25, workload="standby").violations == []
