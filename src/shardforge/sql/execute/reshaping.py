"""A statement whose result gets other columns while it waits for a table's lock, as `SELECT *` behind ALTER TABLE."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from shardforge.errors import QueryError


class ReshapedError(QueryError):
    """Nothing of a prepared statement has run. Whoever has not told anybody its columns may run it as it is `now`."""

    def __init__(self, before: Any, now: Any) -> None:
        super().__init__("cached plan must not change result type", "0A000")
        self.before = before
        self.now = now


async def run_undescribed[T](
    run: Callable[[Any, Sequence[Any]], Awaitable[T]], prepared: Any, params: Sequence[Any]
) -> T:
    """A session's `run`, for a caller that takes the columns from the outcome."""
    while True:
        try:
            return await run(prepared, params)
        except ReshapedError as error:
            if error.before is not prepared:  # it is of a statement inside this one
                raise
            prepared = error.now
