"""Searches for a seed that notices a broken build, or that reaches something rare."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

import pytest

from shardforge.sim.run import Report, simulate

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


def assert_sound(first_seed: int = 0, *, until: Callable[[Report], object], **how: Any) -> None:
    """Search for a run that reaches what the test is about. No run on the way may have a violation."""
    for seed in range(first_seed, first_seed + TRIES):
        report = simulate(seed, **how)
        assert not report.violations, report
        if until(report):
            return
    pytest.fail(f"{TRIES} seeds have not reached it")
