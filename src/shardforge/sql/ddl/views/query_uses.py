"""The columns, types and routines that a stored query uses, and so depends on."""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.sql.bind import tree, walk
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Table
from shardforge.sql.catalog.object_names import objects_named
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.typenames import type_below
from shardforge.sql.pgdata import EXTENSION_OIDS


def columns_used(catalog: CatalogSnapshot, bound: tree.BoundStatement, used: set[int]) -> Iterator[tuple[int, int]]:
    """(relation, column) of what a query reads of these relations, also from rows that functions return."""

    def columns_of_type(type_oid: int) -> list[tuple[int, int]]:
        row = catalog.row_type(type_oid)
        if not isinstance(row, Table) or row.id not in used:
            return []
        return [(row.id, column.id) for column in row.columns if not column.dropped and not column.hidden]

    read = {part.column for part in walk.nodes(bound) if isinstance(part, tree.ColumnRef)}
    for part in walk.nodes(bound):
        if isinstance(part, tree.Scan) and part.table.id in used:
            yield from ((part.table.id, attnum) for _, attnum in part.columns if attnum > 0)
        elif isinstance(part, tree.FunctionScan):
            for function, ids in zip(part.functions, part.columns, strict=True):
                returned = zip(ids, columns_of_type(function.type), strict=False)
                yield from (column for column_id, column in returned if column_id in read)
        elif isinstance(part, tree.FieldSelect):
            yield from columns_of_type(part.arg.type)[part.offset : part.offset + 1]


def types_used(bound: tree.BoundStatement, query: str) -> tuple[int, ...]:
    """The enums that a query's columns and expressions are of, and the objects of text search and collations that it
    names. `query`: its text, with the names resolved."""
    found = objects_named(query)
    types: set[int] = set()
    for part in walk.nodes(bound):
        if isinstance(getattr(part, "type", None), int):
            types |= {part.type, getattr(part, "domain", 0)}
        if getattr(part, "proc", 0) in EXTENSION_OIDS:
            found.add(part.proc)
    return tuple(sorted(found.union(*map(type_below, types))))


def routines_used(bound: tree.BoundStatement) -> tuple[int, ...]:
    """The functions of users that a query calls."""
    calls = (part for part in walk.nodes(bound) if isinstance(part, tree.Call | tree.AggregateCall))
    return tuple(sorted({call.proc for call in calls if call.proc >= FIRST_USER_OID}))
