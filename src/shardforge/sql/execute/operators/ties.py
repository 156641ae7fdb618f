"""Implements incremental sorting and grouping, for input that is already ordered by some of the keys.

A *stretch* is a run of consecutive rows that are equal in those keys, and the inner operator (the sort or grouping)
runs once per stretch. For ORDER BY a, b over an index on a, each value of a is sorted separately, so the first rows are
returned before the whole input is read.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind.tree import Expression
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import Cursor
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.rows import key_function


class Stretch(Operator):
    """The source of the inner operator, which returns the rows of the current stretch."""

    def open(self, run: Run) -> Cursor:
        cursor: Cursor = run.memo[self]
        return cursor


class ByTies(Operator):
    """Runs `inner`, an operator over `stretch`, once for each stretch of the source."""

    def __init__(self, source: Operator, keys: Sequence[Expression], stretch: Stretch, inner: Operator) -> None:
        super().__init__(inner.columns)
        self.source = source
        self.key = key_function(keys, source.layout)
        self.stretch = stretch
        self.inner = inner

    def first_scan(self) -> Operator | None:
        return self.source.first_scan()

    def open(self, run: Run) -> Cursor:
        return _ByTies(self, run)


class _Stretches(Cursor):
    """A cursor over the source that ends at each stretch boundary, and continues after `begin`."""

    def __init__(self, source: Cursor, key: Callable[[Row, Any], tuple[Any, ...]], run: Run) -> None:
        self.source = source
        self._key = key
        self._run = run
        self._rows: list[Row] = []
        self._at = 0
        self._ended = False
        self._goal = 1
        self._current: tuple[Any, ...] = ()

    async def _fill_buffer(self) -> bool:
        if self._at == len(self._rows) and not self._ended:
            rows = await self.source.next(self._goal)
            self._rows, self._at, self._ended = rows or [], 0, rows is None
        return not self._ended

    async def begin(self, goal: int) -> bool:
        """Advance to the next stretch, and return whether there is one."""
        self._goal = goal + 1  # the end of a stretch is detected only at the following row
        if not await self._fill_buffer():
            return False
        self._current = self._key(self._rows[self._at], self._run)
        return True

    async def next(self, goal: int) -> list[Row] | None:
        if not await self._fill_buffer():
            return None
        rows, start = self._rows, self._at
        while self._at < len(rows) and self._key(rows[self._at], self._run) == self._current:
            self._at += 1
        return rows[start : self._at] or None

    def close(self) -> None:
        """Leave the source open for the next stretch."""


class _ByTies(Cursor):
    def __init__(self, operator: ByTies, run: Run) -> None:
        self._operator = operator
        self._run = run
        self._stretches = _Stretches(operator.source.open(run), operator.key, run)
        self._inner: Cursor | None = None

    async def next(self, goal: int) -> list[Row] | None:
        operator, run = self._operator, self._run
        while True:
            inner = self._inner
            if inner is None:
                yield_point()
                if not await self._stretches.begin(goal):
                    return None
                run.memo[operator.stretch] = self._stretches
                inner = self._inner = operator.inner.open(run)
            rows = await inner.next(goal)
            if rows is not None:
                return rows
            inner.close()
            self._inner = None

    def close(self) -> None:
        if self._inner is not None:
            self._inner.close()
        self._stretches.source.close()
        self._run.memo.pop(self._operator.stretch, None)  # break the reference cycle with the run
