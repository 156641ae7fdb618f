"""Libraries whose release decides what is stored, so that every node must use exactly the same one.

A pinned dependency would collide with an application's own. So each wheel has private copies in a folder that cannot be
imported (`build_backend.py`). A source tree that is not installed finds the same releases among the lock's libraries.
Invariant: no other release is ever used.
"""

from __future__ import annotations

import sys
from functools import cache
from pathlib import Path
from typing import Final

from shardforge.errors import QueryError

FOLDER: Final = "shardforge.bundled"
RELEASES: Final = {"snowballstemmer": "2.2.0", "tzdata": "2026.6"}
"""They equal the pins of `[build-system]` in `pyproject.toml`."""


@cache
def package_folder(name: str) -> Path:
    """The folder of the package `name`, in its pinned release. Raises QueryError 58P01."""
    version = RELEASES[name]
    entries = [Path(__file__).parent.parent, *map(Path, sys.path)]
    for folder in (*(entry / FOLDER for entry in entries), *entries):
        if (folder / f"{name}-{version}.dist-info").is_dir():
            return (folder / name).absolute()
    hint = "Install ShardForge again with pip, or run `make setup` in its source tree."
    raise QueryError(f"this installation lacks its copy of {name} {version}", "58P01", hint=hint)
