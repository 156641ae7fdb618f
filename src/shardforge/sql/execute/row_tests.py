"""Row security of rows that are written: each must fulfil the policies before it is stored.

Source: PostgreSQL 15, src/backend/executor/execMain.c (ExecWithCheckOptions).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, TypeAlias

from shardforge.chunks import Pile
from shardforge.errors import QueryError
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.operators import GivenRows, Operator
from shardforge.sql.execute.rows import evaluated, row_function
from shardforge.sql.execute.rowwriter import picker
from shardforge.sql.plan import nodes
from shardforge.turns import each

if TYPE_CHECKING:
    from shardforge.sql.execute.compiler import Compiler


Shown: TypeAlias = Callable[[Row, Run], str]


class RowTests:
    """The tests of one kind of rows, laid out by `layout`."""

    def __init__(self, tests: nodes.RowTests, layout: Mapping[ColumnId, int], compiler: Compiler, shown: Shown) -> None:
        self._shown = shown
        self._tests = tests.tests
        self._plan: Operator | None = None
        if tests.plan is None:
            self._values = row_function([test.condition for test in tests.tests], layout)
        else:
            self._given = GivenRows(tests.given)
            self._pick = picker([layout[column] for column in tests.given])
            self._plan = compiler.compile_over(tests.plan, self._given)

    async def check(self, rows: Sequence[Row], run: Run) -> None:
        """Raises: 42501 or 44000 for the first row that fails."""
        if self._plan is None:
            found = await evaluated(self._values, rows, run)
        else:
            run.memo[self._given] = Pile(tuple(self._pick(row)) for row in each(rows))
            found = await self._plan.all_rows(run)
        for row, values in zip(each(rows), found, strict=True):
            for test, value in zip(self._tests, values, strict=True):
                if value is not True:
                    detail = self._shown(row, run) if test.sqlstate == "44000" else ""
                    raise QueryError(test.message, test.sqlstate, detail=detail)


def tests_of(
    tests: nodes.RowTests | None, layout: Mapping[ColumnId, int], compiler: Compiler, shown: Shown
) -> RowTests | None:
    """The tests, if there are any. `shown`: a row as the DETAIL of an error."""
    return None if tests is None else RowTests(tests, layout, compiler, shown)
