"""Decides whether a table in the columnar copy can be altered in place to match a later definition. PURE.

A table's *shape* is the part of its definition that determines the copied values. ADD COLUMN and DROP COLUMN change no
stored row, so the copy can apply them without reading any. Every row in the copy predates a new column, and gets the
value that the column defines for existing rows. A shape contains no names, so a rename has no effect.
"""

from __future__ import annotations

import hashlib

import msgspec

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.table_parts import Sharding
from shardforge.sql.columnar.layout import type_in_copy


class Shape(msgspec.Struct, frozen=True):
    """Everything that determines the values in the copy for a stored row."""

    layouts: int
    layouts_digest: str
    """The count and the digest of the table's row layouts. A later definition only appends layouts."""
    key: tuple[int, ...]
    columns: dict[int, str]
    """A digest of how each column is decoded, by column id."""
    last_column: int
    """The highest id that any column has had."""
    sharding: Sharding | None = None
    """The table's sharding. It is compared because, on a standby cluster, a different table can reuse the storage id.

    Copies from release 0.5.0 lack this field.
    """

    def becomes(self, table: Table) -> bool:
        """Whether a definition decodes the rows of this shape identically, apart from added and dropped columns."""
        later = shape_of(table)
        if later.key != self.key or later.last_column < self.last_column or self.sharding not in (None, later.sharding):
            return False
        existing = ((column, digest) for column, digest in later.columns.items() if column <= self.last_column)
        is_read_alike = all(self.columns.get(column) == digest for column, digest in existing)
        return is_read_alike and _digest(table.layouts[: self.layouts]) == self.layouts_digest


def shape_of(table: Table) -> Shape:
    """Compute the shape of a table definition."""
    return Shape(
        len(table.layouts),
        _digest(table.layouts),
        tuple(part.column_id for part in table.indexes[0].columns),
        {one.id: _digest((one.type_oid, type_in_copy(one), one.missing)) for one in table.columns if not one.dropped},
        max((column.id for column in table.columns), default=0),
        table.sharding,
    )


def _digest(value: object) -> str:
    return hashlib.sha256(msgspec.msgpack.encode(value)).hexdigest()[:32]
