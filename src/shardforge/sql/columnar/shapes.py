"""What the columnar copy notes of a table's definition, and whether a copy can be altered to fit a later one. PURE.

ADD COLUMN and DROP COLUMN change no stored row. So a copy follows them without reading one: all its rows are older than
a new column, and have that column's value for old rows. Names are no part of a shape, so a rename changes nothing.
"""

from __future__ import annotations

import hashlib

import msgspec

from shardforge.sql.catalog.descriptors import Sharding, Table
from shardforge.sql.columnar.layout import type_in_copy


class Shape(msgspec.Struct, frozen=True):
    """All that decides which values the copy has for a stored row."""

    layouts: int
    layouts_digest: str
    """The number and the digest of the layouts in which rows are stored. A later definition only adds some."""
    key: tuple[int, ...]
    columns: dict[int, str]
    """A digest of how each column is read, by its id."""
    last_column: int
    """The highest id that any column has had."""
    sharding: Sharding | None = None
    """At a standby, another table may get the same number. Release 0.5.0 has not noted this."""

    def becomes(self, table: Table) -> bool:
        """Whether a definition reads the rows of this shape alike, apart from added and dropped columns."""
        later = shape_of(table)
        if later.key != self.key or later.last_column < self.last_column or self.sharding not in (None, later.sharding):
            return False
        kept = ((column, read) for column, read in later.columns.items() if column <= self.last_column)
        is_read_alike = all(self.columns.get(column) == read for column, read in kept)
        return is_read_alike and _digest(table.layouts[: self.layouts]) == self.layouts_digest


def shape_of(table: Table) -> Shape:
    """The shape of a definition."""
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
