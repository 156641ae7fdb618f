"""The plugins of these tests: processor time, the choice of tests and mutants, programs, the check of patches."""

import asyncio
import os
import subprocess
import sys
from collections import Counter
from contextlib import suppress

import pytest

from shardforge.scheduler import sliced
from shardforge.shard.host.lease import Lease
from shardforge.shard.leader import garbage
from shardforge.sql.ddl.tables import alter_options
from shardforge.telemetry.counters import COMPILED
from tests import costs, mutants, quick
from tests.asynchronous import async_fixture, call_with_fixtures
from tests.paths import ROOT
from tests.sim import test_splits
from tests.sim.mutation import CrashedMutantError, mutated


def test_every_folder_of_tests_has_a_budget():
    folders = {file.relative_to(ROOT).parts[1] for file in ROOT.glob("tests/*/**/test_*.py")}
    assert set(costs.budgets()) == {f"tests/{folder}" for folder in folders}


def test_the_account_names_a_folder_that_is_over_its_budget_and_ten_files():
    files = Counter({f"tests/unit/sql/test_{n}.py": n for n in range(12)} | {"tests/sim/test_a.py": 5})
    lines = [line.split(maxsplit=2) for line in costs.summary(files, {"tests/unit": 60, "tests/sim": 5})]
    assert [" ".join(line[2].split()) for line in lines[:2]] == [
        "tests/unit OVER its budget is 60 s",
        "tests/sim its budget is 5 s",
    ]
    assert [line[0] for line in lines[:3]] == ["66", "5", "71"]
    assert [line[0] for line in lines[5:]] == ["11", "10", "9", "8", "7", "6", "5", "5", "4", "3"]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells the time of living processes")
def test_the_time_of_a_living_child_counts():
    program = "import time\nwhile time.process_time() < 0.3: pass\nprint(flush=True)\ninput()"
    before = costs.processor_seconds()
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        assert costs.processor_seconds() - before > 0.25
        child.communicate(b"\n")


SAMPLE = """
import pytest
def test_new(): pass
@pytest.mark.slow
def test_slow(): pass
@pytest.mark.needs("no-such-program")
def test_with_a_program(): pass
"""


def run_sample(folder, *options, programs=""):
    (folder / "test_sample.py").write_text(SAMPLE)
    variables = {
        **os.environ,
        "PYTHONPATH": str(ROOT),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "TEST_PROGRAMS": programs,
    }
    words = [sys.executable, "-m", "pytest", "-q", "-p", "tests.programs", "-p", "tests.quick", *options]
    return subprocess.run(words, cwd=folder, env=variables, capture_output=True, text=True, check=False).stdout


def test_the_quick_suite_runs_a_new_test_and_says_what_it_has_left_out(tmp_path):
    said = run_sample(tmp_path, "--suite=quick")
    assert "1 passed, 2 deselected" in said
    assert "has changed: 1 with other programs.\n`make test-all` runs them all, and 1 slow tests.\n" in said


@pytest.mark.parametrize(("programs", "outcome"), [("", "1 skipped"), ("required", "1 error")])
def test_a_missing_program_skips_a_test_but_fails_it_in_ci(tmp_path, programs, outcome):
    said = run_sample(tmp_path, "--suite=rest", "-m", "not slow", programs=programs).splitlines()[-1]
    assert outcome in said
    assert "2 deselected" in said


@pytest.mark.needs("git")
@pytest.mark.parametrize(("since", "outcome"), [("HEAD", "1 passed, 2 deselected"), ("unknown", "2 passed, 1 skipped")])
def test_an_expensive_test_runs_in_ci_only_if_its_code_may_have_changed(tmp_path, since, outcome):
    assert outcome in run_sample(tmp_path, "-p", "tests.mutants", "--suite=changed", f"--since={since}")


def test_the_list_of_costly_tests_goes_by_the_average_case_and_spares_recent_ones():
    seconds = {"many": [0.01] * 500, "old": [1.0], "recent": [1.0], "recent_and_long": [1.0] * 3}
    cases = {f"tests/unit/a.py::{name}": taken for name, taken in seconds.items()} | {"tests/golden/b.py::old": [9.0]}
    assert quick.listing(cases, {"many", "old"}) == "tests/unit/a.py\n  old\n  recent_and_long\n"


@pytest.mark.parametrize(
    ("changed", "is_due"),
    [
        ("src/shardforge/shard/leader/service.py", True),  # it has the function that a mutant changes
        ("src/shardforge/sim/network.py", True),
        ("tests/sim/scenes.py", True),
        ("tests/sim/test_splits.py", True),
        ("src/shardforge/cli/main.py", False),
        ("tests/sim/test_merges.py", False),
    ],
)
def test_a_mutant_runs_when_its_code_its_scene_or_the_simulator_has_changed(changed, is_due):
    assert mutants.is_due(test_splits, frozenset({changed})) is is_due


def test_all_mutants_run_when_git_cannot_tell_what_has_changed():
    assert mutants.is_due(test_splits, mutants.changed_files("no such commit"))


@pytest.mark.skipif(not COMPILED, reason="not the compiled build")
def test_a_patch_that_the_compiled_build_would_ignore_fails(monkeypatch):
    for owner, name in ((sliced, "PIECE"), (garbage, "STONES_US"), (garbage, "note_superseded"), (Lease, "held")):
        with pytest.raises(pytest.fail.Exception, match="mark the test as interpreted"):
            monkeypatch.setattr(owner, name, None)
    monkeypatch.setattr(garbage, "QUEUE_MAX", 0)
    monkeypatch.setattr(alter_options, "_check_shard_column", None)


def _shout(text: str) -> str:
    with suppress(Exception):  # as a job does that logs its failure
        return text.upper()
    return ""


@pytest.mark.parametrize("piece", ["txet.upper()", "text.uper()", "text.upper(1)", "[txet for _ in text]"])
def test_a_mutant_that_only_crashes_is_refused(piece: str):
    with pytest.raises(CrashedMutantError), mutated(_shout, "text.upper()", piece):
        assert _shout("a") != "A"
    with mutated(_shout, "text.upper()", "text.upper() * 2"):
        assert _shout("a") == "AA"


@async_fixture
async def events():
    seen = ["begun"]
    try:
        yield seen
    finally:
        seen.append("ended")


def test_an_asynchronous_fixture_begins_once_and_ends_without_hiding_a_failure(events) -> None:
    async def fail(first, second) -> None:
        assert first is second
        raise LookupError(first)

    with pytest.raises(LookupError, match=r"\['begun', 'ended'\]"):
        asyncio.run(call_with_fixtures(fail, {"first": events, "second": events}))
