"""Generates default names for unnamed indexes and constraints, such as table_columns_idx.

Source: PostgreSQL 15, src/backend/commands/indexcmds.c (makeObjectName, ChooseIndexName, ChooseIndexColumnNames).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import count
from typing import Final

from shardforge.sql.bind.names import UNNAMED, column_name
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.expressions.form import sql_of
from shardforge.sql.catalog.expressions.former import visible_names
from shardforge.sql.catalog.indexes import IndexColumn
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.parse import parse_expression
from shardforge.sql.stored.expressions import as_declared

NAME_MAX: Final = 63
"""The maximum length of a name."""


def object_name(first: str, second: str | None, label: str | None) -> str:
    """Build first_second_label, truncating the two names evenly to fit in 63 bytes (makeObjectName)."""
    overhead = (len(label.encode()) + 1 if label else 0) + (1 if second is not None else 0)
    room = NAME_MAX - overhead
    one = first.encode()
    two = b"" if second is None else second.encode()
    while len(one) + len(two) > room:
        if len(one) > len(two):
            one = one[:-1]
        else:
            two = two[:-1]
    name = one.decode(errors="ignore")
    if second is not None:
        name += "_" + two.decode(errors="ignore")
    return f"{name}_{label}" if label else name


def object_names(first: str, second: str | None, label: str) -> Iterator[str]:
    """Yield candidate names. After the first, the label gets a number, and the other parts are truncated to fit."""
    yield object_name(first, second, label)
    for number in count(1):
        yield object_name(first, second, f"{label}{number}")


def column_labels(catalog: CatalogSnapshot, table: Table, parts: Iterable[IndexColumn]) -> list[str]:
    """The name of each index column: its column name, its function name, or `expr`. Duplicates get a number."""
    by_id = {c.id: c.name for c in table.columns}
    labels: list[str] = []
    for part in [as_declared(table, part) for part in parts]:
        if part.column_id:
            base = by_id[part.column_id]
        else:
            base = _expression_name(visible_names(sql_of(part.expression or ""), catalog, ()))
        name, number = base, 0
        while name in labels:
            number += 1
            name = f"{base[: NAME_MAX - len(str(number))]}{number}"
        labels.append(name)
    return labels


@lru_cache(maxsize=1024)
def _expression_name(expression: str) -> str:
    """The name of an output column for that expression, or `expr`."""
    name = column_name(parse_expression(expression))
    return "expr" if name == UNNAMED else name


def index_names(
    catalog: CatalogSnapshot,
    table: Table,
    parts: Iterable[IndexColumn],
    label: str = "idx",
    include: Iterable[int] = (),
) -> Iterator[str]:
    """Yield candidate names for an unnamed index. `include` holds the ids of its INCLUDE columns."""
    named = [*parts, *(IndexColumn(column_id, None, 0) for column_id in include)]
    return object_names(table.name, "_".join(column_labels(catalog, table, named)), label)
