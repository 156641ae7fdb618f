"""Defines `Operator`, the executable form of a plan node, and the simple operators.

`open(run)` returns a cursor over the rows of one execution (see `cursors`). An operator holds no per-execution state,
so it can run several times concurrently. Each fetch has a *goal*: the number of rows that the consumer is certain to
use, such as 10 under LIMIT 10. A cursor passes the goal on to its source if each source row produces at most one row. A
source that reads from storage starts with a batch as small as the goal.

If the consumer can stop early (`Run.stops`), an operator with side effects processes no more rows than its goal
(`as_needed`), and no operator buffers rows to fill a batch. Rows that are never fetched therefore have no side effects.
If the order of side effects is observable (`Run.singly`), the operator processes one row at a time.

System catalog rows are generated on demand, so a join can *narrow* a catalog scan: it passes down the key values of its
other side, and only those rows are generated. For example, a join of one pg_class row with pg_attribute generates only
that table's columns.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final

from mypy_extensions import mypyc_attr

from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import parts, yield_point
from shardforge.sql.bind.effects import COUNTED, has_effects, seen_by, summary
from shardforge.sql.bind.tree import ColumnId, ColumnRef, Expression
from shardforge.sql.execute.access import AccessReader
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, BatchLimiter, Cursor, Listed, Staged, chunks, one_batch
from shardforge.sql.execute.expressions import Function, layout_of
from shardforge.sql.execute.rows import (
    RowsFunction,
    constant_test,
    filter_function,
    may_wait,
    project_function,
    required_parameters,
    row_function,
)
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.sizes import size_of_rows
from shardforge.txn.coordinator import LockStrength

if TYPE_CHECKING:
    from shardforge.sql.execute.fastpath.onerow import OneRow

type Expectant = Callable[[list[Row], Run], Awaitable[None]]
"""A callback that receives an operator's prefetched rows, so that its parent can prefetch for them in turn."""


OF_FEW_SCHEMAS: Final = 1
FEW_ROWS: Final = 2
FEW_SCHEMAS: Final = 3
"""The grades of `Operator.selective`, weakest first: all objects of a few schemas, a few rows, a few schema rows.

Schema rows rank highest, because they also narrow a search by name.
"""


@mypyc_attr(allow_interpreted_subclasses=True)
class Operator(ABC):
    """An executable plan node."""

    def __init__(self, columns: tuple[ColumnId, ...]) -> None:
        self.columns = columns
        self.layout = layout_of(columns)
        self.selective = 0
        """How strongly this operator's rows can narrow a catalog scan that they join: 0, or one of the grades above."""
        self.has_effects = False
        """Whether its own processing of a row has side effects (`bind/effects.py`)."""
        self.required: list[list[list[int]]] = []
        """For a scan, a filter or a join, the conditions that NULL parameters make false (`required_parameters`)."""

    def lacks_parameters(self, run: Run) -> bool:
        """Whether NULL parameters leave this execution without rows, so that it need read nothing."""
        required, params = self.required, run.params
        return bool(required) and any(all(any(params[at] is None for at in arm) for arm in arms) for arms in required)

    def narrows(self, column: ColumnId) -> bool:
        """Whether `narrow` is supported for this column."""
        del column
        return False

    def narrow(self, run: Run, column: ColumnId, values: Collection[Any] | None) -> None:
        """Let the next execution omit rows whose `column` is not in `values`. None removes the restriction."""
        raise AssertionError("it does not narrow")

    @abstractmethod
    def open(self, run: Run) -> Cursor:
        """Open a cursor for one execution. The caller must close it."""

    def first_scan(self) -> Operator | None:
        """Return the table scan with which each execution starts, if there is one."""
        return None

    def rows_of_pair(self, key: bytes, value: bytes, ctx: Any) -> list[Row]:
        """Return the rows for one stored row, without a cursor. Valid only for a primary key scan or its projection."""
        raise AssertionError("it needs a cursor")

    def announce_to(self, expectant: Expectant) -> None:
        """Register a callback for the rows that are prefetched (`read_ahead`). Most operators have none to report."""
        del expectant

    def as_needed(self, source: Cursor, run: Run) -> Cursor:
        """Limit the source's batches to the goal, if processing a row that is never fetched would have side effects."""
        return BatchLimiter(source, run.singly) if run.stops and self.has_effects else source

    async def all_rows(self, run: Run, account: Account | None = None) -> list[Row]:
        """Return all rows, charging their memory to `account`, or by default to the statement's account."""
        charged = account or run.account
        rows: list[Row] = Pile()
        cursor = self.open(run)
        try:
            while (batch := await cursor.next(ALL_ROWS)) is not None:
                charged.hold(batch)
                rows.extend(batch)
        finally:
            cursor.close()
        return rows


async def spooled(cursor: Cursor, run: Run) -> Sequence[Row]:
    """Return all rows of a cursor, spilled to a file if memory is short, and close the cursor."""
    rows: Sequence[Row] = []
    try:
        while (batch := await cursor.next(ALL_ROWS)) is not None:
            rows = run.spools.extended(rows, batch)
    finally:
        cursor.close()
    return rows


def goal_of_left(goal: int, run: Run) -> int:
    """Return the goal for a source whose rows can each produce many rows, such as the left side of a join."""
    return 1 if run.stops and goal < ALL_ROWS else goal


@mypyc_attr(allow_interpreted_subclasses=True)
class Change(Operator):
    """A DML operator. Its batches are the RETURNING rows, and it stores the row count in `run.memo[self]`."""

    def __init__(self, columns: tuple[ColumnId, ...]) -> None:
        super().__init__(columns)
        self.one_row: OneRow | None = None
        """The single-row fast path, if the statement has one."""
        self.only_row: tuple[AccessReader, LockStrength] | None = None
        """The access path and lock strength of an UPDATE that starts by locking one row, and itself reads no other."""

    @abstractmethod
    async def change(self, run: Run) -> tuple[int, Sequence[Row]]:
        """Return the number of modified rows, and the RETURNING rows."""

    def open(self, run: Run) -> Cursor:
        return _Changed(self, run)


class _Changed(Staged):
    def __init__(self, change: Change, run: Run) -> None:
        super().__init__()
        self._change = change
        self._run = run

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        count, result = await self._change.change(self._run)
        self._run.memo[self._change] = count
        self.ended = True
        return chunks(result)


class ValuesScan(Operator):
    """Returns the rows of a VALUES list, or one empty row if there are no columns."""

    def __init__(self, columns: tuple[ColumnId, ...], lists: Sequence[Sequence[Expression]]) -> None:
        super().__init__(columns)
        self.selective = FEW_ROWS
        self._rows = [row_function(row, {}) for row in lists]
        waits = may_wait(tuple(lists))
        self.has_effects = waits and has_effects(tuple(lists))
        self.single: Sequence[Expression] | None = lists[0] if len(self._rows) == 1 and not waits else None
        """The expressions of the only row, if there is exactly one and evaluating it never has to wait."""

    def __len__(self) -> int:
        return len(self._rows)

    def open(self, run: Run) -> Cursor:
        return _Values(self, run)

    async def all_rows(self, run: Run, account: Account | None = None) -> list[Row]:
        rows = self.evaluated(0, len(self), run)
        (account or run.account).hold(rows)
        return rows

    def evaluated(self, start: int, end: int, run: Run) -> list[Row]:
        """Evaluate the rows from `start` up to `end`."""
        return [function((), run) for part in parts(self._rows[start:end]) for function in part]


class _Values(Cursor):
    def __init__(self, values: ValuesScan, run: Run) -> None:
        self._values = values
        self._run = run
        self._at = 0

    async def next(self, goal: int) -> list[Row] | None:
        values, start = self._values, self._at
        if start >= len(values):
            return None
        self._at += 1 if self._run.stops and values.has_effects else BATCH_ROWS
        return values.evaluated(start, self._at, self._run)

    def close(self) -> None:
        """There is nothing to release."""


class GivenRows(Operator):
    """Returns the rows that the parent operator has stored in `run.memo`."""

    def open(self, run: Run) -> Cursor:
        return Listed(run.memo[self])


class Filter(Operator):
    """Returns the rows for which the condition is true."""

    def __init__(self, source: Operator, condition: Expression, source_has_effects: bool) -> None:
        super().__init__(source.columns)
        self._source = source
        self._filter = filter_function(condition, source.layout)
        self.has_effects = has_effects(condition)
        self._constant = constant_test(condition, source.layout, with_subqueries=source_has_effects)
        self.required = required_parameters(condition)
        self.selective = source.selective

    def narrows(self, column: ColumnId) -> bool:
        return self._source.narrows(column)

    def narrow(self, run: Run, column: ColumnId, values: Collection[Any] | None) -> None:
        self._source.narrow(run, column, values)

    def first_scan(self) -> Operator | None:
        return self._source.first_scan()

    def open(self, run: Run) -> Cursor:
        if self.lacks_parameters(run):
            return Listed([])
        return _Filtered(self.as_needed(self._source.open(run), run), self._filter, self._constant, run)


class _Filtered(Cursor):
    def __init__(self, source: Cursor, keep: RowsFunction, constant: Function | None, run: Run) -> None:
        self._source = source
        self._keep = keep
        self._constant = constant
        self._run = run

    async def next(self, goal: int) -> list[Row] | None:
        constant, self._constant = self._constant, None
        if constant is not None and not constant((), self._run):
            return None
        while (batch := await self._source.next(goal)) is not None:
            if rows := self._keep(batch, self._run):
                return rows
        return None

    def close(self) -> None:
        self._source.close()


class Project(Operator):
    """Computes the output expressions for each row."""

    def __init__(self, source: Operator, columns: tuple[ColumnId, ...], outputs: Sequence[Expression]) -> None:
        super().__init__(columns)
        self._source = source
        found = summary(tuple(outputs))
        self.has_effects = bool(found & COUNTED)
        self._sees_changes = bool(seen_by(found))
        self._project = project_function(outputs, source.layout)
        passed = [output.column if isinstance(output, ColumnRef) else None for output in outputs]
        self._renames = passed == list(source.columns)
        self._passed_columns = {
            column: output.column
            for column, output in zip(columns, outputs, strict=True)
            if isinstance(output, ColumnRef) and source.narrows(output.column)
        }
        self.selective = source.selective

    def narrows(self, column: ColumnId) -> bool:
        return column in self._passed_columns

    def narrow(self, run: Run, column: ColumnId, values: Collection[Any] | None) -> None:
        self._source.narrow(run, self._passed_columns[column], values)

    def first_scan(self) -> Operator | None:
        return self._source.first_scan()

    def rows_of_pair(self, key: bytes, value: bytes, ctx: Any) -> list[Row]:
        rows = self._source.rows_of_pair(key, value, ctx)
        return rows if self._renames or not rows else self._project(rows, ctx)

    def open(self, run: Run) -> Cursor:
        source = self._source.open(run)
        if self._renames:
            return source
        source = BatchLimiter(source, singly=True) if run.singly and self._sees_changes else self.as_needed(source, run)
        return _Projected(source, self._project, run)


class _Projected(Cursor):
    def __init__(self, source: Cursor, project: RowsFunction, run: Run) -> None:
        self._source = source
        self._project = project
        self._run = run

    async def next(self, goal: int) -> list[Row] | None:
        batch = await self._source.next(goal)
        return None if batch is None else self._project(batch, self._run)

    def close(self) -> None:
        self._source.close()


class Materialize(Operator):
    """Caches the rows of its first complete execution and replays them, unless they are too large."""

    def __init__(self, source: Operator) -> None:
        super().__init__(source.columns)
        self._source = source
        self._narrow = object()

    def narrows(self, column: ColumnId) -> bool:
        return self._source.narrows(column)

    def narrow(self, run: Run, column: ColumnId, values: Collection[Any] | None) -> None:
        if values is not None:  # never cleared: another join may still narrow a different column
            run.memo[self._narrow] = True
        self._source.narrow(run, column, values)

    def open(self, run: Run) -> Cursor:
        return _Materialized(self, self._source, self._narrow, run)


class _Materialized(Staged):
    def __init__(self, operator: Materialize, source: Operator, narrow: object, run: Run) -> None:
        super().__init__()
        self._operator = operator
        self._source = source
        self._narrow = narrow
        self._run = run
        self._cursor: Cursor | None = None
        self._kept: list[list[Row]] | None = None
        self._size = 0
        """The size of `_kept` in bytes, while it is incomplete."""
        self._settings_version = 0

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        run = self._run
        if self._cursor is None:
            if not run.memo.get(self._narrow):  # a narrowed result is not valid for the next execution
                cached: tuple[int, int, list[list[Row]]] | None = run.memo.get(self._operator)
                self._settings_version = run.moment()
                if cached is not None:
                    version, size, batches = cached
                    if version == self._settings_version:
                        self.ended = True
                        return iter(batches)
                    del run.memo[self._operator]
                    run.account.keep_bytes(-size)
                self._kept = []
            self._cursor = self.hold(self._source.open(run))
        batch = await self._cursor.next(goal)
        if batch is None:
            self.ended = True
            if self._kept is not None:
                run.memo[self._operator] = (self._settings_version, self._size, self._kept)
                self._size = 0
        elif self._kept is not None:
            size = size_of_rows(batch)
            if self._size + size <= run.exec.work_memory // 4 and size <= run.exec.budget.room_before_spilling:
                self._size += size
                run.account.hold_bytes(size)
                self._kept.append(batch)
            else:
                self._forget()
        return one_batch(batch or [])

    def _forget(self) -> None:
        """Drop an incomplete result and release its memory, which would otherwise accumulate over executions."""
        if self._size:
            self._run.account.keep_bytes(-self._size)
        self._kept, self._size = None, 0

    def close(self) -> None:
        self._forget()
        super().close()


class Append(Operator):
    """Concatenates the rows of its sources."""

    def __init__(self, columns: tuple[ColumnId, ...], sources: Sequence[Operator]) -> None:
        super().__init__(columns)
        self._sources = sources

    def open(self, run: Run) -> Cursor:
        return Appended(self._sources, run)


class Appended(Cursor):
    """A cursor over the concatenated rows of several operators."""

    def __init__(self, sources: Sequence[Operator], run: Run) -> None:
        self._sources = sources
        self._run = run
        self._at = 0
        self._cursor: Cursor | None = None

    async def next(self, goal: int) -> list[Row] | None:
        while self._at < len(self._sources):
            if self._cursor is None:
                yield_point()
                self._cursor = self._sources[self._at].open(self._run)
            batch = await self._cursor.next(goal)
            if batch is not None:
                return batch
            self.close()
            self._at += 1
        return None

    def close(self) -> None:
        if self._cursor is not None:
            self._cursor.close()
            self._cursor = None
