"""Operators: nodes of a plan that can run. `batches(run)` yields lists of rows, never an empty one.

An operator holds no state of an execution; it may run several times at once. `goal` tells a source that no more
than so many rows will be taken: a hint that saves reading ahead. Whoever stops before the end closes the generator
(`aclosing`), so that what a scan holds is given back at once.

Where somebody may stop (`Run.stops`), an operator with side effects takes its rows one by one (`as_needed`), and no
operator keeps rows back to fill a batch. So a row that nobody takes has no effect.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Collection, Iterator, Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, TypeAlias

from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import each, parts, yield_point
from shardforge.sql.bind.tree import ColumnId, ColumnRef, Expression
from shardforge.sql.execute.context import BATCH_ROWS, Account, Row, Run, size_of
from shardforge.sql.execute.expressions import Function, layout_of
from shardforge.sql.execute.rows import (
    acts,
    constant_test,
    filter_function,
    has_effects,
    may_wait,
    project_function,
    row_function,
)

if TYPE_CHECKING:
    from shardforge.sql.execute.fastpath.firstlock import FirstLock
    from shardforge.sql.execute.fastpath.onerow import OneRow

Batches: TypeAlias = AsyncGenerator[list[Row], None]


class Operator(ABC):
    """A running node."""

    def __init__(self, columns: tuple[ColumnId, ...]) -> None:
        self.columns = columns
        self.layout = layout_of(columns)

    selective = False
    """Whether it probably gives few rows, so that these tell which rows of a catalog table are needed."""

    has_effects = False
    """Whether its own work on a row may leave a trace."""

    def narrows(self, column: ColumnId) -> bool:
        """Whether it takes less time when only rows with certain values in a column are needed."""
        del column
        return False

    def narrow(self, run: Run, column: ColumnId, values: Collection[Any] | None) -> None:
        """Only rows with these values are needed in the next execution, or all (None). Others may come, too."""
        raise AssertionError("it does not narrow")

    @abstractmethod
    def batches(self, run: Run, goal: int | None = None) -> Batches:
        """The rows of one execution."""

    def as_needed(self, source: Batches, run: Run) -> Batches:
        """The batches that it works on: single rows, where its work on an untaken row would leave a trace."""
        return _one_by_one(source) if run.stops and self.has_effects else source

    async def all_rows(self, run: Run, account: Account | None = None) -> list[Row]:
        """Every row, kept on an account (the statement's, when none is given)."""
        account = account or run.account
        rows: list[Row] = Pile()
        async with aclosing(self.batches(run)) as batches:
            async for batch in batches:
                account.hold(batch)
                rows += batch
        return rows


async def _one_by_one(source: Batches) -> Batches:
    async with aclosing(source):
        async for batch in source:
            for row in each(batch):
                yield [row]


class Change(Operator):
    """INSERT, UPDATE or DELETE; its batches are the RETURNING rows, and `run.memo[self]` the number of rows."""

    one_row: OneRow | None = None
    """The way of a change of one row."""
    acts = False
    """Whether rows are written one by one, as functions that are called for the next ones may look for them."""
    first_lock: FirstLock | None = None
    """The row that is locked first, where the parameters alone tell."""

    @abstractmethod
    async def change(self, run: Run) -> tuple[int, list[Row]]:
        """(how many rows were changed, the RETURNING rows)."""

    async def batches(self, run: Run, goal: int | None = None) -> Batches:
        count, result = await self.change(run)
        run.memo[self] = count
        for batch in chunks(result):
            yield batch


def chunks(rows: Sequence[Row], size: int = BATCH_ROWS) -> Iterator[list[Row]]:
    """`rows` in batches."""
    for start in range(0, len(rows), size):
        yield list(rows[start : start + size])


class ValuesScan(Operator):
    """VALUES; one empty row when there are no columns."""

    def __init__(self, columns: tuple[ColumnId, ...], lists: Sequence[Sequence[Expression]]) -> None:
        super().__init__(columns)
        self.selective = True
        self._rows = [row_function(row, {}) for row in lists]
        waits = may_wait(tuple(lists))
        self.acts = waits and acts(tuple(lists))
        """Whether each row is to be used before the next one is computed."""
        self.has_effects = waits and has_effects(tuple(lists))
        self.single: Function | None = self._rows[0] if len(self._rows) == 1 and not waits else None
        """The one row, when there is one and it never has to wait."""

    def __len__(self) -> int:
        return len(self._rows)

    async def batches(self, run: Run, goal: int | None = None) -> Batches:
        size = 1 if self.acts or (run.stops and self.has_effects) else BATCH_ROWS
        for start in range(0, len(self._rows), size):
            yield self._evaluated(self._rows[start : start + size], run)

    async def all_rows(self, run: Run, account: Account | None = None) -> list[Row]:
        rows = self._evaluated(self._rows, run)
        (account or run.account).hold(rows)
        return rows

    def _evaluated(self, functions: Sequence[Function], run: Run) -> list[Row]:
        return [function((), run) for part in parts(functions) for function in part]


class GivenRows(Operator):
    """Rows that the operator above put into the run's memo."""

    async def batches(self, run: Run, goal: int | None = None) -> Batches:
        for batch in chunks(run.memo[self]):
            yield batch


class Filter(Operator):
    """Rows for which the condition is true."""

    def __init__(self, source: Operator, condition: Expression) -> None:
        super().__init__(source.columns)
        self._source = source
        self._filter = filter_function(condition, source.layout)
        self.has_effects = has_effects(condition)
        self._constant = constant_test(condition)
        self.selective = source.selective

    def narrows(self, column: ColumnId) -> bool:
        return self._source.narrows(column)

    def narrow(self, run: Run, column: ColumnId, values: Collection[Any] | None) -> None:
        self._source.narrow(run, column, values)

    async def batches(self, run: Run, goal: int | None = None) -> Batches:
        if self._constant is not None and not self._constant((), run):
            return
        keep = self._filter
        async with aclosing(self.as_needed(self._source.batches(run), run)) as source:
            async for batch in source:
                rows = keep(batch, run)
                if rows:
                    yield rows


class Project(Operator):
    """The outputs, computed from each row."""

    def __init__(self, source: Operator, columns: tuple[ColumnId, ...], outputs: Sequence[Expression]) -> None:
        super().__init__(columns)
        self._source = source
        waits = may_wait(tuple(outputs))
        self._acts = waits and acts(tuple(outputs))
        self.has_effects = waits and has_effects(tuple(outputs))
        self._row = row_function(outputs, source.layout)
        self._project = project_function(outputs, source.layout)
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

    async def batches(self, run: Run, goal: int | None = None) -> Batches:
        project = self._project
        async with aclosing(self.as_needed(self._source.batches(run, goal), run)) as source:
            async for batch in source:
                if self._acts:
                    for row in batch:  # whoever inserts it does so before the next one is computed
                        yield [self._row(row, run)]
                else:
                    yield project(batch, run)


class Materialize(Operator):
    """Keeps the rows of its first complete execution and gives them again, as long as they are not too many."""

    def __init__(self, source: Operator) -> None:
        super().__init__(source.columns)
        self._source = source
        self._narrow = object()

    def narrows(self, column: ColumnId) -> bool:
        return self._source.narrows(column)

    def narrow(self, run: Run, column: ColumnId, values: Collection[Any] | None) -> None:
        run.memo[self._narrow] = values is not None
        self._source.narrow(run, column, values)

    async def batches(self, run: Run, goal: int | None = None) -> Batches:
        if run.memo.get(self._narrow):  # the next execution may need others
            async with aclosing(self._source.batches(run, goal)) as source:
                async for batch in source:
                    yield batch
            return
        kept: list[list[Row]] | None = run.memo.get(self)
        if kept is not None:
            for batch in kept:
                yield_point()
                yield batch
            return
        kept = []
        room = run.exec.work_memory // 4
        async with aclosing(self._source.batches(run)) as source:
            async for batch in source:
                if kept is not None:
                    size = len(batch) * size_of(batch[-1])
                    if size <= room:
                        room -= size
                        run.hold_bytes(size)
                        kept.append(batch)
                    else:
                        kept = None
                yield batch
        if kept is not None:
            run.memo[self] = kept


class Append(Operator):
    """One source after the other."""

    def __init__(self, columns: tuple[ColumnId, ...], sources: Sequence[Operator]) -> None:
        super().__init__(columns)
        self._sources = sources

    async def batches(self, run: Run, goal: int | None = None) -> Batches:
        for operator in self._sources:
            yield_point()
            async with aclosing(operator.batches(run, goal)) as source:
                async for batch in source:
                    yield batch
