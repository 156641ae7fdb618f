"""Defines incremental file checks, for background tasks that read all data at a limited rate.

A `Check` takes the approximate number of bytes to read. It returns the number that it read, and whether more remain.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

type Check = Callable[[int], tuple[int, bool]]
"""Reads the next part of the data. On corruption it raises DamageError, and the engine or log records the error."""


def reading(path: Path) -> Check:
    """Return a check that reads a file's raw bytes into the OS page cache. A deleted file counts as empty."""
    position = 0

    def read(size: int) -> tuple[int, bool]:
        nonlocal position
        try:
            with path.open("rb", buffering=0) as file:
                file.seek(position)
                bytes_read = len(file.read(size))
        except FileNotFoundError:
            return 0, False
        position += bytes_read
        return bytes_read, bytes_read == size

    return read
