"""ORDER BY and LIMIT."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any

from shardforge.errors import QueryError
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import each, parts, yield_point
from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import Expression
from shardforge.sql.execute.context import Account, Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, Cursor, Staged, chunks
from shardforge.sql.execute.expressions import (
    Function,
    compile_expression,
    compile_optional,
)
from shardforge.sql.execute.expressions.core import Layout
from shardforge.sql.execute.merge_sort import MergeSort
from shardforge.sql.execute.operators import Operator
from shardforge.sql.execute.ordering import order_of, put_in_order
from shardforge.sql.types.registry import sort_key

Top = tuple[Function | None, Function | None]
TOP_ROWS_MAX = 10_000
"""A LIMIT up to this keeps a heap; beyond it everything is sorted."""


class Descending:
    """A sort key that compares the other way round."""

    __slots__ = ("key",)

    def __init__(self, key: Any) -> None:
        self.key = key

    def __lt__(self, other: Descending) -> bool:
        return bool(other.key < self.key)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Descending) and self.key == other.key

    def __hash__(self) -> int:
        return hash(self.key)


def order_key(key: tree.SortKey, layout: Layout) -> Function:
    """(row, ctx) -> what to sort by, NULLs in their place, ascending whatever the key's direction."""
    function = compile_expression(key.expression, layout)
    transform = sort_key(key.expression.type) if key.expression.type else None
    null = (0,) if key.nulls_first else (2,)
    descending = key.descending

    def ordered(row: Any, ctx: Any) -> tuple[Any, ...]:
        value = function(row, ctx)
        if value is None:
            return null
        if transform is not None:
            value = transform(value)
        return (1, Descending(value) if descending else value)

    return ordered


def sorter(keys: Sequence[tree.SortKey], layout: Layout) -> Callable[[list[Row], Any], None]:
    """Sorts rows in place, stably: one pass for each key, the last key first."""
    passes: list[tuple[Function, Callable[[Any], Any] | None, bool, bool]] = []
    for key in keys:
        expression = key.expression
        transform = sort_key(expression.type) if expression.type else None
        passes.append((compile_expression(expression, layout), transform, key.descending, key.nulls_first))

    def sort(rows: list[Row], ctx: Any) -> None:
        for function, transform, descending, nulls_first in reversed(passes):
            by: list[Any] = Pile()
            has_null = False
            for part in parts(rows):
                found = [function(row, ctx) for row in part]
                has_null = has_null or None in found
                by += found if transform is None else [None if v is None else transform(v) for v in found]
            if has_null:
                last = 0 if nulls_first != descending else 1
                by = Pile((last,) if v is None else (1 - last, v) for v in each(by))
            put_in_order(rows, order_of(by, descending=descending))

    return sort


def compiled_top(top: tuple[Expression | None, Expression | None]) -> Top:
    """LIMIT and OFFSET of a sort."""
    return compile_optional(top[0], {}), compile_optional(top[1], {})


def first_rows(top: Top, run: Run) -> int | None:
    """How many rows of a sort are wanted; None: all, or so many that they are all sorted."""
    limit, offset = (None if e is None else e((), run) for e in top)
    if limit is None or limit < 0 or (offset or 0) < 0:
        return None
    total = int(limit) + int(offset or 0)
    return total if total <= TOP_ROWS_MAX else None


class Sort(Operator):
    """ORDER BY. With a `top`, only the first rows are kept."""

    def __init__(
        self,
        source: Operator,
        keys: Sequence[tree.SortKey],
        top: tuple[Expression | None, Expression | None] | None,
    ) -> None:
        super().__init__(source.columns)
        self._source = source
        self._sort = sorter(keys, source.layout)
        self._keys = [order_key(key, source.layout) for key in keys]
        self._top = None if top is None else compiled_top(top)

    def first_scan(self) -> Operator | None:
        return self._source.first_scan()

    def open(self, run: Run) -> Cursor:
        return _Sorted(self, run)

    async def ordered(self, run: Run, account: Account) -> Iterator[list[Row]]:
        """The batches of one execution."""
        wanted = None if self._top is None else first_rows(self._top, run)
        if wanted is not None:
            return chunks(await self._first(run, wanted))
        keys = self._keys
        found = MergeSort(lambda rows: self._sort(rows, run), lambda row: [key(row, run) for key in keys], account.file)
        await found.take(self._source.open(run), account)
        return found.ordered()

    async def _first(self, run: Run, wanted: int) -> list[Row]:
        """The first rows in order, equal ones as they came."""
        keys = self._keys
        best: list[tuple[tuple[Any, ...], int, Row]] = []
        number = 0
        source = self._source.open(run)
        try:
            while (batch := await source.next(ALL_ROWS)) is not None:
                fresh = []
                for row in batch:
                    fresh.append((tuple([key(row, run) for key in keys]), number, row))
                    number += 1
                yield_point()
                if len(best) == wanted:
                    fresh = [item for item in fresh if best and item < best[-1]]
                if fresh:  # no two have the same number, so rows are never compared
                    best = list(islice(heapq.merge(each(best), sorted(fresh)), wanted))
                yield_point()
        finally:
            source.close()
        return [row for _, _, row in best]


class _Sorted(Staged):
    def __init__(self, sort: Sort, run: Run) -> None:
        super().__init__()
        self._sort = sort
        self._run = run

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        self.ended = True
        return await self._sort.ordered(self._run, self.hold(Account(self._run)))


class Limit(Operator):
    """LIMIT and OFFSET; with ties, rows equal to the last one in the order of `ties` come too."""

    def __init__(
        self,
        source: Operator,
        limit: Expression | None,
        offset: Expression | None,
        ties: Sequence[tree.SortKey],
    ) -> None:
        super().__init__(source.columns)
        self._source = source
        self._limit = compile_optional(limit, {})
        self._offset = compile_optional(offset, {})
        self._ties = [order_key(key, source.layout) for key in ties]

    def first_scan(self) -> Operator | None:
        return self._source.first_scan()

    def open(self, run: Run) -> Cursor:
        return _Limited(self, self._source.open(run), bool(self._ties), run)

    def counts(self, run: Run) -> tuple[int, int]:
        """How many rows are taken, ALL_ROWS without a limit, and how many are skipped before them."""
        limit = _count(self._limit, run, "LIMIT", "2201W")
        return ALL_ROWS if limit is None else limit, _count(self._offset, run, "OFFSET", "2201X") or 0

    def tied(self, rows: list[Row], last: Row, run: Run) -> list[Row]:
        """The first of the rows, as far as they sort equal to `last`."""
        key = [order(last, run) for order in self._ties]
        tied = []
        for row in rows:
            if [order(row, run) for order in self._ties] != key:
                break
            tied.append(row)
        return tied


class _Limited(Cursor):
    def __init__(self, limit: Limit, source: Cursor, with_ties: bool, run: Run) -> None:
        self._limit = limit
        self._source = source
        self._with_ties = with_ties
        self._run = run
        self._left = -1
        self._skip = 0
        self._last: Row | None = None
        """The last row within the limit, while more of its ties may come."""

    async def next(self, goal: int) -> list[Row] | None:
        if self._left < 0:
            self._left, self._skip = self._limit.counts(self._run)
        while self._left or self._last is not None:
            left, skip = self._left, self._skip
            batch = await self._source.next(max(min(goal, left) + skip, 1))
            if batch is None:
                return None
            if skip:
                batch, self._skip = batch[skip:], max(skip - len(batch), 0)
            taken = batch if len(batch) <= left else batch[:left]
            if left < ALL_ROWS:
                self._left = left - len(taken)
            if self._with_ties and not self._left:
                taken = taken + self._ties(batch[len(taken) :], taken[-1] if taken else self._last)
            if taken:
                return taken
            yield_point()
        return None

    def _ties(self, rows: list[Row], last: Row | None) -> list[Row]:
        assert last is not None, "the limit is not zero"
        tied = self._limit.tied(rows, last, self._run)
        self._last = last if len(tied) == len(rows) else None
        return tied

    def close(self) -> None:
        self._source.close()


def _count(function: Function | None, run: Run, what: str, sqlstate: str) -> int | None:
    value = None if function is None else function((), run)
    if value is None:
        return None
    if value < 0:
        raise QueryError(f"{what} must not be negative", sqlstate)
    return int(value)
