"""Operators that compute one value before their rows: the guard between two plans, or the ticket of a subquery."""

from __future__ import annotations

from abc import abstractmethod

from shardforge.sql.bind.tree import Expression
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import Cursor
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.execute.operators.basic import Operator


class Prelude(Operator):
    """An operator whose rows are those of another, which it opens when the first are asked for."""

    @abstractmethod
    async def begin(self, run: Run) -> Cursor:
        """The cursor of that other one."""

    def open(self, run: Run) -> Cursor:
        return _Begun(self, run)


class _Begun(Cursor):
    def __init__(self, prelude: Prelude, run: Run) -> None:
        self._prelude = prelude
        self._run = run
        self._source: Cursor | None = None

    async def next(self, goal: int) -> list[Row] | None:
        source = self._source
        if source is None:
            source = self._source = await self._prelude.begin(self._run)
        return await source.next(goal)

    def close(self) -> None:
        if self._source is not None:
            self._source.close()


class Branch(Prelude):
    """Runs one of two plans for the same rows, chosen by a condition that no row decides."""

    def __init__(self, guard: Expression, then: Operator, otherwise: Operator) -> None:
        super().__init__(then.columns)
        self._guard = compile_expression(guard, {})
        self._then = then
        self._otherwise = otherwise

    async def begin(self, run: Run) -> Cursor:
        return (self._then if self._guard((), run) else self._otherwise).open(run)


class Parameter(Prelude):
    """Gives its input's rows, for all of which a subquery's value is an outer column."""

    def __init__(self, source: Operator, value: Operator) -> None:
        super().__init__(source.columns)
        self._source = source
        self._value = value

    async def begin(self, run: Run) -> Cursor:
        cursor = self._value.open(run)
        try:
            rows = await cursor.next(1)
        finally:
            cursor.close()
        assert rows is not None, "its plan has one row"
        run.outer[self._value.columns[0]] = rows[0][0]
        return self._source.open(run)
