"""The rows of one transaction that were checked before their time (`deferrable_keys`). PURE."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from shardforge import limits

ROWS_MAX: Final = limits.declare(__name__, "ROWS_MAX", 4096, small=4)
"""A transaction checks no more rows than this early."""
DOUBTFUL_MAX: Final = limits.declare(__name__, "DOUBTFUL_MAX", 256, small=2)
"""It checks none early beside more rows that have not passed, because each check may have to read them all."""
NO_TICKET: Final = 0


class EarlyChecks:
    """Each queued row has a ticket. No ticket is used again, so a rollback to a savepoint need not change anything."""

    def __init__(self) -> None:
        self._last = NO_TICKET
        self._open: dict[int, bytes] = {}
        """The entries of the rows that have not passed early, by their tickets."""
        self.provisional: list[tuple[bytes, bytes]] = []
        """The guards and claims of such rows. They make later writers wait, but no check relies on them."""

    def ticket(self, entry: bytes) -> int:
        """Note a new row, and return its ticket. That is NO_TICKET once there have been too many."""
        self._last += 1
        if self._last > ROWS_MAX:
            return NO_TICKET
        self._open[self._last] = entry
        return self._last

    def doubtful_beside(self, tickets: Collection[int]) -> set[bytes] | None:
        """The entries of all other rows that have not passed. None: they are too many."""
        if self._last > ROWS_MAX or len(self._open) - len(tickets) > DOUBTFUL_MAX:
            return None
        return {entry for ticket, entry in self._open.items() if ticket not in tickets}

    def note_passed(self, ticket: int) -> None:
        """A row conflicts with none, and its claim keeps it so."""
        del self._open[ticket]

    def has_passed(self, ticket: int) -> bool:
        """Whether a row needs no further check."""
        return ticket != NO_TICKET and ticket not in self._open
