"""Supplies the values of added columns for rows that were written before the columns existed.

ADD COLUMN ... DEFAULT need not rewrite the table. The column's definition stores the default as text instead, and
readers substitute it for the column that older rows lack, as with PostgreSQL's `attmissingval`.
"""

from __future__ import annotations

from typing import Any

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.registry import input_function


def missing_values(table: Table) -> dict[int, Any]:
    """The non-NULL value of each added column in older rows, by column id."""
    return {
        column.id: input_function(column.type_oid, STORED_TEXT)(column.missing)
        for column in table.columns
        if column.missing is not None
    }
