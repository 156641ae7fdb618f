"""Cursors: the executions of operators, which give their rows a batch at a time.

    cursor = operator.open(run)
    try:
        while (rows := await cursor.next(goal)) is not None:
            ...
    finally:
        cursor.close()

They are classes with coroutines because mypyc compiles no asynchronous generator. An interpreted class may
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
"""The goal of a reader that will take every row. A larger goal means the same."""


@mypyc_attr(allow_interpreted_subclasses=True)
class Cursor(ABC):
    """One execution of an operator. It evaluates nothing before the first `next`."""

    @abstractmethod
    async def next(self, goal: int) -> list[Row] | None:
        """Some rows, at least one; None at the end, after which it is not asked again. The list must not be changed.

        `goal` is at least 1: that many rows will surely be taken. More or fewer may come, and more may be asked for.
        """

    @abstractmethod
    def close(self) -> None:
        """Give back what it holds, at whatever point it is. A second call does nothing."""


class Pace:
    """The sizes of the batches that a source reads: the first is as small as the goal, and later ones grow."""

    def __init__(self) -> None:
        self._first = 0
        self._goal = 0
        self._size = 0
        self._taken = 0

    def size(self, goal: int) -> int:
        """How many rows to read next."""
        size = goal
        if not self._taken:
            self._first = goal
        elif goal >= self._goal:
            size = 2 * self._size
        elif goal < self._first:  # the goal shrinks by the rows that came through, which tells how many do
            size = min(self._taken, goal * self._taken // (self._first - goal) + 1)
        self._goal, self._size = goal, min(max(size, goal), BATCH_ROWS)
        self._taken += self._size
        return self._size


class Listed(Cursor):
    """Rows that are there already, and then those of `rest`."""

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


class Rationed(Cursor):
    """The rows of another cursor, never more than the goal at once, or `singly`."""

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
        """Have the last rows of the last batch come again."""
        self._at -= count

    def close(self) -> None:
        self._source.close()


@mypyc_attr(allow_interpreted_subclasses=True)
class Staged(Cursor):
    """A cursor that waits for input now and then, and makes any number of batches of it without waiting."""

    def __init__(self) -> None:
        self._ready: Iterator[list[Row]] | None = None
        self._held: list[Any] = []
        self.ended = False
        """Set by `stage` when it gives its last batches."""

    @abstractmethod
    async def stage(self, goal: int) -> Iterator[list[Row]]:
        """The next batches, which may be empty."""

    def hold[T](self, resource: T) -> T:
        """Have a cursor or an account closed with this cursor."""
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
    """`rows` in batches."""
    for start in range(0, len(rows), size):
        yield list(rows[start : start + size])


def one_batch(rows: list[Row]) -> Iterator[list[Row]]:
    """A stage of one batch."""
    return iter([rows])
