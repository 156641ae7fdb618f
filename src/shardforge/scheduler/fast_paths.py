"""Logs and counts unexpected exceptions in fast paths, the optimized code for common statements.

A fast path that fails falls back to the general path, so the client still gets the right result. Without this module a
bug in a fast path would show only as slowness. Tests fail when the count rises.
"""

from __future__ import annotations

import logging
from traceback import walk_tb
from typing import Final

from shardforge.errors import DatabaseError
from shardforge.scheduler.slices import DeclinedError

MESSAGE: Final = "a fast path has failed, and its work fell back to the general path"

_EXPECTED: Final = (DeclinedError, DatabaseError, RecursionError, MemoryError)
"""These mean that the work is slow, or that the statement is invalid or too large.

The general path reports any error to the client.
"""

log = logging.getLogger("shardforge.fast_paths")


class Failures:
    """The unexpected exceptions of one process."""

    def __init__(self) -> None:
        self.count = 0
        self._logged: set[tuple[str, int]] = set()

    def note(self, error: Exception) -> None:
        """Count an exception that aborted a fast path, unless it is one of the expected kinds."""
        if isinstance(error, _EXPECTED):
            return
        self.count += 1
        locations = [(frame.f_code.co_filename, line) for frame, line in walk_tb(error.__traceback__)]
        if locations[-1] not in self._logged:  # otherwise one bug would log a traceback for every statement
            self._logged.add(locations[-1])
            log.error(MESSAGE, exc_info=error)


failures: Final = Failures()
