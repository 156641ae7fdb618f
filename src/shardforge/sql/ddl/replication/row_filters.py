"""Validates a publication's WHERE clause, which runs long after the commit and so may depend only on the row.

Source: PostgreSQL 15, src/backend/commands/publicationcmds.c (check_simple_rowfilter_expr).
"""

from __future__ import annotations

from shardforge.errors import QueryError
from shardforge.sql.bind import tree, walk
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.expressions.uses import objects_named, routines_named
from shardforge.sql.catalog.typenames import type_below
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.names import tree_parts
from shardforge.sql.ddl.tables.table_builder import SYSTEM_COLUMNS
from shardforge.sql.stored.expressions import columns_of


def row_filter(ddl: Ddl, table: Table, node: Node) -> tuple[str, tuple[int, ...]]:
    """Validate a row filter and return its stored text and the columns that it reads. Raises: 0A000, 42804."""
    for kind, part in tree_parts(node):
        if kind == "SubLink" or kind.startswith("Json"):
            raise _invalid(
                "Only columns, constants, built-in operators, built-in data types, built-in collations,"
                " and immutable built-in functions are allowed."
            )
        if kind == "ColumnRef" and part["fields"][-1].get("String", {}).get("sval") in SYSTEM_COLUMNS:
            raise _invalid("System columns are not allowed.")
    text, bound = expressions.publication_filter(ddl, table, node)
    used = columns_of(bound)
    if any(column.domain for column in table.columns if column.id in used) or any(
        type_below(getattr(part, "type", 0)) for part in walk.nodes(bound)
    ):
        raise _invalid("User-defined types are not allowed.")
    if routines_named(text) or any(isinstance(part, tree.Call) and part.volatile != "i" for part in walk.nodes(bound)):
        raise _invalid("User-defined or built-in mutable functions are not allowed.")
    if objects_named(text):
        raise _invalid("User-defined collations are not allowed.")
    return text, tuple(sorted(used))


def _invalid(detail: str) -> QueryError:
    return QueryError("invalid publication WHERE expression", "0A000", detail=detail)
