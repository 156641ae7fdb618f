"""One module and its catalog rows add a type, functions and operator classes, with no change to the product."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.costly
@pytest.mark.interpreted
def test_queries_indexes_large_copies_backups_and_verify_work_with_an_added_extension() -> None:
    """The catalog rows are read once per process, so the scenes need a process of their own."""
    finished = subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "-q",
            "--tb=short",
            "-p",
            "no:cacheprovider",
            "tests/added_extension/scenes.py",
        ],
        cwd=Path(__file__).parents[4],
        env={**os.environ, "TEST_SHARDFORGE_EXTENSIONS": "tests.added_extension.colours"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "6 passed" in finished.stdout, finished.stdout + finished.stderr
