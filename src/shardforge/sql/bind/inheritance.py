"""Lists the members of inheritance trees (INHERITS), and describes a table together with its descendants.

Children can have columns that their parent lacks. `whole_table` includes these as hidden columns, so that a statement
on the parent can read a child's row and write it back in full.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from shardforge.sql.catalog.descriptors import ROWID_COLUMN, ROWID_NAME, Column, Table
from shardforge.sql.catalog.inheritance import OWNER_COLUMN
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.types import oids
from shardforge.sql.types.registry import is_row_type


def children_of(catalog: CatalogSnapshot, table: Table) -> list[Table]:
    """The direct children of a table."""
    found = map(catalog.table_by_id, () if table.inheritance is None else table.inheritance.children)
    return [child for child in found if child is not None]


def has_children(table: Table) -> bool:
    """Whether other tables inherit from this table."""
    return table.inheritance is not None and bool(table.inheritance.children)


def is_private(catalog: CatalogSnapshot, table: Table, session_path: Sequence[str]) -> bool:
    """Whether a table is another session's temporary table, whose rows are invisible through its parent."""
    schema = catalog.schema_by_id(table.schema_id)
    return schema is not None and schema.temporary_session != 0 and schema.name not in session_path


def descendants(catalog: CatalogSnapshot, table: Table) -> list[tuple[Table, int]]:
    """All descendants of a table, once each, with the number of their parents in the tree."""
    found: dict[int, Table] = {table.id: table}
    edges: dict[int, int] = {}
    pending = [table]
    while pending:
        for child in children_of(catalog, pending.pop(0)):
            edges[child.id] = edges.get(child.id, 0) + 1
            if child.id not in found:
                found[child.id] = child
                pending.append(child)
    return [(found[oid], count) for oid, count in edges.items()]


def ancestor_types(catalog: CatalogSnapshot | None, type_oid: int) -> list[int]:
    """The types that a table's row type converts to: those of its ancestors, nearest first, or its OF type."""
    table = catalog.row_type(type_oid) if catalog is not None and is_row_type(type_oid) else None
    if catalog is None or not isinstance(table, Table):
        return []
    above = [*(table.inheritance.parents if table.inheritance else ()), *([table.bound.parent] if table.bound else ())]
    parents = [parent.type_oid for parent in map(catalog.table_by_id, above) if parent is not None]
    parents += [table.of_type] if table.of_type else []
    return list(dict.fromkeys([*parents, *(far for parent in parents for far in ancestor_types(catalog, parent))]))


def origin_of_check(catalog: CatalogSnapshot | None, table: Table, expression: str) -> Table:
    """The most distant ancestor from which a table inherits a CHECK, or the table itself."""
    if catalog is None or table.inheritance is None:
        return table
    # Also match by name: a parent's text can differ.
    names = {check.name for check in table.checks if check.expression == expression}
    for parent in filter(None, map(catalog.table_by_id, table.inheritance.parents)):
        for check in parent.checks:
            if (check.name in names or check.expression == expression) and not check.no_inherit:
                return origin_of_check(catalog, parent, check.expression)
    return table


def attnums_by_name(table: Table, other: Table) -> dict[int, int]:
    """Map a table's attnums to those of another table's columns of the same names."""
    theirs = {column.name: column.id for column in other.columns if not column.dropped}
    return {column.id: theirs[column.name] for column in table.columns if not column.dropped and column.name in theirs}


def members(catalog: CatalogSnapshot, table: Table) -> Iterator[tuple[Table, dict[int, int]]]:
    """Yield a table and each descendant, with a map from the attnums of `table` to that member's attnums.

    `table` can be a result of `whole_table`.
    """
    parent = catalog.table_by_id(table.id)
    assert parent is not None, "the table is there"
    extra_attnums: dict[int, dict[int, int]] = {}
    for number, child, column in _others(catalog, parent):
        extra_attnums.setdefault(child.id, {})[number] = column.id
    for member in (parent, *(child for child, _ in descendants(catalog, parent))):
        yield member, {**attnums_by_name(table, member), **extra_attnums.get(member.id, {})}


def _others(catalog: CatalogSnapshot, table: Table) -> Iterator[tuple[int, Table, Column]]:
    """The columns that only descendants have, with the numbers that `whole_table` gives them."""
    known = {column.name for column in table.columns if not column.dropped}
    number = OWNER_COLUMN
    for child, _ in descendants(catalog, table):
        for column in child.columns:
            if not column.dropped and not column.hidden and column.name not in known:
                number += 1
                yield number, child, column


def whole_table(catalog: CatalogSnapshot, table: Table) -> Table:
    """Extend a parent table with its descendants' columns, for use as a DML target.

    The last column, `OWNER_COLUMN`, holds the oid of the table (the parent or a descendant) that stores the row.
    """
    added = [
        Column(number, f"({child.id}.{column.id})", column.type_oid, hidden=True)
        for number, child, column in _others(catalog, table)
    ]
    if all(column.id != ROWID_COLUMN for column in table.columns):
        added.append(Column(ROWID_COLUMN, ROWID_NAME, oids.INT8, hidden=True))
    added.append(Column(OWNER_COLUMN, "(table)", oids.OID, hidden=True))
    columns = (*table.columns, *added)
    layout = tuple((column.id, column.type_oid) for column in columns if not column.dropped)
    return replace(table, columns=columns, layouts=(layout,), indexes=table.indexes[:1])


def is_whole(table: Table) -> bool:
    """Whether a table came from `whole_table`."""
    return table.columns[-1].id == OWNER_COLUMN if table.columns else False
