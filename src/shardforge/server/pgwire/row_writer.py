"""Rows as DataRow messages, straight from stored rows where they are packed (`storage.rows.packing`). PURE.

This module is written for mypyc. Its twin is `backend.data_rows`, which the plain build uses for all rows, and the
compiled one for large rows.

Invariant: both write the same bytes.
"""

from __future__ import annotations

from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final, final

from librt.strings import BytesWriter, write_f64_be, write_i16_be, write_i32_be
from mypy_extensions import i16, i64, u8

from shardforge.scheduler.yielding import yield_point
from shardforge.server.formats import Encoder
from shardforge.server.pgwire import backend
from shardforge.sql.types import cells
from shardforge.sql.types.cells import CellWriter, set_size
from shardforge.sql.types.values import Jsonb
from shardforge.storage.rows.fields import FieldReader, unreadable
from shardforge.storage.rows.packing import VALUE, Packing, packing_of

Row = tuple[Any, ...]

_PIECE_BYTES: Final = 1 << 17
"""The writer yields after this many bytes."""
_LARGE_BYTES: Final = 1 << 20
"""A value or a row of more bytes is not copied into one piece with others."""


@final
class _Column:
    """One column of a result: where rows have it, and how it is written."""

    def __init__(self, cell: CellWriter, encode: Encoder, slot: i64, reader: FieldReader | None, place: i64) -> None:
        self.cell = cell
        self.encode = encode
        self.slot: i64 = slot
        self.reader = reader
        """None where the slot holds the value."""
        self.place: i64 = place
        self.stored_type: i64 = -1
        """Fields of this type are written from their bytes. Older layouts may have another one, or none."""
        if reader is not None and cell.reads(reader.newest[place].oid):
            self.stored_type = reader.newest[place].oid


@final
class RowWriter:
    """Writes the rows of one result in the formats asked for."""

    def __init__(self, writers: list[CellWriter], encoders: list[Encoder]) -> None:
        self._encoders = encoders
        self._plain = [_Column(cell, encoders[slot], slot, None, VALUE) for slot, cell in enumerate(writers)]
        self._packing: Packing | None = None
        self._packed: list[_Column] = []

    def write(self, rows: Sequence[Row], pieces: list[bytes], kind: bytes) -> int:
        """Add a message of this kind for each row to `pieces`, and return their size."""
        packing = packing_of(rows)
        columns = self._columns(packing)
        letter = u8(kind[0])
        total = 0
        out = BytesWriter()
        for row in rows:
            head: i64 = len(out)
            large = _write_row(out, letter, row, columns)
            if large is not None:
                out.truncate(head)
            if large is not None or len(out) > _PIECE_BYTES:
                total += len(out)
                pieces.append(out.getvalue())
                out.truncate(0)
                yield_point()
            if large is not None:
                total += self._write_large(row if packing is None else packing.values([row])[0], large, pieces, kind)
        pieces.append(out.getvalue())
        return total + len(out)

    def _columns(self, packing: Packing | None) -> list[_Column]:
        if packing is None:
            return self._plain
        if packing is not self._packing:
            self._packed = [
                _Column(plain.cell, plain.encode, slot, None if place == VALUE else packing.reader(slot), place)
                for plain, (slot, place) in zip(self._plain, packing.columns, strict=True)
            ]
            self._packing = packing
        return self._packed

    def _write_large(self, row: Row, encoded: dict[int, bytes], pieces: list[bytes], kind: bytes) -> int:
        """`encoded` has values that need not be encoded again, by their columns."""
        values, encoders = list(row), list(self._encoders)
        for column, data in encoded.items():
            values[column], encoders[column] = data, bytes
        return backend.data_rows([values], encoders, pieces, kind)


def _write_row(out: BytesWriter, letter: u8, row: Row, columns: list[_Column]) -> dict[int, bytes] | None:
    """Write one message. Of a large row it writes a part, and returns the large value if it has encoded that."""
    out.append(letter)
    head: i64 = len(out)
    write_i32_be(out, 0)
    write_i16_be(out, i16(len(columns)))
    for column in columns:
        value: object = row[column.slot]
        at: i64 = len(out)
        write_i32_be(out, 0)
        written = False
        reader = column.reader
        if reader is not None and isinstance(value, bytes):
            stored = value
            field = reader.fields(stored)[column.place]
            try:
                if field.oid == column.stored_type and not field.is_null(stored):
                    start, end = field.start(stored), field.end(stored)
                    if end - start > _LARGE_BYTES:
                        return {}
                    written = column.cell.stored(out, stored, start, end)
            except (ValueError, IndexError) as error:
                raise unreadable(error) from error
            if not written:
                value = reader.value(stored, column.place)
        elif value is not None:
            written = _write_value(out, column.cell, value)
        if not written:
            out.truncate(at)
            if value is None:
                write_i32_be(out, -1)
                continue
            if (isinstance(value, str) or isinstance(value, bytes)) and len(value) > _LARGE_BYTES:  # noqa: SIM101
                return {}
            data = column.encode(value)
            if len(data) > _LARGE_BYTES:
                return {columns.index(column): data}
            write_i32_be(out, 0)
            out.write(data)
        size: i64 = len(out)
        set_size(out, at, size - at - 4)
        if size - head > 2 * _LARGE_BYTES:
            return {}
    set_size(out, head, len(out) - head)
    return None


def _write_value(out: BytesWriter, cell: CellWriter, value: object) -> bool:
    """Write a Python value of a common type. False, perhaps amid writing: it is left to its type's encoder."""
    kind = cell.kind
    if kind == cells.OTHER:
        return False
    if kind <= cells.BOOL:
        return isinstance(value, int) and cell.integer(out, i64(value))
    if kind == cells.TEXT and isinstance(value, str) and len(value) <= _LARGE_BYTES:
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
