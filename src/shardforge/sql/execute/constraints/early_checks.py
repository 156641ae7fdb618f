"""Tracks which rows of one transaction have passed an early check (see `deferrable_keys`). PURE.

An early check tries a deferred constraint right after the write, without waiting or raising an error. Each row gets a
*ticket*, a serial number by which the final check learns whether it can skip the row.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from shardforge import limits

ROWS_MAX: Final = limits.declare(__name__, "ROWS_MAX", 4096, small=4)
"""The maximum number of rows that one transaction checks early."""
DOUBTFUL_MAX: Final = limits.declare(__name__, "DOUBTFUL_MAX", 256, small=2)
"""Early checks stop if more than this many other rows have not passed, because each check may read them all."""
NO_TICKET: Final = 0


class EarlyChecks:
    """Gives each queued row a ticket. Tickets are never reused, so a rollback to a savepoint needs no cleanup."""

    def __init__(self) -> None:
        self._last = NO_TICKET
        self._open: dict[int, bytes] = {}
        """The index entries of the rows that have not passed an early check, by ticket."""
        self.provisional: list[tuple[bytes, bytes]] = []
        """The locks held by the rows that have not passed, as (guard key, claim key). See `guarded` for these terms.

        They make later writers wait, but no check relies on them, so they can be released before a wait.
        """

    def ticket(self, entry: bytes) -> int:
        """Register a new row and return its ticket, or NO_TICKET once ROWS_MAX is exceeded."""
        self._last += 1
        if self._last > ROWS_MAX:
            return NO_TICKET
        self._open[self._last] = entry
        return self._last

    def other_unpassed_entries(self, tickets: Collection[int]) -> set[bytes] | None:
        """Return the entries of all other rows that have not passed, or None if there are too many."""
        if self._last > ROWS_MAX or len(self._open) - len(tickets) > DOUBTFUL_MAX:
            return None
        return {entry for ticket, entry in self._open.items() if ticket not in tickets}

    def note_passed(self, ticket: int) -> None:
        """Record that a row has no conflict. The lock that its check took (its claim) prevents later conflicts."""
        del self._open[ticket]

    def has_passed(self, ticket: int) -> bool:
        """Whether a row needs no further check."""
        return ticket != NO_TICKET and ticket not in self._open
