"""Scans of catalog tables, whose rows are made when they are asked for: as few as the conditions and joins need."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.catalog.narrowing import FINDERS, relations_with
from shardforge.sql.catalog.relations import VirtualContext
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import Cursor, Staged, chunks
from shardforge.sql.execute.dml.rowwriter import picker
from shardforge.sql.execute.expressions import Function, compile_expression
from shardforge.sql.execute.operators import Operator
from shardforge.sql.execute.row_reader import TABLE_OID
from shardforge.sql.plan.comparisons import EQUAL, as_comparison, strategy_of, without_relabel
from shardforge.sql.plan.lazy import may_run_early
from shardforge.sql.plan.nodes import VirtualTableScan
from shardforge.sql.types.values import Array

_WHOLE_NAME: Final = re.compile(r"\^\((\w+)\)\$", re.ASCII)
"""psql's pattern for a name without wildcards."""
_ALL_ROWS: Final = "all rows"


class VirtualScan(Operator):
    """Rows of a catalog table, made now."""

    def __init__(self, node: VirtualTableScan) -> None:
        super().__init__(node.columns)
        self._table = table = node.table
        self._pick = picker([len(table.columns) if p == TABLE_OID else p for p in node.positions])
        finders = FINDERS.get(f"{table.schema}.{table.name}", {})
        names = {
            column: table.columns[place].name
            for column, place in zip(node.columns, node.positions, strict=True)
            if place >= 0
        }
        self._names = {column: name for column, name in names.items() if name in finders}
        self._finders = finders
        self._given: list[tuple[ColumnId, Function, bool]] = [
            (column, compile_expression(value, {}), is_pattern)
            for column, value, is_pattern in self._equalities(node.asked)
            if may_run_early(value)
        ]
        self.selective = bool(self._given)

    def _equalities(self, condition: Expression | None) -> Iterator[tuple[ColumnId, Expression, bool]]:
        """Columns that tell a relation, and what they have to equal: one value, one of an array, or a pattern."""
        own = set(self.columns)
        for part in walk.conjuncts(condition):
            comparison = as_comparison(part)
            pairs: list[tuple[Expression, Expression]] = []
            is_pattern = isinstance(part, tree.Call) and part.name in ("nameregexeq", "textregexeq")
            if comparison is not None and comparison.strategy == EQUAL:
                pairs = [comparison[1:], comparison.flipped()[1:]]
            elif isinstance(part, tree.ScalarArrayOp) and part.use_or and strategy_of(part.proc) == EQUAL:
                pairs = [(part.left, part.array)]
            elif isinstance(part, tree.Call) and is_pattern:
                pairs = [(part.args[0], part.args[1])]
            for side, value in pairs:
                column = without_relabel(side)
                known = not walk.references(value) & own and not walk.is_volatile(value)
                if isinstance(column, tree.ColumnRef) and column.column in self._names and known:
                    yield column.column, value, is_pattern
                    break

    def narrows(self, column: ColumnId) -> bool:
        return column in self._names

    def narrow(self, run: Run, column: ColumnId, values: Collection[Any] | None) -> None:
        run.memo[self] = None if values is None else (column, values)

    def open(self, run: Run) -> Cursor:
        return _CatalogRows(self, run)

    def rows(self, run: Run) -> list[Row]:
        """The rows of an execution that begins now."""
        whole = run.exec.virtual_context()
        context = self._narrowed(whole, run)
        # A subquery may ask again for each outer row. Views, such as pg_locks, can change within a statement.
        lasts = context is whole and self._table.kind == "r"
        rows: list[tuple[Any, ...]] | None = run.memo.get((self, _ALL_ROWS)) if lasts else None
        if rows is None:
            rows = self._made(context)
            if lasts:
                run.memo[self, _ALL_ROWS] = rows
        return rows

    def _narrowed(self, context: VirtualContext, run: Run) -> VirtualContext:
        """The context with no more relations than there can be rows for."""
        asked: list[tuple[ColumnId, Collection[Any]]] = []
        for column, function, is_pattern in self._given:
            try:
                value = function((), run)
            except QueryError:  # another condition may rule its row out
                continue
            if is_pattern:
                name = _WHOLE_NAME.fullmatch(value or "")
                if name is None:
                    continue
                value = name[1]
            asked.append((column, value.elements if isinstance(value, Array) else (value,)))
        joined = run.memo.get(self)
        if joined is not None:
            asked.append(joined)
        found: set[int] | None = None
        for column, values in asked:
            some = relations_with(context.snapshot, self._finders[self._names[column]], values)
            if some is not None:
                found = some if found is None else found & some
        if found is None:
            return context
        column, values = asked[-1]
        return context.only(found, self._names[column], frozenset(values))

    def _made(self, context: VirtualContext) -> list[tuple[Any, ...]]:
        pick, suffix = self._pick, (self._table.id,)
        made: list[tuple[Any, ...]] = Pile()
        for row in self._table.rows(context):
            made.append(tuple(pick((*row, *suffix))))
            yield_point()
        return made


class _CatalogRows(Staged):
    def __init__(self, scan: VirtualScan, run: Run) -> None:
        super().__init__()
        self._scan = scan
        self._run = run

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        self.ended = True
        return chunks(self._scan.rows(self._run))
