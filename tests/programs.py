"""A plugin of pytest for the mark `needs("psql", ...)`, by which a test declares the programs that it starts.

A missing program skips the test. With `TEST_PROGRAMS=required`, as under `.ci/run`, it fails the test.
"""

from __future__ import annotations

import os
import shutil

import pytest


def needed_by(item: pytest.Item) -> list[str]:
    """The programs that a test, its class or its file declares."""
    return [program for mark in item.iter_markers("needs") for program in mark.args]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if missing := ", ".join(program for program in needed_by(item) if shutil.which(program) is None):
        if os.environ.get("TEST_PROGRAMS") == "required":
            pytest.fail(f"not installed: {missing}", pytrace=False)
        pytest.skip(f"not installed: {missing}")
