"""Implements RETURNING, which evaluates expressions over the columns of the modified rows and of the source."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from typing import TYPE_CHECKING

from shardforge.sql.bind.query.from_items import TABLE_OID
from shardforge.sql.bind.tables import XMAX
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.bind.walk import references
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run
from shardforge.sql.execute.dml.partitions import PartitionedTarget
from shardforge.sql.execute.dml.target import Target
from shardforge.sql.execute.expressions import Function
from shardforge.sql.execute.operators.basic import GivenRows, Operator, spooled
from shardforge.sql.execute.rows import may_wait, project_function, row_function
from shardforge.sql.plan import nodes
from shardforge.storage.rows.rowcodec import picker

if TYPE_CHECKING:
    from shardforge.sql.execute.compiler import Compiler


class Returning:
    """Computes result rows from tuples of (stored row + source row) with the given `layout`."""

    def __init__(
        self,
        node: nodes.Modification,
        layout: Mapping[ColumnId, int],
        compiler: Compiler,
        target: Target | None = None,
    ) -> None:
        expressions: Sequence[Expression] = node.statement.returning_expressions
        self._partitioned: PartitionedTarget | None = None
        """The partitioned target, if RETURNING needs each row's `tableoid`."""
        if isinstance(target, PartitionedTarget):
            used = references(expressions) if node.returning is None else node.given
            if node.statement.row.get(TABLE_OID) in used:
                self._partitioned = target
        self._plan: Operator | None = None
        self.single: Function | None = None
        """The function for a single row, if the expressions need no plan and never wait."""
        if node.returning is not None:
            self._given = GivenRows(node.given)
            self._pick = picker([layout[column] for column in node.given])
            self._plan = compiler.compile_over(node.returning, self._given)
        else:
            self._project = project_function(expressions, layout)
            if self._partitioned is None and not may_wait(expressions):
                self.single = row_function(expressions, layout)

    async def rows(self, combined: Iterable[Row], run: Run) -> Sequence[Row]:
        """Compute the result rows."""
        if self._partitioned is not None:
            width, owner = len(self._partitioned.writer.attnums), self._partitioned.of_row
            combined = ((*row, owner(row[:width], run).target.table.id) for row in combined)
        if self._plan is not None:
            run.memo[self._given] = run.spools.of(tuple(self._pick(row)) for row in combined)
            return await spooled(self._plan.open(run), run)
        remaining = iter(combined)
        result: Sequence[Row] = []
        while batch := list(islice(remaining, BATCH_ROWS)):
            result = run.spools.extended(result, self._project(batch, run))
        return result


def result_layout(
    row: Mapping[int, ColumnId], position: Mapping[int, int], source: Sequence[ColumnId]
) -> dict[ColumnId, int]:
    """Return the column positions in (stored row + source row).

    The source row is followed by xmax for an upsert, and by tableoid for a partitioned table.
    """
    width = len(position)
    layout = {column: width + offset for offset, column in enumerate(source)}
    layout.update({row[attnum]: offset for attnum, offset in position.items() if attnum in row})
    if XMAX in row:
        layout[row[XMAX]] = width + len(source)
    if TABLE_OID in row:
        layout[row[TABLE_OID]] = width + len(source) + (XMAX in row)
    return layout
