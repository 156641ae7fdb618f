"""Merges several sorted sources into one sorted stream."""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from typing import Any

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run
from shardforge.sql.execute.cursors import Cursor
from shardforge.sql.execute.expressions import Function
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.operators.sorting import order_key


class MergeAppend(Operator):
    """The operator for a `nodes.Append` with sort keys. No source has side effects."""

    def __init__(self, columns: tuple[ColumnId, ...], sources: list[Operator], keys: Sequence[tree.SortKey]) -> None:
        super().__init__(columns)
        self._sources = sources
        self._keys = [order_key(key, self.layout) for key in keys]

    def open(self, run: Run) -> Cursor:
        return _Merging(self._sources, self._keys, run)


class _Merging(Cursor):
    def __init__(self, sources: list[Operator], keys: list[Function], run: Run) -> None:
        self._sources = sources
        self._keys = keys
        self._run = run
        self._cursors: list[Cursor] = []
        self._waiting: list[list[Row]] = [[] for _ in sources]
        """The buffered rows of each source, in reverse order, so that the next one is last."""
        self._heap: list[tuple[list[Any], int]] = []
        self._drained = -1
        """The source whose buffer must be refilled before the next row can be chosen, or -1."""

    async def next(self, goal: int) -> list[Row] | None:
        size, count = min(goal, BATCH_ROWS), len(self._sources)
        while (number := len(self._cursors)) < count:
            self._cursors.append(self._sources[number].open(self._run))
            await self._read(number, max(size // count, 1))
        merged: list[Row] = []
        while len(merged) < size:
            if self._drained >= 0:
                number, self._drained = self._drained, -1
                await self._read(number, size - len(merged))
            if not self._heap:
                break
            number = heapq.heappop(self._heap)[1]
            merged.append(self._waiting[number].pop())
            if self._waiting[number]:
                self._push_head(number)
            else:
                self._drained = number
        return merged or None

    async def _read(self, number: int, goal: int) -> None:
        yield_point()
        rows = await self._cursors[number].next(goal)
        if rows is None:
            self._cursors[number].close()
        else:
            self._waiting[number] = rows[::-1]
            self._push_head(number)

    def _push_head(self, number: int) -> None:
        row = self._waiting[number][-1]
        heapq.heappush(self._heap, ([key(row, self._run) for key in self._keys], number))

    def close(self) -> None:
        for cursor in self._cursors:
            cursor.close()
