"""The exceptions that fast paths did not expect.

A fast path that fails leaves its work to the ordinary way, and the client gets the right answer. So a bug in a fast
path would show only as slowness, if it were not logged and counted here. Tests fail when the count rises.
"""

from __future__ import annotations

import logging
from traceback import walk_tb
from typing import Final

from shardforge.errors import DatabaseError
from shardforge.scheduler.slices import DeclinedError

MESSAGE: Final = "a fast path has failed, and its work was done the ordinary way"

_EXPECTED: Final = (DeclinedError, DatabaseError, RecursionError, MemoryError)
"""The work takes long, or the statement is wrong or too large. The ordinary way tells the client."""

log = logging.getLogger("shardforge.fast_paths")


class Failures:
    """The unexpected exceptions of one process."""

    def __init__(self) -> None:
        self.count = 0
        self._logged: set[tuple[str, int]] = set()

    def note(self, error: Exception) -> None:
        """Count an exception that has ended a fast path, unless it is one of the expected kinds."""
        if isinstance(error, _EXPECTED):
            return
        self.count += 1
        places = [(frame.f_code.co_filename, line) for frame, line in walk_tb(error.__traceback__)]
        if places[-1] not in self._logged:  # or one bug would write a traceback for every statement
            self._logged.add(places[-1])
            log.error(MESSAGE, exc_info=error)


failures: Final = Failures()
