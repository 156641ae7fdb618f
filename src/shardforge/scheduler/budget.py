"""Accounts for a process's memory in a single budget that all consumers share.

Caches, transactions, the columnar copy, vector indexes and workers each have their own limit, and register a function
that reports their usage. Statements get the remainder, because a statement can spill to temporary files or wait. *Room*
means the bytes that can still be allocated.

When memory is low, large transactions start sending their writes to the shards earlier. Vector indexes take priority
over the columnar copy, which still works with less memory, whereas an index does not.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from shardforge.errors import QueryError
from shardforge.scheduler.waiting import Signal

STATEMENT_SHARE_DIVISOR: Final = 8
"""Statements are guaranteed an eighth of the limit, so that no other consumer can starve them."""
STEP_BYTES: Final = 1 << 20
"""Memory is reported to the budget in increments of this size, so a small statement never touches it."""
WAIT_SECONDS: Final = 10.0
"""How long a statement waits for other consumers to release memory."""
PINNED_CONSUMERS: Final = ("program", "caches", "replicated", "vectors")
"""The consumers that never release memory under pressure."""


class Budget:
    """The memory budget of one process, including its workers."""

    def __init__(self, limit: int = sys.maxsize) -> None:
        self.limit = limit
        self.messages = 0
        """The bytes that are reserved for clients' messages and their copies (`server/reservation.py`)."""
        self.arriving = 0
        """The part of `messages` that the process has not allocated yet."""
        self.messages_refused_total = 0
        self.waiting = 0
        """The number of messages and statements that wait for memory."""
        self.users: dict[str, Callable[[], int]] = {}
        """Functions that return the bytes held or reserved by each other consumer, keyed by its name in the metrics."""
        self.statements = 0
        """The bytes of all statements and cursors."""
        self.measured_room = sys.maxsize
        """The free memory of the process, as `metering` measures it while statements are near the limit.

        It is needed because `statements` counts the rows that operators hold, but not large values that expressions
        build.
        """
        self.given_back = Signal()

    @contextmanager
    def awaited(self) -> Iterator[None]:
        """Count the caller as waiting for memory, which makes stalled messages release their reservations."""
        self.waiting += 1
        try:
            yield
        finally:
            self.waiting -= 1

    @property
    def free(self) -> int:
        """The unallocated bytes. Negative if the consumers exceed the limit."""
        return self.limit - self.statements - sum([used() for used in self.users.values()])

    @property
    def room(self) -> int:
        """The bytes that statements can still allocate."""
        return max(min(self.free, self.measured_room), self.limit // STATEMENT_SHARE_DIVISOR - self.statements)

    @property
    def room_before_spilling(self) -> int:
        """The room for rows that could be spilled to disk instead.

        Unlike `room`, it never exceeds `measured_room`, so that a statement spills before `metering` would abort it.
        """
        return min(self.room, self.measured_room)

    def room_beside_statements(self, used: int) -> int:
        """Return the most that a consumer which already holds `used` bytes should add.

        The consumer may take memory that statements use, except for their guaranteed eighth of the limit.
        """
        guaranteed = self.limit // STATEMENT_SHARE_DIVISOR
        return max(self.free + self.statements - guaranteed, guaranteed - used)

    @property
    def room_for_columns(self) -> int:
        """The most that the columnar copy may use: the limit minus the `PINNED_CONSUMERS` consumers and the
        statements' eighth.
        """
        return self.room_for_messages - self.limit // STATEMENT_SHARE_DIVISOR

    @property
    def room_for_messages(self) -> int:
        """The limit minus the `PINNED_CONSUMERS` consumers. Waiting can never free more than this."""
        return self.limit - sum([self.users[name]() for name in PINNED_CONSUMERS if name in self.users])

    def refusal(self) -> QueryError:
        """Build the out-of-memory error for a statement."""
        return QueryError(
            "out of memory",
            "53200",
            detail=f"The {self.limit} bytes of cluster.memory have no room for the statement.",
            hint="Run fewer large statements at once, or give the node more memory.",
        )

    def usage(self) -> dict[str, int]:
        """The bytes held by each consumer."""
        return {name: used() for name, used in self.users.items()} | {"statements": self.statements}
