"""Computes values before any row is read: the conditions that pick a plan, and the result of a subquery."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from typing import Any

from shardforge.errors import DatabaseError
from shardforge.sql.bind.tree import Expression
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import Cursor
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.execute.fastpath.parameters import Parameters
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.rows import may_wait


class Prelude(Operator):
    """An operator that returns the rows of another operator, which it opens on the first fetch."""

    @abstractmethod
    async def begin(self, run: Run) -> Cursor:
        """Open the other operator."""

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
    """Runs one of two equivalent plans, chosen by a condition that does not depend on any row."""

    def __init__(self, guard: Expression, then: Operator, otherwise: Operator) -> None:
        super().__init__(then.columns)
        self._guard = compile_expression(guard, {})
        self._then = then
        self._otherwise = otherwise

    async def begin(self, run: Run) -> Cursor:
        return (self._then if self._guard((), run) else self._otherwise).open(run)


class GuardTests:
    """Evaluates the open guards of a plan before it runs (see `plan.guards`)."""

    def __init__(self, guards: Sequence[Expression]) -> None:
        self._tests = [(1 << n, compile_expression(one, {})) for n, one in enumerate(guards) if not may_wait(one)]
        self.variants: Any = None
        """The plan cache stores the plan's variants here, so that they are freed with the plan."""

    def outcome(self, given: Parameters) -> int:
        """Return the number whose bit n is set if guard n is true."""
        outcome = 0
        for bit, test in self._tests:
            try:
                outcome |= bit if test((), given) else 0
            except DatabaseError:  # the statement itself raises the error if it reaches this expression
                continue
        return outcome


class Parameter(Prelude):
    """Evaluates a subquery once, binds its value as an outer column, and then returns the rows of its input."""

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
        run.outer[self._value.columns[-1]] = rows[0][-1]
        return self._source.open(run)
