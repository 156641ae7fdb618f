"""Defines the base class of the INSERT, UPDATE and DELETE operators, which fires the statement-level triggers."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from typing import TYPE_CHECKING

from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.execute.constraints.row_security import tests_of
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.dml.modifiers import Modifier, Tests
from shardforge.sql.execute.dml.target import Target
from shardforge.sql.execute.operators.basic import Change
from shardforge.sql.plan import nodes

if TYPE_CHECKING:
    from shardforge.sql.execute.compiler import Compiler


class TableOperator(Change):
    """Modifies a table with one or more operations, listed in the order that their BEFORE STATEMENT triggers fire."""

    def __init__(self, columns: tuple[ColumnId, ...], modifiers: Sequence[Modifier]) -> None:
        super().__init__(columns)
        self.modifiers = modifiers
        self._announced = [modifier for modifier in modifiers if modifier.has_statement_triggers]

    async def change(self, run: Run) -> tuple[int, Sequence[Row]]:
        """Return the number of modified rows, and the RETURNING rows."""
        if not self._announced:
            return await self.change_rows(run)
        await self.begin(run)
        changed = await self.change_rows(run)
        await self.end(run)
        return changed

    @abstractmethod
    async def change_rows(self, run: Run) -> tuple[int, Sequence[Row]]:
        """Like `change`, but without the statement-level triggers."""

    async def begin(self, run: Run) -> None:
        """Fire the BEFORE STATEMENT triggers."""
        for modifier in self._announced:
            await modifier.begin(run)

    async def end(self, run: Run) -> None:
        """Queue the AFTER STATEMENT triggers, in reverse order."""
        for modifier in reversed(self._announced):
            await modifier.end(run)


def new_row_tests(node: nodes.Insert | nodes.Update, target: Target, compiler: Compiler) -> Tests:
    """Return the policies and check options that a statement's new rows must satisfy."""
    layout, shown = target.writer.layout, target.rules.shown
    return Tests(tests_of(node.tests, layout, compiler, shown), tests_of(node.options, layout, compiler, shown))
