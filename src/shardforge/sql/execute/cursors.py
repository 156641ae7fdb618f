"""Defines cursors. A cursor is one execution of an operator, and returns rows a batch at a time.

    cursor = operator.open(run)
    try:
        while (rows := await cursor.next(goal)) is not None:
            ...
    finally:
        cursor.close()

Cursors are classes with coroutine methods because mypyc cannot compile asynchronous generators. Interpreted classes can
derive from `Cursor` and `Staged`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from typing import Any, Final

from mypy_extensions import mypyc_attr

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.execute.context import BATCH_ROWS, Row

ALL_ROWS: Final = 1 << 50
"""The `goal` argument of a consumer that will fetch every row. Any larger goal has the same meaning."""


@mypyc_attr(allow_interpreted_subclasses=True)
class Cursor(ABC):
    """One execution of an operator. It evaluates nothing before the first `next`."""

    @abstractmethod
    async def next(self, goal: int) -> list[Row] | None:
        """Return a non-empty batch of rows, or None at the end. Do not modify the list, or call again after None.

        `goal` is the number of rows that the consumer is certain to use, at least 1. The batch can be larger or
        smaller, and the consumer can ask for more.
        """

    @abstractmethod
    def close(self) -> None:
        """Release the cursor's resources. This is valid in any state, and is idempotent."""


class Pace:
    """Chooses how many rows a scan reads at a time.

    The first read is only as large as the goal, so a query with LIMIT 1 reads little. Later reads grow, up to
    BATCH_ROWS.
    """

    def __init__(self) -> None:
        self._first = 0
        self._goal = 0
        self._size = 0
        self._taken = 0

    def size(self, goal: int) -> int:
        """Return the number of rows to read next."""
        size = goal
        if not self._taken:
            self._first = goal
        elif goal >= self._goal:
            size = 2 * self._size
        elif goal < self._first:  # the drop in the goal is the number of rows that passed the filters: estimate from it
            size = min(self._taken, goal * self._taken // (self._first - goal) + 1)
        self._goal, self._size = goal, min(max(size, goal), BATCH_ROWS)
        self._taken += self._size
        return self._size


class Listed(Cursor):
    """Returns rows that are already materialized, followed by those of `rest`."""

    def __init__(self, rows: Sequence[Row], rest: Cursor | None = None) -> None:
        self._rows = rows
        self._at = 0
        self._rest = rest

    async def next(self, goal: int) -> list[Row] | None:
        at = self._at
        if at < len(self._rows):
            self._at = at + BATCH_ROWS
            return list(self._rows[at : at + BATCH_ROWS])
        return None if self._rest is None else await self._rest.next(goal)

    def close(self) -> None:
        if self._rest is not None:
            self._rest.close()


class BatchLimiter(Cursor):
    """Splits another cursor's batches so that none exceeds the goal, or one row if `singly` is set."""

    def __init__(self, source: Cursor, singly: bool = False) -> None:
        self._source = source
        self._singly = singly
        self._rows: list[Row] = []
        self._at = 0

    async def next(self, goal: int) -> list[Row] | None:
        at = self._at
        if at == len(self._rows):
            rows = await self._source.next(goal)
            if rows is None:
                return None
            self._rows, at = rows, 0
        else:
            yield_point()
        self._at = min(at + (1 if self._singly else goal), len(self._rows))
        return self._rows[at : self._at]

    def put_back(self, count: int) -> None:
        """Push back the last `count` rows of the last batch, so that they are returned again."""
        self._at -= count

    def close(self) -> None:
        self._source.close()


@mypyc_attr(allow_interpreted_subclasses=True)
class Staged(Cursor):
    """A cursor that works in stages: it awaits some input, then produces any number of batches synchronously."""

    def __init__(self) -> None:
        self._ready: Iterator[list[Row]] | None = None
        self._held: list[Any] = []
        self.ended = False
        """Set by `stage` when it returns its last batches."""

    @abstractmethod
    async def stage(self, goal: int) -> Iterator[list[Row]]:
        """Return an iterator over the next batches. Empty batches are allowed."""

    def hold[T](self, resource: T) -> T:
        """Register a cursor or an account to be closed together with this cursor."""
        self._held.append(resource)
        return resource

    async def next(self, goal: int) -> list[Row] | None:
        while True:
            if self._ready is not None:
                for rows in self._ready:
                    yield_point()
                    if rows:
                        return rows
                self._ready = None
            if self.ended:
                return None
            self._ready = await self.stage(goal)

    def close(self) -> None:
        ready: Any = self._ready
        self._ready = None
        if ready is not None and hasattr(ready, "close"):  # a generator may hold an account
            ready.close()
        while self._held:
            self._held.pop().close()


def chunks(rows: Sequence[Row], size: int = BATCH_ROWS) -> Iterator[list[Row]]:
    """Split `rows` into batches."""
    for start in range(0, len(rows), size):
        yield list(rows[start : start + size])


def one_batch(rows: list[Row]) -> Iterator[list[Row]]:
    """Return a stage that consists of one batch."""
    return iter([rows])
