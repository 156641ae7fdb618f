"""Handles a statement whose result columns change while it waits for a table lock.

An example is `SELECT *` queued behind an ALTER TABLE.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from shardforge.errors import QueryError


class ReshapedError(QueryError):
    """The result columns of a prepared statement changed before any of it ran.

    A caller that has not yet described the columns to its client can run the replanned statement, `now`, instead.
    """

    def __init__(self, before: Any, now: Any) -> None:
        super().__init__("cached plan must not change result type", "0A000")
        self.before = before
        self.now = now


async def run_undescribed[T](
    run: Callable[[Any, Sequence[Any]], Awaitable[T]], prepared: Any, params: Sequence[Any]
) -> T:
    """Call a session's `run`, retrying if the columns change. For callers that take the columns from the result."""
    while True:
        try:
            return await run(prepared, params)
        except ReshapedError as error:
            if error.before is not prepared:  # the error belongs to a nested statement
                raise
            prepared = error.now
