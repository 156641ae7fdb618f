"""Implements DML on views with INSTEAD OF triggers. Each row is only passed to the triggers, and is never stored.

Source: PostgreSQL 15, src/backend/commands/trigger.c (ExecIRInsertTriggers and related functions).
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.execute.constraints.details import current_viewer
from shardforge.sql.execute.constraints.row_security import tests_of
from shardforge.sql.execute.context import Row, Run, portions
from shardforge.sql.execute.cursors import Cursor
from shardforge.sql.execute.dml.insert import DefaultMarkers
from shardforge.sql.execute.dml.returning import Returning, result_layout
from shardforge.sql.execute.dml.row_by_row import RowByRow, change_row_by_row
from shardforge.sql.execute.dml.rowwriter import stored_positions
from shardforge.sql.execute.dml.triggers import DELETE, INSERT, UPDATE, Triggers, triggers_of
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.execute.operators.basic import Change, spooled
from shardforge.sql.execute.spilling.spools import KeySet
from shardforge.sql.plan import nodes

if TYPE_CHECKING:
    from shardforge.sql.execute.compiler import Compiler


class ThroughTriggers(Change):
    """A DML operator on a view. Its batches are the RETURNING rows, and `run.memo[self]` gets the row count."""

    def __init__(self, node: nodes.Modification, operation: str, compiler: Compiler) -> None:
        super().__init__(node.columns)
        self.operation = operation
        self._table, self._given = node.change.table, node.change.given
        self._source = compiler.compile(node.source)
        self._position = stored_positions(self._table)
        found = triggers_of(self._table, node.change.schema, self._position)
        assert found is not None, "the view has a trigger for the statement"
        self.triggers: Triggers = found
        self._assigned: frozenset[int] | None = None
        layout = result_layout(node.statement.row, self._position, self._source.columns)
        checked = dict(node.change.domains)
        if isinstance(node, nodes.Update):
            checked = {attnum: checked[attnum] for attnum, _ in node.statement.assignments if attnum in checked}
        self._domains = [compile_expression(value, layout) for value in checked.values()]
        self._returning = None if node.statement.returning is None else Returning(node, layout, compiler)
        options = None if isinstance(node, nodes.Delete) else node.options
        self._options = tests_of(options, layout, compiler, self._failing_row_detail)

    @abstractmethod
    async def _row(self, source: Row, run: Run) -> tuple[Row | None, Row | None]:
        """Return the old and the new version of the view's row."""

    async def begin(self, run: Run) -> None:
        """Fire the BEFORE STATEMENT triggers."""
        await self.triggers.begin(self.operation, run, self._assigned)

    async def end(self, run: Run) -> None:
        """Queue the AFTER STATEMENT triggers."""
        await self.triggers.end(self.operation, run, self._assigned)

    async def change(self, run: Run) -> tuple[int, Sequence[Row]]:
        """Return the number of rows that the triggers changed, and the RETURNING rows."""
        await self.begin(run)
        changed = await self.change_rows(run)
        await self.end(run)
        return changed

    async def change_rows(self, run: Run) -> tuple[int, Sequence[Row]]:
        """Like `change`, but without the statement-level triggers."""
        if run.singly:
            return await change_row_by_row(self, run)
        count = 0
        result: Sequence[Row] = []
        for portion in portions(await spooled(self._source.open(run), run)):
            done, rows = await self.pass_on(portion, run)
            count += done
            result = run.spools.extended(result, rows)
            await run.changed()
        return count, result

    def open(self, run: Run) -> Cursor:
        return RowByRow(self, run, announced=True) if run.singly else super().open(run)

    async def open_source(self, run: Run) -> Cursor:
        """Open a cursor over the source rows."""
        return self._source.open(run)

    async def lock_row(self, candidate: Row, seen: KeySet, run: Run) -> Row | None:
        """Return the candidate as it is, because a view's rows have no locks."""
        del seen, run
        return candidate

    async def change_row(self, row: Row, run: Run) -> tuple[int, Sequence[Row]]:
        """Like `change`, for one source row."""
        return await self.pass_on([row], run)

    async def pass_on(self, sources: Sequence[Row], run: Run) -> tuple[int, Sequence[Row]]:
        """Like `change`, for a batch of source rows."""
        combined: list[Row] = []
        for source in sources:
            old, new = await self._row(source, run)
            if new is not None:
                for check in self._domains:
                    check(new, run)
            row = await self.triggers.instead(self.operation, old, new, run)
            if row is not None:
                if self._options is not None:
                    await self._options.check([row], run)
                combined.append(row + source)
        if self._returning is None or not combined:
            return len(combined), []
        return len(combined), await self._returning.rows(combined, run)

    def _failing_row_detail(self, row: Row, run: Run) -> str:
        return current_viewer(run.eval).failing_row(self._table, tuple(self._position), row, self._given)


class InsertThroughTriggers(ThroughTriggers):
    """INSERT and COPY into a view."""

    def __init__(self, node: nodes.Insert, compiler: Compiler) -> None:
        super().__init__(node, INSERT, compiler)
        statement = node.statement
        self._places = [self._position[attnum] for attnum in statement.targets]
        self._markers = DefaultMarkers(statement)
        self._defaults = [
            (self._position[attnum], compile_expression(value, {}))
            for attnum, value in statement.defaults
            if attnum not in statement.targets
        ]

    async def insert(self, sources: Sequence[Row], run: Run) -> int:
        """Insert rows of the target columns for COPY. Every row is counted, whatever the triggers return."""
        for offset, source in enumerate(sources):
            run.failed = offset
            await self.pass_on([source], run)
        run.failed = None
        return len(sources)

    async def _row(self, source: Row, run: Run) -> tuple[Row | None, Row | None]:
        values: list[Any] = [None] * len(self._position)
        # The source row of a MERGE can have extra columns, which are ignored.
        for offset, value in zip(self._places, self._markers.filled(source, run), strict=False):
            values[offset] = value
        for offset, default in self._defaults:
            values[offset] = default((), run)
        return None, tuple(values)


class UpdateThroughTriggers(ThroughTriggers):
    """UPDATE of a view."""

    def __init__(self, node: nodes.Update, compiler: Compiler) -> None:
        super().__init__(node, UPDATE, compiler)
        layout = self._source.layout
        self._old = _places(node.statement.old, self._position, layout)
        self._assignments = [
            (self._position[attnum], compile_expression(value, layout)) for attnum, value in node.statement.assignments
        ]
        self._assigned = frozenset(attnum for attnum, _ in node.statement.assignments)

    async def _row(self, source: Row, run: Run) -> tuple[Row | None, Row | None]:
        old = tuple([source[offset] for offset in self._old])
        values = list(old)
        for offset, value in self._assignments:
            values[offset] = value(source, run)
        return old, tuple(values)


class DeleteThroughTriggers(ThroughTriggers):
    """DELETE from a view."""

    def __init__(self, node: nodes.Delete, compiler: Compiler) -> None:
        super().__init__(node, DELETE, compiler)
        self._old = _places(node.statement.row, self._position, self._source.layout)

    async def _row(self, source: Row, run: Run) -> tuple[Row | None, Row | None]:
        return tuple([source[offset] for offset in self._old]), None


def _places(row: Any, position: dict[int, int], layout: dict[ColumnId, int]) -> list[int]:
    """Return the position in a source row of each column of the view, in the view's order."""
    return [layout[row[attnum]] for attnum in position]


def through_triggers(node: nodes.Modification, compiler: Compiler) -> ThroughTriggers:
    """Compile an INSERT, UPDATE or DELETE on a view."""
    if isinstance(node, nodes.Insert):
        return InsertThroughTriggers(node, compiler)
    if isinstance(node, nodes.Update):
        return UpdateThroughTriggers(node, compiler)
    return DeleteThroughTriggers(node, compiler)
