"""Defines the names and types that a table and its columns have in DuckDB, which holds the columnar copy."""

from __future__ import annotations

from typing import Final

from shardforge.encoding.storedtypes import kind_of
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.catalog.statistics import TableStatistics
from shardforge.sql.columnar.values import PLAIN_TYPES
from shardforge.sql.types import oids

NUMERIC_DIGITS_MAX: Final = 38
WIDE_BYTES: Final = 128
"""A column with a larger mean width is *wide*, and is copied only once a query uses it.

Such columns hold prose or documents, which few queries read but which would dominate the copy.
"""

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
    """Return a table's name in the copy. Rewriting or truncating the table changes it."""
    return f"t{number_of(table)}"


def number_of(table: Table) -> int:
    """Return the number that identifies the table's storage in its keys."""
    return table.storage_id or table.id


def wide_columns(table: Table, statistics: TableStatistics | None) -> frozenset[int]:
    """Return the columns that are copied only once a query uses them."""
    if statistics is None:
        return frozenset()
    wide = (column for column, found in statistics.columns.items() if found.width > WIDE_BYTES)
    return frozenset(wide) - {part.column_id for part in table.indexes[0].columns}


def scale_of(typmod: int) -> int:
    """Return the scale s of numeric(p, s)."""
    return (typmod - 4) & 0x7FF


def numeric_in_copy(typmod: int) -> str | None:
    """Return the DuckDB type for numeric(p, s), or None if the precision is unlimited or too large."""
    digits, scale = (typmod - 4) >> 16, scale_of(typmod)
    return f"DECIMAL({digits},{scale})" if typmod >= 0 and 0 <= scale <= digits <= NUMERIC_DIGITS_MAX else None


def type_in_copy(column: Column) -> str | None:
    """Return the DuckDB type for a column, or None if the column is not copied."""
    if column.type_oid == oids.NUMERIC:
        return numeric_in_copy(column.typmod)
    if kind_of(column.type_oid) == "enum":  # stored as its sort position
        return "DOUBLE"
    return _TYPES.get(column.type_oid)
