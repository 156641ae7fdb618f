"""Locates the bundled libraries, whose version affects stored data and so must be identical on every node.

A pinned dependency would conflict with an application's own. Each wheel therefore contains private copies, in a
directory that cannot be imported (`build_backend.py`). An uninstalled source tree finds the same versions among the
libraries from the lock file. Invariant: no other version is ever used.
"""

from __future__ import annotations

import sys
from functools import cache
from pathlib import Path
from typing import Final

from shardforge.errors import QueryError

FOLDER: Final = "shardforge.bundled"
RELEASES: Final = {"snowballstemmer": "2.2.0", "tzdata": "2026.6"}
"""Must match the pins of `[build-system]` in `pyproject.toml`."""


@cache
def package_folder(name: str) -> Path:
    """Return the directory of the pinned version of package `name`. Raises QueryError 58P01."""
    version = RELEASES[name]
    entries = [Path(__file__).parent.parent, *map(Path, sys.path)]
    for folder in (*(entry / FOLDER for entry in entries), *entries):
        if (folder / f"{name}-{version}.dist-info").is_dir():
            return (folder / name).absolute()
    hint = "Reinstall ShardForge with pip, or run `make setup` in its source tree."
    raise QueryError(f"this installation lacks its copy of {name} {version}", "58P01", hint=hint)
