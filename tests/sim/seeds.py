"""The search for a seed by which the simulator notices a broken build."""

from __future__ import annotations

import os
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.sim.run import simulate

TRIES = int(os.environ.get("SIM_TRIES", "60"))
HEAL_SECONDS = 30
"""A broken build may never heal, and every virtual second of waiting for it costs processor time."""


@patch("shardforge.sim.run.HEAL_SECONDS", HEAL_SECONDS)
def assert_noticed(first_seed: int = 0, *, by: str, minutes: float = 0.25, **how: Any) -> None:
    """Search for a violation that has the words `by`. `pytest -rP` tells which seed has found it.

    Any change of timing gives each seed another run. So choose faults under which most seeds do, or write a scene.
    """
    for seed in range(first_seed, first_seed + TRIES):
        if found := [one for one in simulate(seed, minutes=minutes, **how).violations if by in one]:
            print(f"noticed by seed {seed}: {found[0][:100]}")
            return
    pytest.fail(f"{TRIES} seeds found nothing wrong")
