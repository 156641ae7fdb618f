"""Implements ORDER BY and LIMIT.

Under a small LIMIT, a top-N sort keeps only the best rows so far. (`top` is the pair of LIMIT and OFFSET expressions.)
Any other sort reads all rows, and becomes an external merge sort if they do not fit in memory.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from shardforge import limits
from shardforge.errors import QueryError
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import each, parts, yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, Cursor, Staged, chunks
from shardforge.sql.execute.expressions import (
    Function,
    compile_expression,
    compile_optional,
)
from shardforge.sql.execute.expressions.core import Layout
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.ordering import SLOW_SORT_BATCH, order_of, put_in_order
from shardforge.sql.execute.rows import key_needs_memory, may_wait, project_function, values_function
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.merge_sort import MergeSort
from shardforge.sql.execute.spilling.sizes import size_of
from shardforge.sql.types import oids
from shardforge.sql.types.registry import sort_key

Top = tuple[Function | None, Function | None]
TOP_ROWS_MAX = limits.declare(__name__, "TOP_ROWS_MAX", 10_000, small=2)
"""A LIMIT up to this size uses a top-N sort. A larger one sorts all rows."""
ROWS_PER_SAMPLE: Final = 64
"""To estimate the memory of sort keys, one key is computed for every this many rows."""


class Descending:
    """A sort key with reversed comparison."""

    __slots__ = ("key",)

    def __init__(self, key: Any) -> None:
        self.key = key

    def __lt__(self, other: Descending) -> bool:
        return bool(other.key < self.key)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Descending) and self.key == other.key

    def __hash__(self) -> int:
        return hash(self.key)

    def __reduce__(self) -> tuple[Any, ...]:
        return Descending, (self.key,)


def order_key(key: tree.SortKey, layout: Layout) -> Function:
    """Return a function from (row, ctx) to an ascending sort key that encodes the direction and NULL ordering."""
    by = _SortKey(key, layout)
    return lambda row, ctx: by.place(row, ctx)


class Order:
    """A compiled list of sort keys."""

    def __init__(self, keys: Sequence[tree.SortKey], layout: Layout) -> None:
        self.keys = [_SortKey(key, layout) for key in keys]
        self._ctid_breaks_ties = any(key.expression.type == oids.TID for key in keys[1:])
        self._measured = [
            compiled
            for key, compiled in zip(keys, self.keys, strict=True)
            if key_needs_memory(key.expression, layout) and not may_wait(key.expression)
        ]

    def sort(self, rows: list[Row], ctx: Any) -> None:
        """Sort rows in place with one stable pass per key, starting with the last key."""
        if self._ctid_breaks_ties:  # two ctids can be incomparable, so compare them only to break ties
            row_keys = Pile([key.place(row, ctx) for key in self.keys] for row in each(rows))
            put_in_order(rows, order_of(row_keys))
            return
        for key in reversed(self.keys):
            key.sort(rows, ctx)

    def merge_sort(self, run: Run, account: Account) -> MergeSort:
        """Return an empty external sorter for this order."""
        keys = self.keys
        return MergeSort(
            lambda rows: self.sort(rows, run), lambda row: [key.place(row, run) for key in keys], account.file
        )

    def count_keys(self, rows: list[Row], run: Run, account: Account) -> None:
        """Account for the memory that the sort keys of these rows will use."""
        if self._measured and rows:
            samples = len(rows) // ROWS_PER_SAMPLE + 1
            size = 0
            for number in range(1, samples + 1):
                row = rows[number * 40_503 % 65_537 % len(rows)]  # pseudorandom, because data is often periodic
                for key in self._measured:
                    size += key.size(row, run)
            account.keep_bytes(size * len(rows) // samples)

    async def of_all(self, source: Cursor, run: Run, account: Account) -> MergeSort:
        """Read all rows of a cursor into a sorter, and close the cursor."""
        sorter = self.merge_sort(run, account)
        try:
            while (batch := await source.next(ALL_ROWS)) is not None:
                self.count_keys(batch, run, account)
                sorter.add(batch, account)
        finally:
            source.close()
        sorter.finish(account)
        return sorter


class _SortKey:
    """One compiled sort key."""

    def __init__(self, key: tree.SortKey, layout: Layout) -> None:
        self._values = values_function(key.expression, layout)
        self._value = compile_expression(key.expression, layout)
        self._transform = sort_key(key.expression.type) if key.expression.type else None
        self._descending = key.descending
        self._nulls_first = key.nulls_first

    def place(self, row: Any, ctx: Any) -> Any:
        """Return the row's sort key, which is always ascending and encodes the direction and NULL ordering."""
        value = self._value(row, ctx)
        if value is None:
            return (0,) if self._nulls_first else (2,)
        if self._transform is not None:
            value = self._transform(value)
        return (1, Descending(value) if self._descending else value)

    def size(self, row: Row, ctx: Any) -> int:
        """Return the memory of a row's sort key, including data that computing it caches, such as a parsed jsonb."""
        value = self._value(row, ctx)
        if value is None or self._transform is None:
            return size_of(value)
        before = size_of(value)
        size = size_of(self._transform(value))
        return max(size, size_of(value) - before)

    def _comparable(self, rows: Sequence[Row], ctx: Any) -> list[Any]:
        values, transform = self._values(rows, ctx), self._transform
        if transform is None:
            return values
        return [None if value is None else transform(value) for part in parts(values) for value in part]

    def sort(self, rows: list[Row], ctx: Any) -> None:
        """Sort rows in place by this key alone. The sort is stable."""
        few = len(rows) <= SLOW_SORT_BATCH
        sort_values: list[Any] = [] if few else Pile()
        has_null = False
        for start in range(0, len(rows), SLOW_SORT_BATCH):
            found = self._comparable(rows[start : start + SLOW_SORT_BATCH], ctx)
            has_null = has_null or any(value is None for value in found)
            sort_values.extend(found)
            yield_point()
        if has_null:
            last = 0 if self._nulls_first != self._descending else 1
            for at in range(len(sort_values)):
                sort_values[at] = (last,) if sort_values[at] is None else (1 - last, sort_values[at])
                if at % SLOW_SORT_BATCH == SLOW_SORT_BATCH - 1:
                    yield_point()
        order = order_of(sort_values, descending=self._descending)
        if few:
            rows[:] = [rows[at] for at in order]
        else:
            put_in_order(rows, order)

    def not_after(self, rows: list[Row], last: Row, ctx: Any) -> list[Row]:
        """Return the rows that do not sort after `last` by this key."""
        bound, values, nulls_first = self._comparable([last], ctx)[0], self._comparable(rows, ctx), self._nulls_first
        if bound is None:
            return [row for at, row in enumerate(rows) if values[at] is None] if nulls_first else rows
        result: list[Row] = []
        for at, value in enumerate(values):
            if nulls_first if value is None else not (value < bound if self._descending else bound < value):
                result.append(rows[at])
        return result


class _FirstRows:
    """A top-N sort. A row whose first key sorts after that of the N-th best row so far is dropped without sorting."""

    def __init__(self, source: Operator, keys: Sequence[tree.SortKey]) -> None:
        self._width = len(source.columns)
        self._computed: Callable[[list[Row], Any], list[Row]] | None = None
        """Computes the keys if they are not plain columns. They are appended to the rows, so each is evaluated once."""
        layout = dict(source.layout)
        if not all(isinstance(key.expression, tree.ColumnRef) for key in keys):
            self._computed = project_function([key.expression for key in keys], layout)
            layout = {ColumnId(place): self._width + place for place in range(len(keys))}
            keys = [
                tree.SortKey(tree.ColumnRef(ColumnId(place), key.expression.type), key.descending, key.nulls_first)
                for place, key in enumerate(keys)
            ]
        self._order = Order(keys, layout)

    async def of(self, source: Cursor, wanted: int, run: Run, account: Account) -> Iterator[list[Row]]:
        """Return the first `wanted` rows of a cursor, with ties in input order, and close the cursor."""
        order = self._order
        best: list[Row] = []
        uncounted: list[Row] = []  # charged when the next batch arrives, so one batch needs no accounting
        last: Row | None = None
        # Without a limit, always use the external sorter, which returns its output in batches even if nothing spills.
        spilled = order.merge_sort(run, account) if wanted == ALL_ROWS else None
        try:
            while (batch := await source.next(ALL_ROWS)) is not None:
                order.count_keys(uncounted, run, account)
                if uncounted and not account.keep(uncounted):
                    if spilled is None:
                        spilled = order.merge_sort(run, account)
                    spilled.rows.extend(best)
                    spilled.spill()
                    best = []
                    account.release()
                if self._computed is not None:
                    batch = [row + values for row, values in zip(batch, self._computed(batch, run), strict=True)]
                uncounted = batch if last is None else order.keys[0].not_after(batch, last, run)
                best += uncounted
                if len(best) > 2 * wanted:
                    order.sort(best, run)
                    del best[wanted:]
                    last = best[-1] if best and order.keys else None
                    account.release()
                    uncounted = best
                yield_point()
        finally:
            source.close()
        if spilled is None:
            order.sort(best, run)
            return chunks(self._without_keys(best[:wanted]))
        spilled.rows.extend(best)
        spilled.finish(account)
        return self._merged(spilled, wanted)

    def _merged(self, spilled: MergeSort, wanted: int) -> Iterator[list[Row]]:
        for rows in spilled.ordered():
            yield self._without_keys(rows[:wanted])
            wanted -= len(rows)
            if wanted <= 0:
                return

    def _without_keys(self, rows: list[Row]) -> list[Row]:
        return rows if self._computed is None else [row[: self._width] for row in rows]


def compiled_top(top: tuple[Expression | None, Expression | None]) -> Top:
    """Compile the LIMIT and OFFSET of a sort."""
    return compile_optional(top[0], {}), compile_optional(top[1], {})


def first_rows(top: Top, run: Run) -> int | None:
    """Return the number of rows that a top-N sort must keep, or None if all rows must be sorted."""
    limit, offset = [None if count is None else count((), run) for count in top]
    if limit is None or limit < 0 or (offset or 0) < 0:
        return None
    total = int(limit) + int(offset or 0)
    return total if total <= TOP_ROWS_MAX else None


class Sort(Operator):
    """Implements ORDER BY. With a `top`, only the first rows are kept."""

    def __init__(
        self,
        source: Operator,
        keys: Sequence[tree.SortKey],
        top: tuple[Expression | None, Expression | None] | None,
    ) -> None:
        super().__init__(source.columns)
        self._source = source
        self._order = Order(keys, source.layout)
        self._top = None if top is None else compiled_top(top)
        self._is_volatile = any(walk.is_volatile(key.expression) for key in keys)
        self._first = _FirstRows(source, keys) if top is not None or self._is_volatile else None

    def first_scan(self) -> Operator | None:
        return self._source.first_scan()

    def open(self, run: Run) -> Cursor:
        return _Sorted(self, run)

    async def ordered(self, run: Run, account: Account) -> Iterator[list[Row]]:
        """Sort the source, and return the batches of one execution."""
        row_limit = None if self._top is None else first_rows(self._top, run)
        if row_limit is None and self._is_volatile:  # merging spilled rows would reevaluate their keys
            row_limit = ALL_ROWS
        if row_limit is not None and self._first is not None:
            return await self._first.of(self._source.open(run), row_limit, run, account)
        found = await self._order.of_all(self._source.open(run), run, account)
        return found.ordered()


class _Sorted(Staged):
    def __init__(self, sort: Sort, run: Run) -> None:
        super().__init__()
        self._sort = sort
        self._run = run

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        self.ended = True
        return await self._sort.ordered(self._run, self.hold(Account(self._run)))


class Limit(Operator):
    """Implements LIMIT and OFFSET. With `ties`, it also returns the rows that sort equal to the last one."""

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
        """Return the number of rows to return (ALL_ROWS if unlimited), and the number to skip first."""
        limit = _count(self._limit, run, "LIMIT", "2201W")
        return ALL_ROWS if limit is None else limit, _count(self._offset, run, "OFFSET", "2201X") or 0

    def tied(self, rows: list[Row], last: Row, run: Run) -> list[Row]:
        """Return the leading rows that sort equal to `last`."""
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
        self._remaining = -1
        self._skip = 0
        self._last: Row | None = None
        """The last row within the limit, while more of its ties can follow."""

    async def next(self, goal: int) -> list[Row] | None:
        if self._remaining < 0:
            self._remaining, self._skip = self._limit.counts(self._run)
        while self._remaining or self._last is not None:
            remaining, skip = self._remaining, self._skip
            batch = await self._source.next(max(min(goal, remaining) + skip, 1))
            if batch is None:
                return None
            if skip:
                batch, self._skip = batch[skip:], max(skip - len(batch), 0)
            taken = batch if len(batch) <= remaining else batch[:remaining]
            if remaining < ALL_ROWS:
                self._remaining = remaining - len(taken)
            if self._with_ties and not self._remaining:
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
