"""Evaluates expressions on the rows being modified, and checks row security policies and WITH CHECK OPTION.

Source: PostgreSQL 15, src/backend/executor/execMain.c (ExecWithCheckOptions).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.operators.basic import GivenRows, Operator, spooled
from shardforge.sql.execute.rows import row_function
from shardforge.sql.plan import nodes
from shardforge.storage.rows.rowcodec import picker

if TYPE_CHECKING:
    from shardforge.sql.execute.compiler import Compiler


type Shown = Callable[[Row, Run], str]


class RowValues:
    """Compiled expressions over rows with the given `layout`."""

    def __init__(self, values: nodes.RowValues, layout: Mapping[ColumnId, int], compiler: Compiler) -> None:
        self._plan: Operator | None = None
        if values.plan is None:
            self._values = row_function(values.expressions, layout)
        else:
            self._given = GivenRows(values.given)
            self._pick = picker([layout[column] for column in values.given])
            self._plan = compiler.compile_over(values.plan, self._given)

    async def of(self, rows: Sequence[Row], run: Run) -> Sequence[Row]:
        """Evaluate the expressions for each row."""
        if self._plan is not None:
            run.memo[self._given] = run.spools.of(tuple(self._pick(row)) for row in rows)
            return await spooled(self._plan.open(run), run)
        return run.spools.of(self._values(row, run) for row in rows)


class RowTests:
    """The policy or check option tests for one kind of row, with the given `layout`."""

    def __init__(self, tests: nodes.RowTests, layout: Mapping[ColumnId, int], compiler: Compiler, shown: Shown) -> None:
        self._format_row = shown
        self._tests = tests.tests
        self._values = RowValues(tests.values, layout, compiler)

    async def check(self, rows: Sequence[Row], run: Run) -> None:
        """Raise 42501 or 44000 for the first row that fails, and set `run.failed` to its offset."""
        found = await self._values.of(rows, run)
        for offset, (row, values) in enumerate(zip(each(rows), found, strict=True)):
            for test, value in zip(self._tests, values, strict=True):
                if value is not True:
                    run.failed = offset
                    detail = self._format_row(row, run) if test.sqlstate == "44000" else ""
                    raise QueryError(test.message, test.sqlstate, detail=detail)


def tests_of(
    tests: nodes.RowTests | None, layout: Mapping[ColumnId, int], compiler: Compiler, shown: Shown
) -> RowTests | None:
    """Compile the tests, if there are any. `shown` formats a row for an error's DETAIL."""
    return None if tests is None else RowTests(tests, layout, compiler, shown)
