"""`statement_timeout` of one connection. Source: PostgreSQL 15, chapter 20.11.1.

Parse, Bind, Describe and Execute of a statement share one timeout. Each statement of a simple query has its own.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from shardforge.errors import QueryError


class StatementTimer:
    """Interrupts a statement that takes too long."""

    def __init__(self, loop: asyncio.AbstractEventLoop, interrupt: Callable[[QueryError], object]) -> None:
        self._loop = loop
        self._interrupt = interrupt
        self._timer: asyncio.TimerHandle | None = None
        self._begun = 0.0
        self.spent = 0.0
        """Seconds of its timeout that the statement has used for earlier messages."""

    def start(self, milliseconds: int) -> None:
        """Work for a statement begins, or goes on. 0: it may take as long as it likes."""
        if milliseconds and self._timer is None:
            reason = QueryError("canceling statement due to statement timeout", "57014")
            self._begun = self._loop.time() - self.spent
            self._timer = self._loop.call_at(self._begun + milliseconds / 1000, self._interrupt, reason)

    def stop(self, *, goes_on: bool = False) -> None:
        """The statement has ended. `goes_on`: the next message belongs to the same statement."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self.spent = self._loop.time() - self._begun if goes_on else 0.0
