"""How a table and its columns look in the columnar copy."""

from __future__ import annotations

from typing import Final

from shardforge.encoding.storedtypes import kind_of
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.catalog.statistics import TableStatistics
from shardforge.sql.columnar.values import PLAIN_TYPES
from shardforge.sql.types import oids

NUMERIC_DIGITS_MAX: Final = 38
WIDE_BYTES: Final = 128
"""Values that are wider on average are prose or documents, which few reports read and which fill most of a copy."""

_TYPES: Final = {
    **PLAIN_TYPES,
    oids.DATE: "DATE",
    oids.TIMESTAMP: "TIMESTAMP",
    oids.TIMESTAMPTZ: "TIMESTAMP",
    oids.UUID: "BLOB",
    oids.TEXT: "VARCHAR",
    oids.VARCHAR: "VARCHAR",
    oids.BPCHAR: "VARCHAR",
}


def name_in_copy(table: Table) -> str:
    """The name of a table in the copy. One that was rewritten or truncated has another name."""
    return f"t{number_of(table)}"


def number_of(table: Table) -> int:
    """The table's number in keys."""
    return table.storage_id or table.id


def wide_columns(table: Table, statistics: TableStatistics | None) -> frozenset[int]:
    """The columns that get into the copy only when a query uses them."""
    if statistics is None:
        return frozenset()
    wide = (column for column, found in statistics.columns.items() if found.width > WIDE_BYTES)
    return frozenset(wide) - {part.column_id for part in table.indexes[0].columns}


def scale_of(typmod: int) -> int:
    """Digits after the point of numeric(p, s)."""
    return (typmod - 4) & 0x7FF


def numeric_in_copy(typmod: int) -> str | None:
    """The DuckDB type that holds numeric(p, s); None for what has no limit, or too high a one."""
    digits, scale = (typmod - 4) >> 16, scale_of(typmod)
    return f"DECIMAL({digits},{scale})" if typmod >= 0 and 0 <= scale <= digits <= NUMERIC_DIGITS_MAX else None


def type_in_copy(column: Column) -> str | None:
    """The DuckDB type that holds a column; None: the copy does without it."""
    if column.type_oid == oids.NUMERIC:
        return numeric_in_copy(column.typmod)
    if kind_of(column.type_oid) == "enum":  # by its place in the order
        return "DOUBLE"
    return _TYPES.get(column.type_oid)
