"""Reads a vector index's definition from the catalog, and extracts vectors from stored rows."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from shardforge.errors import unsupported
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index, vector_option
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.execute.access import Pairs
from shardforge.sql.execute.expressions import compile_expression, layout_of
from shardforge.sql.execute.row_reader import RowReader
from shardforge.sql.plan.paths.indexed import stored


class Definition(NamedTuple):
    """Everything that determines an index's entries.

    TRUNCATE and rewrites change `storage`; REINDEX changes `number`.
    """

    storage: int
    number: int
    column: int
    expression: str | None
    predicate: str | None
    operator_class: str
    links: int
    breadth: int
    """`links` and `breadth` are the options m and ef_construction."""


def definition_of(table: Table, index: Index) -> Definition:
    """The definition of a table's vector index."""
    (part,) = index.columns
    return Definition(
        table.storage_id or table.id,
        index.number,
        part.column_id,
        part.expression,
        index.predicate,
        part.operator_class,
        vector_option(index, "m"),
        vector_option(index, "ef_construction"),
    )


def vector_indexes(table: Table) -> dict[Definition, Index]:
    """Return the vector indexes that cover a table's own rows and that queries can use."""
    if table.partitioning is not None:
        return {}
    return {definition_of(table, one): one for one in table.indexes if one.in_memory and one.state == "public"}


class VectorReader:
    """Computes the indexed vectors of stored rows."""

    def __init__(self, table: Table, definition: Definition, context: Any, catalog: CatalogSnapshot) -> None:
        """`context` is the evaluation context. Raises 0A000 if an index expression cannot be bound."""
        if definition.expression is not None:
            vector = _bound(table, definition.expression, catalog)
        else:
            column = next(one for one in table.columns if one.id == definition.column)
            vector = tree.ColumnRef(ColumnId(column.id), column.type_oid)
        predicate = None if definition.predicate is None else _bound(table, definition.predicate, catalog)
        columns = tuple(sorted(walk.references((vector, predicate))))
        self.table = table
        self._context = context
        self._reader = RowReader(table, columns)
        self._vector = compile_expression(vector, layout_of(columns))
        self._predicate = None if predicate is None else compile_expression(predicate, layout_of(columns))

    def vectors(self, pairs: Pairs) -> Sequence[bytes | str | None]:
        """Return each row's vector, or None if it is NULL or the index predicate excludes the row."""
        vector, predicate, context = self._vector, self._predicate, self._context
        rows = self._reader.rows(pairs)
        return [vector(row, context) if predicate is None or predicate(row, context) else None for row in rows]


def _bound(table: Table, text: str, catalog: CatalogSnapshot) -> Expression:
    expression = stored(table, text, catalog)
    if expression is None:
        raise unsupported("a vector index over user-defined functions or types")
    return expression
