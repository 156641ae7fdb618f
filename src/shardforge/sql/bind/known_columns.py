"""Renames a relation's columns to the names that they had when a view, rule or other definition was created.

Such a definition is stored as SQL text and bound again when it is used. If a view selects `a`, and the column is later
renamed to `b`, the text still says `a`, so the binder must present the column under its old name and position. A column
added later gets an empty name. It then matches neither a name nor `*`, but it is part of a whole-row reference.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from shardforge.sql.bind.definitions import Definition, definition_of
from shardforge.sql.bind.query.from_items import JoinItem, RangeItem
from shardforge.sql.bind.scope import NO_RIGHT, NamespaceEntry, Node, RangeColumn
from shardforge.sql.catalog.descriptors import RowType, fields_of


def name_columns(definition: Definition, row: RowType, columns: Sequence[RangeColumn]) -> list[RangeColumn | None]:
    """Rename columns to the definition's names. Returns them in their original positions, None if dropped."""
    by_number = {}
    visible = (column for column in columns if not column.hidden)
    for field, name, column in zip(fields_of(row), definition.names_of(row), visible, strict=True):
        column.name, column.origin = name, (row.id, field)
        by_number[field.id] = column
    return [None if field is None else by_number[field.id] for _, field in definition.columns(row)]


def known_row(definition: Definition, relation: RowType, row: NamespaceEntry) -> NamespaceEntry:
    """`row` with its columns renamed to the definition's names."""
    if not definition.has_bindings:
        return row
    columns = [replace(column, id=None, expression=None, source=column) for column in row.columns]
    name_columns(definition, relation, columns)
    return replace(row, columns=columns)


def alias_positions(item: RangeItem) -> list[RangeColumn | None]:
    """The columns of a FROM item in the positions to which a column alias list applies."""
    if item.places is not None:
        return item.places
    if not isinstance(item, JoinItem):
        return [column for column in item.columns if not column.hidden]
    by_source = {id(column.source if item.aliased else column): column for column in item.columns}
    inner = {id(column) for side in (item.left, item.right) for column in side.columns}
    below = [*alias_positions(item.left), *alias_positions(item.right)]
    merged = [column for key, column in by_source.items() if key not in inner]
    return [*merged, *(by_source.get(id(column)) for column in below if column is None or id(column) in by_source)]


def source_names(select: Node, below: RowType) -> tuple[str, list[str]]:
    """The names that a single-relation query uses for the relation and for each of its columns."""
    source = select["fromClause"][0]["RangeVar"]
    alias = source.get("alias", {})
    given = [item["String"]["sval"] for item in alias.get("colnames", [])]
    return alias.get("aliasname", source["relname"]), definition_of(source).names_of(below, given)


def source_row(select: Node, below: RowType, row: NamespaceEntry) -> NamespaceEntry:
    """Rename a row of the relation `below` as the query of a view or policy sees it. Reading it needs no privilege."""
    alias, names = source_names(select, below)
    columns = [
        RangeColumn(name, c.type, c.typmod, row.item, c.table, c.attnum, source=c, right=NO_RIGHT)
        for name, c in zip(names, (column for column in row.columns if not column.hidden), strict=True)
    ]
    return NamespaceEntry(alias, columns, row.item, row_type=row.row_type)
