"""A plugin of pytest that runs a mutant only when something that it depends on has changed.

A mutant is a test that breaks the product on purpose, and expects the simulator to notice. It tests the tests, so it
seldom has news. With `--since COMMIT`, every mutant still applies its patch, which fails if the code has moved on.
It goes on to its simulation only if one of these differs from that commit: the simulator, the test's file, or a
module that this file imports.
"""

from __future__ import annotations

import ast
import inspect
import subprocess
from collections.abc import Iterator
from functools import cache
from types import ModuleType
from unittest.mock import patch

import pytest

from tests.paths import ROOT

SIMULATOR = "src/shardforge/sim/"


class PatchApplied(BaseException):
    """Ends a mutant where its simulation would begin. The test's own `pytest.raises` does not catch it."""


@cache
def changed_files(commit: str) -> frozenset[str] | None:
    """The files that differ from a commit, or are new. None if git cannot tell."""
    found: list[str] = []
    for question in (("diff", "--name-only", "--relative", commit), ("ls-files", "--others", "--exclude-standard")):
        try:
            found += subprocess.check_output(("git", *question), cwd=ROOT, text=True).splitlines()
        except OSError, subprocess.CalledProcessError:
            return None
    return frozenset(found)


def files_used_by(module: ModuleType) -> set[str]:
    """The module's own file, and those from which it has imported anything."""
    names = {module.__name__}
    for node in ast.walk(ast.parse(inspect.getsource(module))):  # inspecting the imported objects would load lazy ones
        if isinstance(node, ast.Import):
            names |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            names |= {node.module, *(f"{node.module}.{alias.name}" for alias in node.names)}
    paths = [f"{'src/' * name.startswith('shardforge')}{name.replace('.', '/')}" for name in names]
    return {path + ending for path in paths for ending in (".py", "/__init__.py")}


@cache
def is_affected(module: ModuleType, changed: frozenset[str] | None) -> bool:
    """Whether a test file, or a module that it imports, may have changed."""
    return changed is None or (bool(changed) and not changed.isdisjoint(files_used_by(module)))


def is_due(module: ModuleType, changed: frozenset[str] | None) -> bool:
    """Whether the mutants of a test file have to run."""
    return is_affected(module, changed) or any(file.startswith(SIMULATOR) for file in changed)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Function) -> Iterator[None]:
    since = item.config.option.since
    if not since or not item.get_closest_marker("mutant") or is_due(item.module, changed_files(since)):
        return (yield)
    try:
        with patch("shardforge.sim.run.SimLoop", side_effect=PatchApplied):
            return (yield)
    except PatchApplied:
        item.user_properties.append(("mutant", "only applied"))


def pytest_report_teststatus(report: pytest.TestReport) -> tuple[str, str, str] | None:
    """A mutant that has not run is not counted as passed."""
    if report.when == "call" and report.passed and ("mutant", "only applied") in report.user_properties:
        return "mutants only applied", "m", "ONLY APPLIED"
    return None


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--since", metavar="COMMIT", help="mutants and --suite=changed need a difference from COMMIT")
