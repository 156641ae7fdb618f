"""The columns of tables, views and composite types under the names by which a definition knows them.

A column that is newer than the definition has an empty name. So no name and no `*` finds it, but a whole row has it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from shardforge.sql.bind.definitions import Definition, definition_of
from shardforge.sql.bind.query.from_items import JoinItem, RangeItem
from shardforge.sql.bind.scope import NO_RIGHT, Node, RangeColumn, Visible
from shardforge.sql.catalog.descriptors import RowType, fields_of


def name_columns(definition: Definition, row: RowType, columns: Sequence[RangeColumn]) -> list[RangeColumn | None]:
    """Give columns their known names. Return them in the places that they had, with None for a dropped one."""
    by_number = {}
    shown = (column for column in columns if not column.hidden)
    for own, name, column in zip(fields_of(row), definition.names_of(row), shown, strict=True):
        column.name, column.origin = name, (row.id, own)
        by_number[own.id] = column
    return [None if own is None else by_number[own.id] for _, own in definition.columns(row)]


def known_row(definition: Definition, relation: RowType, row: Visible) -> Visible:
    """A row at hand under the known names."""
    if not definition.has_bindings:
        return row
    columns = [replace(column, id=None, expression=None, source=column) for column in row.columns]
    name_columns(definition, relation, columns)
    return replace(row, columns=columns)


def known_places(item: RangeItem) -> list[RangeColumn | None]:
    """The columns of a FROM item in the places that the names of an alias count."""
    if item.places is not None:
        return item.places
    if not isinstance(item, JoinItem):
        return [column for column in item.columns if not column.hidden]
    shown = {id(column.source if item.aliased else column): column for column in item.columns}
    inner = {id(column) for side in (item.left, item.right) for column in side.columns}
    below = [*known_places(item.left), *known_places(item.right)]
    merged = [column for key, column in shown.items() if key not in inner]
    return [*merged, *(shown.get(id(column)) for column in below if column is None or id(column) in shown)]


def source_names(select: Node, below: RowType) -> tuple[str, list[str]]:
    """The names that a query over one relation has for it, and for each of its columns."""
    source = select["fromClause"][0]["RangeVar"]
    alias = source.get("alias", {})
    given = [item["String"]["sval"] for item in alias.get("colnames", [])]
    return alias.get("aliasname", source["relname"]), definition_of(source).names_of(below, given)


def source_row(select: Node, below: RowType, row: Visible) -> Visible:
    """A row of that relation as the query of a view or policy sees it. Reading it takes no right of the user."""
    alias, names = source_names(select, below)
    columns = [
        RangeColumn(name, c.type, c.typmod, row.item, c.table, c.attnum, source=c, right=NO_RIGHT)
        for name, c in zip(names, (column for column in row.columns if not column.hidden), strict=True)
    ]
    return Visible(alias, columns, row.item, row_type=row.row_type)
