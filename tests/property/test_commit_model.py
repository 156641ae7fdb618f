"""The model of the commit protocol keeps its promises, and needs each of its rules for that."""

import re

import pytest

from tests.paths import ROOT
from tests.property.commit_model.mutants import MUTANTS
from tests.property.commit_model.schedules import THEMES, run


@pytest.mark.parametrize("theme", THEMES)
@pytest.mark.parametrize("seeds", [range(100), pytest.param(range(100, 3000), marks=pytest.mark.slow)])
def test_no_schedule_breaks_the_protocol(theme: str, seeds: range) -> None:
    assert {seed: violation for seed in seeds if (violation := run(theme, seed))} == {}


@pytest.mark.parametrize("mutant", MUTANTS)
def test_a_schedule_notices_a_missing_rule(mutant: str) -> None:
    theme, seed, violation = MUTANTS[mutant]
    assert run(theme, seed) is None
    assert run(theme, seed, mutant) == violation


def test_every_rule_has_its_schedule() -> None:
    files = (ROOT / "tests" / "property" / "commit_model").glob("*.py")
    source = "".join(file.read_text(encoding="utf-8") for file in files)
    assert set(re.findall(r'\.broken\("(.+?)"\)', source)) == set(MUTANTS)
