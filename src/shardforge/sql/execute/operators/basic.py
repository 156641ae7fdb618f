"""Operators: nodes of a plan that can run. `open(run)` gives a cursor over the rows of one execution (`cursors`).

An operator holds no state of an execution; it may run several times at once. A cursor passes its goal on to its source
if each of the source's rows makes one row at most. A source that reads begins with as few rows as the goal.

Where somebody may stop (`Run.stops`), an operator with side effects works on no more rows than its goal (`as_needed`),
and no operator keeps rows back to fill a batch. So a row that nobody takes has no effect.
Where the order of effects can show (`Run.singly`), it works on one row at a time.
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
from shardforge.sql.execute.cursors import ALL_ROWS, Cursor, Listed, Rationed, Staged, chunks, one_batch
from shardforge.sql.execute.expressions import Function, layout_of
from shardforge.sql.execute.rows import (
    RowsFunction,
    constant_test,
    filter_function,
    may_wait,
    project_function,
    row_function,
)
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.sizes import size_of_rows
from shardforge.txn.coordinator import LockStrength

if TYPE_CHECKING:
    from shardforge.sql.execute.fastpath.onerow import OneRow

type Expectant = Callable[[list[Row], Run], Awaitable[None]]
"""It is given rows that later executions of an operator will probably give."""


OF_FEW_SCHEMAS: Final = 1
FEW_ROWS: Final = 2
FEW_SCHEMAS: Final = 3
"""The grades of `Operator.selective`. Rows that are schemas rank highest: they also narrow a search by name."""


@mypyc_attr(allow_interpreted_subclasses=True)
class Operator(ABC):
    """A running node."""

    def __init__(self, columns: tuple[ColumnId, ...]) -> None:
        self.columns = columns
        self.layout = layout_of(columns)
        self.selective = 0
        """How well its rows tell which rows of a catalog table are needed: 0, or one of the grades above."""
        self.has_effects = False
        """Whether its own work on a row has effects (`bind/effects.py`)."""

    def narrows(self, column: ColumnId) -> bool:
        """Whether it takes less time when only rows with certain values in a column are needed."""
        del column
        return False

    def narrow(self, run: Run, column: ColumnId, values: Collection[Any] | None) -> None:
        """Only rows with these values are needed in the next execution, or all (None). Others may come, too."""
        raise AssertionError("it does not narrow")

    @abstractmethod
    def open(self, run: Run) -> Cursor:
        """The cursor of one execution, which has to be closed."""

    def first_scan(self) -> Operator | None:
        """The scan of a table with which each execution begins, if there is one."""
        return None

    def rows_of_pair(self, key: bytes, value: bytes, ctx: Any) -> list[Row]:
        """Its rows for one stored row, without a cursor. Requires: it is a scan by primary key, or projects one."""
        raise AssertionError("it needs a cursor")

    def announce_to(self, expectant: Expectant) -> None:
        """Tell the operator above of the rows that are read ahead (`read_ahead`). Most operators know of none."""
        del expectant

    def as_needed(self, source: Cursor, run: Run) -> Cursor:
        """The batches that it works on: no more than the goal, where its work on an untaken row would have effects."""
        return Rationed(source, run.singly) if run.stops and self.has_effects else source

    async def all_rows(self, run: Run, account: Account | None = None) -> list[Row]:
        """Every row, kept on an account (the statement's, when none is given)."""
        kept = account or run.account
        rows: list[Row] = Pile()
        cursor = self.open(run)
        try:
            while (batch := await cursor.next(ALL_ROWS)) is not None:
                kept.hold(batch)
                rows.extend(batch)
        finally:
            cursor.close()
        return rows


async def spooled(cursor: Cursor, run: Run) -> Sequence[Row]:
    """Every row of a cursor, in a file if memory is short. It closes the cursor."""
    rows: Sequence[Row] = []
    try:
        while (batch := await cursor.next(ALL_ROWS)) is not None:
            rows = run.spools.extended(rows, batch)
    finally:
        cursor.close()
    return rows


def goal_of_left(goal: int, run: Run) -> int:
    """The goal for a source of which one row may make many, as the left side of a join."""
    return 1 if run.stops and goal < ALL_ROWS else goal


@mypyc_attr(allow_interpreted_subclasses=True)
class Change(Operator):
    """INSERT, UPDATE or DELETE; its batches are the RETURNING rows, and `run.memo[self]` the number of rows."""

    def __init__(self, columns: tuple[ColumnId, ...]) -> None:
        super().__init__(columns)
        self.one_row: OneRow | None = None
        """The way of a change of one row."""
        self.only_row: tuple[AccessReader, LockStrength] | None = None
        """The key and the lock of an UPDATE that begins by locking one row, and reads no other itself."""

    @abstractmethod
    async def change(self, run: Run) -> tuple[int, Sequence[Row]]:
        """(how many rows were changed, the RETURNING rows)."""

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
    """VALUES; one empty row when there are no columns."""

    def __init__(self, columns: tuple[ColumnId, ...], lists: Sequence[Sequence[Expression]]) -> None:
        super().__init__(columns)
        self.selective = FEW_ROWS
        self._rows = [row_function(row, {}) for row in lists]
        waits = may_wait(tuple(lists))
        self.has_effects = waits and has_effects(tuple(lists))
        self.single: Sequence[Expression] | None = lists[0] if len(self._rows) == 1 and not waits else None
        """The one row, when there is one and it never has to wait."""

    def __len__(self) -> int:
        return len(self._rows)

    def open(self, run: Run) -> Cursor:
        return _Values(self, run)

    async def all_rows(self, run: Run, account: Account | None = None) -> list[Row]:
        rows = self.evaluated(0, len(self), run)
        (account or run.account).hold(rows)
        return rows

    def evaluated(self, start: int, end: int, run: Run) -> list[Row]:
        """The rows from one place to another."""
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
        """It holds nothing."""


class GivenRows(Operator):
    """Rows that the operator above put into the run's memo."""

    def open(self, run: Run) -> Cursor:
        return Listed(run.memo[self])


class Filter(Operator):
    """Rows for which the condition is true."""

    def __init__(self, source: Operator, condition: Expression, source_has_effects: bool) -> None:
        super().__init__(source.columns)
        self._source = source
        self._filter = filter_function(condition, source.layout)
        self.has_effects = has_effects(condition)
        self._constant = constant_test(condition, source.layout, with_subqueries=source_has_effects)
        self.selective = source.selective

    def narrows(self, column: ColumnId) -> bool:
        return self._source.narrows(column)

    def narrow(self, run: Run, column: ColumnId, values: Collection[Any] | None) -> None:
        self._source.narrow(run, column, values)

    def first_scan(self) -> Operator | None:
        return self._source.first_scan()

    def open(self, run: Run) -> Cursor:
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
    """The outputs, computed from each row."""

    def __init__(self, source: Operator, columns: tuple[ColumnId, ...], outputs: Sequence[Expression]) -> None:
        super().__init__(columns)
        self._source = source
        found = summary(tuple(outputs))
        self.has_effects = bool(found & COUNTED)
        self._sees_changes = bool(seen_by(found))
        self._project = project_function(outputs, source.layout)
        passed = [output.column if isinstance(output, ColumnRef) else None for output in outputs]
        self._renames = passed == list(source.columns)
        self._passed = {
            column: output.column
            for column, output in zip(columns, outputs, strict=True)
            if isinstance(output, ColumnRef) and source.narrows(output.column)
        }
        self.selective = source.selective

    def narrows(self, column: ColumnId) -> bool:
        return column in self._passed

    def narrow(self, run: Run, column: ColumnId, values: Collection[Any] | None) -> None:
        self._source.narrow(run, self._passed[column], values)

    def first_scan(self) -> Operator | None:
        return self._source.first_scan()

    def rows_of_pair(self, key: bytes, value: bytes, ctx: Any) -> list[Row]:
        rows = self._source.rows_of_pair(key, value, ctx)
        return rows if self._renames or not rows else self._project(rows, ctx)

    def open(self, run: Run) -> Cursor:
        source = self._source.open(run)
        if self._renames:
            return source
        source = Rationed(source, singly=True) if run.singly and self._sees_changes else self.as_needed(source, run)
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
    """Keeps the rows of its first complete execution and gives them again, as long as they are not too many."""

    def __init__(self, source: Operator) -> None:
        super().__init__(source.columns)
        self._source = source
        self._narrow = object()

    def narrows(self, column: ColumnId) -> bool:
        return self._source.narrows(column)

    def narrow(self, run: Run, column: ColumnId, values: Collection[Any] | None) -> None:
        if values is not None:  # it stays set, because another join may have narrowed another column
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
        """The bytes of `_kept`, until that is complete."""
        self._moment = 0

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        run = self._run
        if self._cursor is None:
            if not run.memo.get(self._narrow):  # else the next execution may need others
                known: tuple[int, int, list[list[Row]]] | None = run.memo.get(self._operator)
                self._moment = run.moment()
                if known is not None:
                    moment, size, batches = known
                    if moment == self._moment:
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
                run.memo[self._operator] = (self._moment, self._size, self._kept)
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
        """Incomplete rows must not stay on the account: they would add up over the executions."""
        if self._size:
            self._run.account.keep_bytes(-self._size)
        self._kept, self._size = None, 0

    def close(self) -> None:
        self._forget()
        super().close()


class Append(Operator):
    """One source after the other."""

    def __init__(self, columns: tuple[ColumnId, ...], sources: Sequence[Operator]) -> None:
        super().__init__(columns)
        self._sources = sources

    def open(self, run: Run) -> Cursor:
        return Appended(self._sources, run)


class Appended(Cursor):
    """The rows of one operator after the other."""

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
