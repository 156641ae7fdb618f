"""A plugin of pytest that ends each run with its processor time: by folder, and for the ten costliest files.

A file's time includes that of the processes which its tests start. The budgets are those of CONTRIBUTING.md.
They fail no run, because the time depends on the machine.
"""

from __future__ import annotations

import json
import os
import re
from collections import Counter, defaultdict
from contextlib import suppress
from pathlib import Path

import pytest

from tests.paths import ROOT

COLLECTING = "collecting the tests"
FILES_SHOWN = 10


def processor_seconds() -> float:
    """The time of this process and of all below it, living or ended. Only Linux tells that of the living ones."""
    children: dict[int, list[tuple[int, int]]] = defaultdict(list)
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):  # it has ended since
            fields = stat.read_bytes().rpartition(b")")[2].split()
            children[int(fields[1])].append((int(stat.parent.name), sum(map(int, fields[11:15]))))

    def ticks_below(parent: int) -> int:
        return sum(ticks + ticks_below(child) for child, ticks in children[parent])

    return sum(os.times()[:4]) + ticks_below(os.getpid()) / os.sysconf("SC_CLK_TCK")


def budgets() -> dict[str, int]:
    """The seconds that each folder may take in `make test-ci`."""
    rows = re.findall(r"^\| `(tests/\w+)` \|.*\| (\d+) s \|$", (ROOT / "CONTRIBUTING.md").read_text(), re.MULTILINE)
    return {folder: int(seconds) for folder, seconds in rows}


def summary(files: Counter[str], limits: dict[str, int]) -> list[str]:
    """The lines of the report. `limits` has the budgets of folders."""
    folders: Counter[str] = Counter()
    for file, seconds in files.items():
        folders["/".join(file.split("/")[:2])] += seconds
    lines = []
    for folder, seconds in folders.most_common():
        limit = limits.get(folder)
        remark = "" if limit is None else f"{'OVER ' * (seconds > limit)}its budget is {limit} s"
        lines.append(f"{seconds:7.0f} s  {folder:24}{remark}".rstrip())
    lines += [f"{files.total():7.0f} s  in all", "", "The costliest files:"]
    costliest = [(file, seconds) for file, seconds in files.most_common() if file != COLLECTING][:FILES_SHOWN]
    return lines + [f"{seconds:7.0f} s  {file}" for file, seconds in costliest]


class Meter:
    """Measures in the process that runs the tests. The figures travel to the main process in the tests' reports."""

    def __init__(self) -> None:
        self._counted = 0.0
        self._unreported: Counter[str] = Counter()
        self._ends_file = False

    def _charge(self, name: str) -> None:
        now = processor_seconds()
        self._unreported[name] += now - self._counted
        self._counted = now

    def pytest_collection_finish(self) -> None:
        self._charge(COLLECTING)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_teardown(self, item: pytest.Item, nextitem: pytest.Item | None) -> None:
        self._ends_file = nextitem is None or nextitem.path != item.path

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]):
        report = yield
        if call.when == "teardown" and self._ends_file:  # a look at all processes is too dear for each test
            self._charge(item.nodeid.partition("::")[0])
            report.processor_seconds, self._unreported = dict(self._unreported), Counter()
        return report


class Account:
    """Adds up in the main process."""

    def __init__(self, ledger: Path | None, *, has_budgets: bool) -> None:
        """`ledger`: a file in which several runs of pytest add up their times."""
        self._ledger = ledger
        self._has_budgets = has_budgets
        self._files: Counter[str] = Counter(json.loads(ledger.read_text()) if ledger and ledger.exists() else {})

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._files.update(getattr(report, "processor_seconds", {}))

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._ledger:
            self._ledger.write_text(json.dumps(self._files, indent=1))
        terminalreporter.section("processor time")
        for line in summary(self._files, budgets() if self._has_budgets else {}):
            terminalreporter.line(line)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--costs", type=Path, help="a JSON file to which the processor time of each test file is added")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(Meter())
    if not hasattr(config, "workerinput"):
        is_quick = config.option.markexpr.startswith("not slow")
        config.pluginmanager.register(Account(config.option.costs, has_budgets=is_quick))
