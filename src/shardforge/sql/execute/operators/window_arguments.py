"""Evaluates window function arguments that have side effects (*late arguments*).

Each is evaluated once, when a frame first reaches its row. As in PostgreSQL, a LIMIT above the window therefore avoids
evaluating them for later rows. The planner computes all other expensive arguments below the window
(`plan/rules/routines.py`).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any

from shardforge.scheduler.yielding import each
from shardforge.sql.bind import tree
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.expressions import Function, Layout, compile_expression
from shardforge.sql.execute.spilling.spool import Spool
from shardforge.sql.plan.lazy import is_delicate


class LateArguments:
    """Extracts such arguments from a window's calls, and replaces them with additional columns."""

    def __init__(self, calls: Iterable[tree.WindowCall], layout: Layout, width: int) -> None:
        self.layout = dict(layout)
        """The layout of the rows including these columns."""
        self.functions: list[Function] = []
        """One function per column. Each takes a row that includes the preceding columns."""
        self._width = width
        self.calls = [self._extract_arguments(call) for call in calls]

    def _extract_arguments(self, call: tree.WindowCall) -> tree.WindowCall:
        aggregate = call.aggregate
        if aggregate is None:
            return replace(call, args=tuple([self._column(arg, None) for arg in call.args]))
        condition = aggregate.filter or call.filter
        filter_value = None if condition is None else self._column(condition, None)
        args = tuple([self._column(arg, filter_value) for arg in aggregate.args])
        return replace(call, aggregate=replace(aggregate, args=args, filter=filter_value))

    def _column(self, value: tree.Expression, filter_value: tree.Expression | None) -> tree.Expression:
        if not is_delicate(value):
            return value
        guarded = value if filter_value is None else tree.Case(((filter_value, value),), None, value.type)
        column = tree.ColumnId(-1 - len(self.functions))
        self.layout[column] = self._width + len(self.functions)
        self.functions.append(compile_expression(guarded, self.layout))
        return tree.ColumnRef(column, value.type, value.typmod)


class WithArguments(Sequence[Any]):
    """A partition's rows extended with their late arguments, which are evaluated on demand and cached in `known`."""

    def __init__(self, rows: Sequence[Row], functions: list[Function], known: Spool, run: Run) -> None:
        self._rows = rows
        self._functions = functions
        self._cache = known
        self._run = run

    def __len__(self) -> int:
        return len(self._rows)

    def __getitem__(self, at: Any) -> Any:
        if isinstance(at, slice):
            return [self[number] for number in range(len(self))[at]]
        for number in each(range(len(self._cache), at + 1)):
            self._cache.extend((self._computed(self._rows[number]),))
        return (*self._rows[at], *self._cache[at])

    def _computed(self, row: Row) -> Row:
        values: Row = ()
        for function in self._functions:
            values += (function((*row, *values), self._run),)
        return values
