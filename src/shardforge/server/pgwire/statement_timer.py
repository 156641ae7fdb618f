"""Enforces `statement_timeout` on one connection. Source: PostgreSQL 15, chapter 20.11.1.

The Parse, Bind, Describe and Execute of a statement share one timeout. Each statement of a simple query has its own.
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
        self._started_at = 0.0
        self.spent = 0.0
        """The seconds of the timeout that the statement has used in earlier messages."""

    def start(self, milliseconds: int) -> None:
        """Start or resume the timer for a statement. 0 means no timeout."""
        if milliseconds and self._timer is None:
            reason = QueryError("canceling statement due to statement timeout", "57014")
            self._started_at = self._loop.time() - self.spent
            self._timer = self._loop.call_at(self._started_at + milliseconds / 1000, self._interrupt, reason)

    def stop(self, *, goes_on: bool = False) -> None:
        """Stop the timer. With `goes_on`, the time used carries over to the statement's next message."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self.spent = self._loop.time() - self._started_at if goes_on else 0.0
