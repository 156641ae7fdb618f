"""The limits that tests shrink."""

from __future__ import annotations

import os
import re
import subprocess
import sys

import pytest

from shardforge import limits
from tests.paths import ROOT


@pytest.mark.parametrize(
    ("choice", "small"),
    [("", ""), ("all", "a.b.X a.bc.X"), ("a.b", "a.b.X"), ("a,-a.b", "a.bc.X"), ("7,-a,a.b.X", "a.b.X")],
)
def test_the_last_term_that_applies_decides(choice: str, small: str) -> None:
    assert [name for name in ("a.b.X", "a.bc.X") if limits.is_small(name, choice)] == small.split()


@pytest.mark.parametrize(("choice", "value"), [("all", 9), ("a", 9), ("1,2,3", 9), ("a.X", 1), ("a.X,-a", 9)])
def test_a_limit_that_shapes_the_cluster_is_small_only_by_its_name(choice: str, value: int, monkeypatch) -> None:
    monkeypatch.setattr(limits, "CHOICE", choice)
    monkeypatch.setattr(limits, "_shrunk", {})
    assert limits.declare("a", "X", 9, small=1, by_name_only=True) == value


def test_a_few_seeds_give_every_combination_of_three_limits() -> None:
    assert len({tuple(limits.is_small(name, str(seed)) for name in "abc") for seed in range(50)}) == 8


def test_each_limit_is_declared_under_its_own_name() -> None:
    for file in (ROOT / "src" / "shardforge").glob("*/**/*.py"):
        source = file.read_text(encoding="utf-8")
        if count := source.count("limits.declare("):
            named = re.findall(r'(?m)^(\w+)(?:: Final)? = limits\.declare\(\s*__name__, "\1",', source)
            assert len(named) == count, file


def test_a_new_process_has_the_chosen_limits_and_those_that_depend_on_them() -> None:
    program = "from shardforge.shard.state.weights import DENSE, limits; print(DENSE, limits.report())"
    name = "shard.state.weights.LARGE"
    said = subprocess.check_output([sys.executable, "-c", program], env=os.environ | {limits.VARIABLE: name}, text=True)
    assert said == f"12 {limits.VARIABLE}={name} has shrunk these limits: {name}=3\n"
