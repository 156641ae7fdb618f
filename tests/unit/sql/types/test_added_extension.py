"""One module and its catalog rows add a type, functions and operator classes, with no change to the product."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

from shardforge.sql import pgdata
from shardforge.sql.pgdata.modules import register

COMMAND: Final = """
from shardforge.sql.pgdata.modules import register
register("tests.added_extension.colours")
import pytest
pytest.main()
"""


def test_an_extension_cannot_be_registered_after_the_rows_were_read() -> None:
    assert pgdata.extensions()
    with pytest.raises(RuntimeError, match="must be registered before"):
        register("tests.added_extension.colours")


@pytest.mark.costly
@pytest.mark.interpreted
def test_queries_indexes_large_copies_backups_and_verify_work_with_an_added_extension() -> None:
    """The catalog rows are read once per process, so the scenes need a process of their own."""
    finished = subprocess.run(
        [
            sys.executable,
            "-c",
            COMMAND,
            "-q",
            "--tb=short",
            "-p",
            "no:cacheprovider",
            "tests/added_extension/scenes.py",
        ],
        cwd=Path(__file__).parents[4],
        capture_output=True,
        text=True,
        check=False,
    )
    assert "8 passed" in finished.stdout, finished.stdout + finished.stderr
