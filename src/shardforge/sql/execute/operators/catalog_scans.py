"""Scans system catalog tables, looking up or generating only the rows that the conditions and joins need.

Catalog rows are derived from the catalog snapshot, so generating all of them is slow in a large database. Each
execution therefore collects the wanted column values, from its own conditions (`attrelid = 16384`) and from joins above
it (`narrow`). It resolves them to a set of schemas or relations, and produces the rows for those. Extra rows are
harmless, because the conditions are still evaluated above the scan.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.catalog.relations import VirtualContext, Wanted
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import Cursor, Staged, chunks
from shardforge.sql.execute.expressions import Function, compile_expression
from shardforge.sql.execute.operators.basic import FEW_ROWS, FEW_SCHEMAS, OF_FEW_SCHEMAS, Operator
from shardforge.sql.execute.row_reader import TABLE_OID
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.plan.catalog_narrowing import (
    FINDERS,
    KEYS,
    SCHEMA_COLUMNS,
    VISIBLE,
    lists_schemas,
    relations_with,
    schemas_with,
    searched_schemas,
)
from shardforge.sql.plan.comparisons import as_comparison, strategy_of, without_relabel
from shardforge.sql.plan.lazy import may_run_early
from shardforge.sql.plan.nodes import VirtualTableScan
from shardforge.sql.types import oids
from shardforge.sql.types.values import Array
from shardforge.storage.rows.rowcodec import picker

_WHOLE_NAME: Final = re.compile(r"\^\((\w+)\)\$", re.ASCII)
"""The regular expression that psql sends for a name without wildcards, such as `^(orders)$`."""
_LAST_ROWS: Final = "last rows"
_SEARCHABLE_TYPES: Final = frozenset({oids.OID, oids.NAME, oids.CHAR})
"""The column types by which cached rows can be looked up. For these, SQL equality matches Python equality."""
_PATTERNS: Final = ("nameregexeq", "textregexeq", "nameregexeq_ascii", "textregexeq_ascii")
_UNEQUAL: Final = "oidne"
_LISTED_MAX: Final = 256
"""Schemas with up to this many relations are enumerated, even if an index over all rows might find fewer."""


class VirtualScan(Operator):
    """Returns the rows of a system catalog table."""

    def __init__(self, node: VirtualTableScan) -> None:
        super().__init__(node.columns)
        self._table = table = node.table
        self._pick = picker([len(table.columns) if p == TABLE_OID else p for p in node.positions])
        finders = FINDERS.get(f"{table.schema}.{table.name}", {})
        known = [(column, place) for column, place in zip(node.columns, node.positions, strict=True) if place >= 0]
        self._finders = {p: finders[table.columns[p].name] for _, p in known if table.columns[p].name in finders}
        named = SCHEMA_COLUMNS.get(f"{table.schema}.{table.name}", ())
        self._schema_positions = {place for _, place in known if table.columns[place].name in named}
        """The positions of the columns that identify the schema of a row's relation."""
        self._places = {
            column: place
            for column, place in known
            if place in self._finders
            or place in self._schema_positions
            or (table.find is not None and table.columns[place].type_oid in _SEARCHABLE_TYPES)
        }
        self._keys = {c for c, p in self._places.items() if p in self._finders or table.columns[p].name in KEYS}
        self._search_conditions: list[tuple[ColumnId, Function, str]] = [
            (column, compile_expression(value, {}), test)
            for column, value, test in self._conditions(node.asked)
            if may_run_early(value)
        ]
        self._is_visible = any(map(self._tests_visibility, walk.conjuncts(node.asked)))
        grades = [self._grade(column) for column, _, test in self._search_conditions if test != _UNEQUAL]
        self.selective = max([OF_FEW_SCHEMAS if self._is_visible else 0, *grades])

    def _grade(self, column: ColumnId) -> int:
        """Return the selectivity grade of a condition on a column."""
        position = self._places[column]
        if lists_schemas(self._finders.get(position)):
            return FEW_SCHEMAS
        return FEW_ROWS if column in self._keys else OF_FEW_SCHEMAS if position in self._schema_positions else 0

    def _tests_visibility(self, condition: Expression) -> bool:
        """Whether a condition accepts only rows for relations in the search path."""
        if not isinstance(condition, tree.Call) or condition.name not in VISIBLE:
            return False
        column = without_relabel(condition.args[0])
        position = self._places.get(column.column, -1) if isinstance(column, tree.ColumnRef) else -1
        return self._finders.get(position) is VISIBLE[condition.name]

    def _conditions(self, condition: Expression | None) -> Iterator[tuple[ColumnId, Expression, str]]:
        """Yield each searchable column, with its value, array or pattern, and the name of the comparison function."""
        scan_columns = set(self.columns)
        for part in walk.conjuncts(condition):
            comparison = as_comparison(part)
            pairs: list[tuple[Expression, Expression]] = []
            test = part.name if isinstance(part, tree.Call) else ""
            if comparison is not None and comparison.strategy == EQUAL:
                pairs = [comparison[1:], comparison.flipped()[1:]]
            elif isinstance(part, tree.ScalarArrayOp) and part.use_or and strategy_of(part.proc) == EQUAL:
                pairs = [(part.left, part.array)]
            elif isinstance(part, tree.Call) and test in (*_PATTERNS, _UNEQUAL):
                pairs = [(part.args[0], part.args[1])]
            for side, value in pairs:
                column = without_relabel(side)
                is_row_independent = not walk.references(value) & scan_columns and not walk.is_volatile(value)
                if isinstance(column, tree.ColumnRef) and column.column in self._places and is_row_independent:
                    yield column.column, value, test
                    break

    def narrows(self, column: ColumnId) -> bool:
        return column in self._keys or self._places.get(column) in self._schema_positions

    def narrow(self, run: Run, column: ColumnId, values: Collection[Any] | None) -> None:
        run.memo.setdefault(self, {})[column] = None if values is None else frozenset(values)

    def open(self, run: Run) -> Cursor:
        return _CatalogRows(self, run)

    def rows(self, run: Run) -> list[Row]:
        """Return the rows for an execution that starts now."""
        context, restrictions = run.exec.virtual_context(), self._wanted(run)
        relations = self._relations(context, restrictions)
        if self._table.find is None:
            restrictions = [] if relations is None else [one for one in restrictions if not one.negated]
        # Cache the result, because a subquery can repeat the scan for each outer row. Views such as pg_locks are not
        # cached, because they can change within a statement.
        cache_key = (restrictions, context.snapshot.version, context.search_path) if restrictions else None
        cached: tuple[object, list[Row]] | None = run.memo.get((self, _LAST_ROWS))
        if cached is not None and cached[0] == cache_key:
            return cached[1]
        pick, suffix = self._pick, (self._table.id,)
        rows: list[Row] = Pile()
        for row in self._found(context, relations, restrictions):
            rows.append(tuple(pick((*row, *suffix))))
            yield_point()
        if self._table.kind == "r":
            run.memo[self, _LAST_ROWS] = cache_key, rows
        return rows

    def _wanted(self, run: Run) -> list[Wanted]:
        """Return the restrictions from the scan's own conditions and from the joins above it."""
        wanted = []
        for column, function, test in self._search_conditions:
            try:
                value = function((), run)
            except QueryError:  # another condition may prevent this one from being evaluated
                continue
            if test in _PATTERNS:
                name = _WHOLE_NAME.fullmatch(value or "")
                if name is None:
                    continue
                value = name[1]
            values = frozenset(value.elements if isinstance(value, Array) else (value,))
            wanted.append(Wanted(self._places[column], values, test == _UNEQUAL))
        joined = run.memo.get(self, {})
        return wanted + [Wanted(self._places[column], some) for column, some in joined.items() if some is not None]

    def _relations(self, context: VirtualContext, wanted: list[Wanted]) -> set[int] | None:
        """Return the relations that can have matching rows, or None if they are unrestricted."""
        snapshot, schemas = context.snapshot, self._schemas(context, wanted)
        found: set[int] | None = None
        for place, values, negated in wanted:
            if place in self._finders and not negated:
                some = relations_with(snapshot, self._finders[place], values, schemas)
                if some is not None:
                    found = some if found is None else found & some
        if found is not None or schemas is None:
            return found
        if self._prefers_index(wanted, sum(map(snapshot.schema_size, schemas)), len(snapshot.relations_by_id)):
            return None
        return {relation.id for schema in each(schemas) for relation in snapshot.relations_of_schema(schema)}

    def _prefers_index(self, restrictions: list[Wanted], listed: int, total: int) -> bool:
        """Whether the catalog table's own index (`find`) is cheaper than listing the relations of the wanted
        schemas.
        """
        if self._table.find is None or listed <= _LISTED_MAX:
            return False
        keys = {self._places[column] for column in self._keys}
        return 2 * listed > total or any(one.place in keys and not one.negated for one in restrictions)

    def _schemas(self, context: VirtualContext, wanted: list[Wanted]) -> set[int] | None:
        """Return the schemas that can contain matching relations, or None if they are unrestricted."""
        found = searched_schemas(context.snapshot, context.search_path) if self._is_visible else None
        for place, values, negated in wanted:
            if place in self._schema_positions and not negated:
                some = schemas_with(context.snapshot, values)
                found = some if found is None else found & some
        return found

    def _found(self, context: VirtualContext, relations: set[int] | None, wanted: list[Wanted]) -> Iterable[Row]:
        table = self._table
        if table.find is not None:
            return table.find(context, relations, wanted)
        if relations is not None:
            fewest = min(wanted, key=lambda one: len(one.values), default=None)
            context = context.only(relations, fewest and (table.columns[fewest.place].name, fewest.values))
        return table.rows(context)


class _CatalogRows(Staged):
    def __init__(self, scan: VirtualScan, run: Run) -> None:
        super().__init__()
        self._scan = scan
        self._run = run

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        self.ended = True
        return chunks(self._scan.rows(self._run))
