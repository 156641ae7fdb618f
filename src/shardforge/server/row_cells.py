"""Writes the values of result rows in their wire format, for both client protocols. PURE.

A *cell* is one value in wire format. Each protocol adds its own framing around the cells.

A result row is a tuple, whose elements are *slots*. Normally each slot holds one column's value. In a *packed* row
(`storage.rows.packing`), a slot may instead hold the stored bytes of a whole table row, and so supply several columns.
If possible, those columns are written straight from the stored bytes, without creating Python values.

This module is written for mypyc.
"""

from __future__ import annotations

from decimal import Decimal
from typing import Any, Final, final

from librt.strings import BytesWriter, write_f64_be
from mypy_extensions import i64

from shardforge.server.formats import LARGE_BYTES, Encoder
from shardforge.sql.types import cells
from shardforge.sql.types.cells import CellWriter
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.storage.rows.fields import FieldReader, unreadable
from shardforge.storage.rows.packing import VALUE, Packing

Row = tuple[Any, ...]

WRITTEN: Final = object()
LARGE: Final = object()
"""The sentinels that `write_cell` returns instead of a value."""


@final
class Column:
    """One column of a result: its position in the rows, and how it is written."""

    def __init__(self, cell: CellWriter, encode: Encoder, slot: i64, reader: FieldReader | None, place: i64) -> None:
        self.cell = cell
        self.encode = encode
        self.slot: i64 = slot
        self.reader = reader
        """Reads field number `place` from the stored row in the slot. None if the slot holds the value itself."""
        self.place: i64 = place
        self.stored_type: i64 = -1
        """The type OID for which the field is written directly from its stored bytes, or -1 if there is none.

        It is checked for each row, because a row stored before an ALTER TABLE may have another type, or lack the field.
        """
        if reader is not None and cell.reads(reader.newest[place].oid):
            self.stored_type = reader.newest[place].oid

    def value(self, row: Row) -> object:
        """Return the column's value in a row."""
        found: object = row[self.slot]
        if self.reader is not None and isinstance(found, bytes):
            return self.reader.value(found, self.place)
        return found


@final
class Columns:
    """The columns of one result. Their positions in the most recent packing are cached."""

    def __init__(self, writers: list[CellWriter], encoders: list[Encoder]) -> None:
        self._plain = [Column(cell, encoders[slot], slot, None, VALUE) for slot, cell in enumerate(writers)]
        self._packing: Packing | None = None
        self._packed: list[Column] = []

    def of(self, packing: Packing | None) -> list[Column]:
        """Return the columns for a batch with this packing."""
        if packing is None:
            return self._plain
        if packing is not self._packing:
            self._packed = [
                Column(plain.cell, plain.encode, slot, None if place == VALUE else packing.reader(slot), place)
                for plain, (slot, place) in zip(self._plain, packing.columns, strict=True)
            ]
            self._packing = packing
        return self._packed


def write_cell(out: BytesWriter, row: Row, column: Column) -> object:
    """Append a column's value to `out` and return WRITTEN, if the fast path supports the value.

    Otherwise append nothing and return the value (None for NULL), which the caller passes to the column's encoder. For
    a stored value larger than `LARGE_BYTES`, return LARGE without decoding it.
    """
    value: object = row[column.slot]
    if value is None:
        return None
    at: i64 = len(out)
    reader = column.reader
    if reader is not None and isinstance(value, bytes):
        stored = value
        field = reader.fields(stored)[column.place]
        try:
            if field.oid == column.stored_type and not field.is_null(stored):
                start, end = field.start(stored), field.end(stored)
                if end - start > LARGE_BYTES:
                    return LARGE
                if column.cell.stored(out, stored, start, end):
                    return WRITTEN
        except (ValueError, IndexError) as error:
            raise unreadable(error) from error
        value = reader.value(stored, column.place)
    elif _write_value(out, column.cell, value):
        return WRITTEN
    out.truncate(at)
    return value


def _write_value(out: BytesWriter, cell: CellWriter, value: object) -> bool:
    """Write a Python value of a common type. Returns False, possibly after partial output, if it needs its encoder."""
    kind = cell.kind
    if kind == cells.OTHER:
        return False
    if kind <= cells.BOOL:
        return isinstance(value, int) and cell.integer(out, i64(value))
    if kind == cells.TEXT and isinstance(value, str) and len(value) <= LARGE_BYTES:
        out.write(value.encode())
        return True
    if kind == cells.FLOAT8 and isinstance(value, float):
        write_f64_be(out, value)
        return True
    if kind == cells.UUID and isinstance(value, bytes):
        data = value
    elif kind == cells.JSONB and isinstance(value, Jsonb) and value.stored:
        data = value.stored
    elif kind == cells.NUMERIC and isinstance(value, Decimal):
        data = str(value).encode()
    else:
        return False
    return cell.stored(out, data, 0, len(data))
