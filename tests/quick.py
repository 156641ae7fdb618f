"""A plugin of pytest that chooses the tests of `make test` and `make test-ci`.

A test belongs to the quick suite unless there is a reason against it, so a new one runs by default. The costly tests
are listed in `costly.txt`, which `make costs` writes. The mark `quick` keeps a test in the suite whatever it costs.
`--suite=changed` adds the other tests of each file that differs from `--since`, or imports a module that does.
"""

from __future__ import annotations

import os
import re
import subprocess
from collections import Counter, defaultdict
from functools import cache
from statistics import mean

import pytest

from tests.mutants import changed_files, is_affected
from tests.paths import ROOT
from tests.programs import needed_by

COSTLY = ROOT / "tests" / "costly.txt"
CASE_SECONDS_MAX = 0.08
"""A test is costly if its cases take more processor time than this on average, on the source."""
RECENT_COMMITS = 150
RECENT_SECONDS_MAX = 2.0
"""A test of the last commits may take this much in all its cases, because recent code is the likeliest to break."""
REAL_PROCESSES = "tests/e2e/"
ALWAYS = ("tests/golden/", "tests/unit/storage/test_format_")
"""The recorded answers, and the data of earlier releases."""


def function_of(nodeid: str) -> str:
    """A test's id without the parameters of its case."""
    return nodeid.partition("[")[0]


@cache
def costly_tests() -> frozenset[str]:
    lines = COSTLY.read_text(encoding="utf-8").splitlines()
    found, file = set(), ""
    for line in lines:
        if line.startswith("  "):
            found.add(f"{file}::{line.strip()}")
        else:
            file = line
    return frozenset(found)


def reason_against(item: pytest.Item) -> str:
    """Why the quick suite leaves a test out, or an empty text if it runs the test."""
    if item.get_closest_marker("slow"):
        return "slow"
    if needed_by(item):
        return "with other programs"
    if item.get_closest_marker("mutant"):
        return "mutants"
    if item.get_closest_marker("costly"):
        return "costly"
    if item.get_closest_marker("quick") or item.nodeid.startswith(ALWAYS):
        return ""
    if item.nodeid.startswith(REAL_PROCESSES):
        return "with real processes"
    return "costly" if function_of(item.nodeid) in costly_tests() else ""


def summary(left_out: Counter[str]) -> list[str]:
    """The last lines of `make test`."""
    in_ci = ", ".join(f"{count} {reason}" for reason, count in left_out.most_common() if reason != "slow")
    return [
        f"`make test-ci` checks the types and the compiled build, and runs these if their code has changed: {in_ci}.",
        f"`make test-all` runs them all, and {left_out['slow']} slow tests.",
    ]


class Choice:
    """Deselects tests in the process that collects them. The counts travel to the main process."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._left_out: Counter[str] = Counter()

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        reasons = {item: reason_against(item) for item in items}
        self._left_out = Counter(filter(None, reasons.values()))
        chosen = {item for item in items if self._is_chosen(item, is_quick=not reasons[item])}
        self._config.hook.pytest_deselected(items=[item for item in items if item not in chosen])
        items[:] = [item for item in items if item in chosen]
        getattr(self._config, "workeroutput", {})["left_out"] = dict(self._left_out)

    def _is_chosen(self, item: pytest.Function, *, is_quick: bool) -> bool:
        option = self._config.option
        if option.suite == "changed":
            return is_quick or is_affected(item.module, changed_files(option.since or "HEAD"))
        return is_quick == (option.suite == "quick")

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node) -> None:
        self._left_out = Counter(getattr(node, "workeroutput", {}).get("left_out", self._left_out))

    @pytest.hookimpl(trylast=True)
    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._config.option.suite == "quick":
            terminalreporter.section("left out")
            for line in summary(self._left_out):
                terminalreporter.line(line)


class Recorder:
    """Measures each test with its fixtures and the processes that it has ended, and writes `costly.txt`."""

    def __init__(self, config: pytest.Config) -> None:
        self._is_main = not hasattr(config, "workerinput")
        self._began = 0.0
        self._cases: dict[str, list[float]] = defaultdict(list)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo[None]):
        report = yield
        if call.when == "teardown":
            report.test_seconds = sum(os.times()[:4]) - self._began
        return report

    def pytest_runtest_logstart(self) -> None:
        self._began = sum(os.times()[:4])

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.when == "teardown":
            self._cases[function_of(report.nodeid)].append(report.test_seconds)

    def pytest_sessionfinish(self) -> None:
        if self._is_main:
            COSTLY.write_text(listing(self._cases, older_tests()), encoding="utf-8")


def older_tests() -> set[str]:
    """The names of the tests that are not recent."""
    words = ["git", "grep", "-h", "def test_", f"HEAD~{RECENT_COMMITS}", "--", "tests"]
    return set(re.findall(r"def (test_\w+)", subprocess.check_output(words, cwd=ROOT, text=True)))


def listing(cases: dict[str, list[float]], older: set[str]) -> str:
    """The text of `costly.txt`, from the seconds of each test's cases."""
    files: dict[str, list[str]] = defaultdict(list)
    for test, seconds in sorted(cases.items()):
        file, _, name = test.partition("::")
        is_affordable = mean(seconds) <= CASE_SECONDS_MAX or (name not in older and sum(seconds) <= RECENT_SECONDS_MAX)
        if not is_affordable and not test.startswith(ALWAYS):
            files[file].append(f"  {name}\n")
    return "".join(f"{file}\n{''.join(names)}" for file, names in files.items())


def pytest_addoption(parser: pytest.Parser) -> None:
    suites = "the tests of `make test`, the others, or the former and those of changed code"
    parser.addoption("--suite", choices=("quick", "rest", "changed"), help=suites)
    parser.addoption("--record-costly", action="store_true", help="write tests/costly.txt from this run")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.suite:
        config.pluginmanager.register(Choice(config))
    if config.option.record_costly:
        config.pluginmanager.register(Recorder(config))
