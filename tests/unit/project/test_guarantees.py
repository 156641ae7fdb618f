"""Each promise on the page of guarantees names a test or a soak, and all that the page names exist."""

from __future__ import annotations

import re

import pytest

from tests.e2e.soaks.rows import SEARCHES, SOAKS
from tests.paths import ROOT

PAGE = (ROOT / "docs" / "reference" / "guarantees.md").read_text(encoding="utf-8")
TEST = re.compile(r'\]\(\.\./\.\./(tests/[\w/]+\.py) "(test_\w+)"\)')
SOAK = re.compile(r"`make soak SOAK=([\w-]+)`")


def test_each_promise_names_a_test_or_a_soak() -> None:
    rows = [line for line in PAGE.splitlines() if line.startswith("| ") and line != "| Promise | Test |"]
    assert rows
    assert not [row for row in rows if not (TEST.search(row) or SOAK.search(row))]


@pytest.mark.parametrize(("file", "name"), sorted(set(TEST.findall(PAGE))))
def test_a_named_test_exists(file: str, name: str) -> None:
    source = (ROOT / file).read_text(encoding="utf-8")
    assert name in re.findall(r"^(?:async )?def (\w+)\(", source, re.MULTILINE)


def test_the_named_soaks_exist() -> None:
    assert set(SOAK.findall(PAGE)) <= {*SOAKS, *SEARCHES}


def test_the_nightly_workflow_runs_the_slow_tests_and_the_named_soaks() -> None:
    workflow = (ROOT / ".github" / "workflows" / "nightly.yml").read_text(encoding="utf-8")
    assert "- .ci/run test-all\n" in workflow
    assert set(SOAK.findall(PAGE)) <= set(re.findall(r"- SOAK=(\S+) .ci/run soak", workflow))
