"""The search for a seed by which the simulator notices a broken build."""

from __future__ import annotations

from typing import Any

import pytest

from shardforge.sim.run import simulate

TRIES = 60


def assert_noticed(first_seed: int, **how: Any) -> None:
    """Any change of timing gives each seed another run. When a search gets long, `pytest -rP` tells where to begin."""
    for seed in range(first_seed, first_seed + TRIES):
        if simulate(seed, minutes=0.25, **how).violations:
            print(f"noticed by seed {seed}")
            return
    pytest.fail(f"{TRIES} seeds found nothing wrong")
