"""Checks of files in pieces, for whoever reads everything slowly.

A check reads about this many bytes in each call. It reports how many those were, and whether there is more.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

type Check = Callable[[int], tuple[int, bool]]
"""Raises: DamageError, which whoever made the check remembers as well."""


def reading(path: Path) -> Check:
    """Read a file as it is, so that it is in the system's cache. One that is gone by now has nothing to read."""
    position = 0

    def read(size: int) -> tuple[int, bool]:
        nonlocal position
        try:
            with path.open("rb", buffering=0) as file:
                file.seek(position)
                found = len(file.read(size))
        except FileNotFoundError:
            return 0, False
        position += found
        return found, found == size

    return read
