"""Supplies the values of added columns for rows that were written before the columns existed.

ADD COLUMN ... DEFAULT need not rewrite the table. The column's definition stores the default as text instead, and
readers substitute it for the column that older rows lack, as with PostgreSQL's `attmissingval`.
"""

from __future__ import annotations

from typing import Any

from shardforge.encoding.storedtypes import element_of, kind_of
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.types import oids
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.registry import input_function, output_function, type_by_oid


def missing_values(table: Table) -> dict[int, Any]:
    """The non-NULL value of each added column in older rows, by column id."""
    return {
        column.id: input_function(column.type_oid, STORED_TEXT)(column.missing)
        for column in table.columns
        if column.missing is not None
    }


def missing_text(type_oid: int, value: Any) -> str:
    """The text to store as `Column.missing`.

    An object identifier is stored as a number, because readers have no catalog in which to look up a name.
    """
    element = element_of(type_oid)
    scalar = element or type_oid
    if scalar != oids.OID and kind_of(scalar) == "oid":
        type_oid = type_by_oid(oids.OID).array if element else oids.OID
    return output_function(type_oid, STORED_TEXT)(value)
