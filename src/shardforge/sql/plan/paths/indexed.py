"""Binds index expressions and predicates so that they can be matched against a query's expressions.

Index expressions are stored as text over the table's columns. A query's expression matches one if it is the same tree
over the same columns.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import fields, is_dataclass
from functools import lru_cache
from operator import is_
from typing import Any

from shardforge.errors import DatabaseError
from shardforge.sql.bind import BindEnvironment, bind_table_expression, tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Table
from shardforge.sql.catalog.expressions.uses import needs_catalog
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.plan.comparisons import strategy_of
from shardforge.sql.plan.logical import substitute
from shardforge.sql.stored.staleness import as_recorded

_Shape = tuple[tuple[int, str, int, int, str], ...]
_FOREIGN_ATTNUM = -1_000_000
"""An attnum that no column has. It replaces the ids of other tables' columns, which could be mistaken for attnums."""


class _Table:
    """Passes a table to a cached function. Only `Table.letters`, its character classification, is compared.

    The cache key lists the columns separately.
    """

    __slots__ = ("table",)

    def __init__(self, table: Table) -> None:
        self.table = table

    def __hash__(self) -> int:
        return 0

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Table) and other.table.letters == self.table.letters


def _bind(text: str, table: Table, catalog: Any) -> Expression | None:
    try:
        bound = bind_table_expression(text, table, BindEnvironment(catalog=catalog, search_path=()))
    except DatabaseError:  # queries cannot use such an index
        return None
    calls = (part for part in walk.nodes(bound) if isinstance(part, tree.Call) and part.proc >= FIRST_USER_OID)
    return bound if all(call.volatile == "i" for call in calls) else None


@lru_cache(maxsize=1024)
def _bind_without_catalog(text: str, shape: _Shape, order: str | None, known: _Table) -> Expression | None:
    return _bind(text, known.table, None)


def _bound_in(catalog: CatalogSnapshot, table: Table, text: str) -> Expression | None:
    """Bind without recording catalog dependencies. The index is rebuilt if its expression changes meaning."""
    catalog = catalog.unrecorded()
    inputs = (catalog.routines, catalog.user_types, catalog.relations_by_id)
    known = catalog.derived.get(_bound_in)
    if known is None or not all(map(is_, known[0], inputs)):
        known = catalog.derived[_bound_in] = inputs, {}
    trees: dict[tuple[int, str], Expression | None] = known[1]
    if (table.id, text) not in trees:
        trees[table.id, text] = _bind(text, table, catalog)
    return trees[table.id, text]


def stored(table: Table, text: str, catalog: CatalogSnapshot | None) -> Expression | None:
    """Bind a stored expression over attnums. User-defined functions, row types and domains require the catalog."""
    if needs_catalog(text):
        bound = (
            None if catalog is None else _bound_in(catalog, catalog.unrecorded().table_by_id(table.id) or table, text)
        )
    else:
        shape = tuple((c.id, c.name, c.type_oid, c.typmod, c.collation) for c in table.columns)
        bound = _bind_without_catalog(text, shape, table.text_order, _Table(table))
    index = next((one for one in table.indexes if one.state == "public" and text in one.texts), None)
    return bound if index is None else as_recorded(bound, index.semantics)


def numbered(columns: Sequence[tuple[ColumnId, int]], expression: Expression) -> Expression:
    """Replace column ids in an expression by their attnums, given as (id, attnum) pairs."""
    numbers = dict(columns)

    def change(part: Any) -> Any:
        if isinstance(part, tree.ColumnRef):
            return tree.ColumnRef(ColumnId(numbers.get(part.column, _FOREIGN_ATTNUM)), part.type, part.typmod)
        return None

    return walk.rewrite(expression, change)  # type: ignore[no-any-return]


def over_scan(scan: tree.Scan, text: str, catalog: CatalogSnapshot | None) -> Expression | None:
    """Bind stored text over a scan's column ids. A column that the scan does not read gets a negative id."""
    expression = stored(scan.table, text, catalog)
    if expression is None:
        return None
    ids = {attnum: column for column, attnum in scan.columns}
    columns = walk.references(expression)
    return substitute(expression, {attnum: tree.ColumnRef(ColumnId(ids.get(attnum, -attnum)), 0) for attnum in columns})


def texts_of(table: Table) -> list[str]:
    """The stored expressions and conditions of the table's indexes."""
    return [text for index in table.indexes for text in index.texts]


def needed_literals(bound: tree.BoundStatement, catalog: CatalogSnapshot) -> set[int]:
    """Find the parameters that occur where an index expression or predicate has a constant.

    The plan cache turns literals into parameters, but `data ->> $1` would not match an index on `data ->> 'k'`. These
    values must therefore remain literals.
    """
    found: set[int] = set()
    parts = list(walk.nodes(bound))
    for scan in parts:
        if not isinstance(scan, tree.Scan) or not (texts := texts_of(scan.table)):
            continue
        columns = _with_copies(scan, parts)
        for text in texts:
            indexed = stored(scan.table, text, catalog)
            for pattern in [] if indexed is None else filter(_is_no_range, walk.conjuncts(indexed)):
                for part in parts:
                    if type(part) is type(pattern) and getattr(part, "proc", 0) == getattr(pattern, "proc", 0):
                        found |= _required_params(numbered(columns, part), pattern) or set()
    return found


def _with_copies(scan: tree.Scan, parts: Sequence[Any]) -> list[tuple[ColumnId, int]]:
    """Return (id, attnum) for a scan's columns, and for their copies in views, subqueries, WITH queries and unions."""
    copies: dict[ColumnId, list[ColumnId]] = {}
    for part in parts:
        pairs: Iterable[tuple[ColumnId, ColumnId]] = ()
        if type(part) is tree.Project:
            pairs = [(column, value.column) for column, value in part.outputs if type(value) is tree.ColumnRef]
        elif type(part) is tree.CteScan:
            pairs = part.columns
        elif type(part) is tree.SetOperation:
            pairs = zip(part.columns * 2, part.left_columns + part.right_columns, strict=True)
        for copy, source in pairs:
            copies.setdefault(source, []).append(copy)
    found = list(scan.columns)
    for column, attnum in found:
        found += [(copy, attnum) for copy in copies.pop(column, ())]
    return found


def _is_no_range(condition: Expression) -> bool:
    """Whether a condition is not a bound like `n > 100`. Keeping bounds literal would cost a plan for each value."""
    return not isinstance(condition, tree.Call) or strategy_of(condition.proc) in (None, EQUAL)


def _required_params(actual: Any, pattern: Any) -> set[int] | None:
    """Return the parameters that must be constants for `actual` to match `pattern`, or None if it cannot match."""
    if isinstance(actual, tree.Param) and isinstance(pattern, tree.Const) and actual.type == pattern.type:
        return {actual.index}
    if isinstance(actual, tree.ArrayExpr) and isinstance(pattern, tree.ArrayExpr):
        missing = len(actual.elements) - len(pattern.elements)
        if 0 < missing < len(pattern.elements):  # the plan cache pads a list by repeating its last value
            return _required_params(actual.elements, pattern.elements + pattern.elements[-1:] * missing)
    if isinstance(actual, tuple) and isinstance(pattern, tuple) and len(actual) == len(pattern):
        pairs = list(zip(actual, pattern, strict=True))
    elif type(actual) is type(pattern) and is_dataclass(actual):
        pairs = [(getattr(actual, one.name), getattr(pattern, one.name)) for one in fields(actual) if one.compare]
    else:
        return set() if actual == pattern else None
    found: set[int] = set()
    for pair in pairs:
        inner = _required_params(*pair)
        if inner is None:
            return None
        found |= inner
    return found
