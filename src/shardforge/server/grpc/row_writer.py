"""Encodes rows as the `rows` field of a QueryResult. PURE.

If the rows are *packed*, which means still in their stored encoding, values are written directly from those bytes (see
`row_cells`). This module is written for mypyc. Source: protobuf's encoding, and `Row` and `Value` in
`proto/database.proto`.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import Final, final

from librt.strings import BytesWriter, read_i16_be, read_i32_be, read_i64_be, write_i64_le
from mypy_extensions import i64, u8

from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point
from shardforge.server.formats import LARGE_BYTES, Encoder
from shardforge.server.row_cells import LARGE, WRITTEN, Column, Columns, Row, write_cell
from shardforge.sql.types import oids
from shardforge.sql.types.base import TypeSettings
from shardforge.sql.types.cells import CellWriter
from shardforge.sql.types.registry import output_function
from shardforge.storage.rows.packing import packing_of

PIECE_BYTES: Final = 1 << 17
"""A piece ends with the row that brings it to this size."""

# A tag is the field's number times 8, plus 0 for a varint, 1 for eight bytes, or 2 for a length and its bytes.
_ROW: Final = 2 * 8 + 2
_VALUE: Final = 1 * 8 + 2
_NULL: Final = 1 * 8
_BOOL: Final = 2 * 8
_INT64: Final = 3 * 8
_DOUBLE: Final = 4 * 8 + 1
_STRING: Final = 5 * 8 + 2
_BYTES: Final = 6 * 8 + 2

_TAGS: Final = {
    oids.BOOL: _BOOL,
    oids.INT2: _INT64,
    oids.INT4: _INT64,
    oids.INT8: _INT64,
    oids.OID: _INT64,
    oids.FLOAT4: _DOUBLE,
    oids.FLOAT8: _DOUBLE,
    oids.BYTEA: _BYTES,
}
"""The `Value` field for each type whose cell is in binary form. All other types are sent as text."""
_TEXTS: Final = (oids.TEXT, oids.VARCHAR, oids.BPCHAR, oids.NAME, oids.UNKNOWN, oids.JSON)


@final
class RowWriter:
    """Writes the rows of results with these types."""

    def __init__(self, types: list[int], settings: TypeSettings, *, writes_cells: bool) -> None:
        """Without `writes_cells`, each value goes through its type's encoder, which is faster when not compiled."""
        self._tags = bytes([_TAGS.get(oid, _STRING) for oid in types])
        writers = [
            CellWriter(oid if writes_cells and oid != oids.FLOAT4 else 0, oid in _TAGS, settings) for oid in types
        ]
        self._columns = Columns(writers, [_encoder(oid, settings) for oid in types])

    def piece(self, rows: Sequence[Row], first: int) -> tuple[bytes, int]:
        """Encode rows from index `first` on. Returns their bytes, and the index of the next row."""
        columns = self._columns.of(packing_of(rows))
        out, values, cell = BytesWriter(), BytesWriter(), BytesWriter()
        parts: list[bytes] = []
        number = first
        while number < len(rows) and len(out) < PIECE_BYTES and not parts:
            _write_row(values, cell, rows[number], columns, self._tags, parts)
            size: i64 = len(values)
            for part in parts:
                size += len(part)
            out.append(_ROW)
            _varint(out, size)
            if not parts:
                out.write(values.getvalue())
                values.truncate(0)
            number += 1
        if parts:
            return sliced.joined([out.getvalue(), *parts, values.getvalue()]), number
        return out.getvalue(), number


def _encoder(oid: int, settings: TypeSettings) -> Encoder:
    tag = _TAGS.get(oid, _STRING)
    if tag == _BYTES:
        return bytes
    if tag != _STRING:
        return Struct(">d" if tag == _DOUBLE else ">q").pack
    if oid in _TEXTS:
        return sliced.encoded
    output = output_function(oid, settings)
    return lambda value: sliced.encoded(output(value))


def _write_row(
    out: BytesWriter, cell: BytesWriter, row: Row, columns: list[Column], tags: bytes, parts: list[bytes]
) -> None:
    """Write the values of a Row. For a large row, `out` holds only the end, and `parts` gets everything before it."""
    index: i64 = 0
    for column in columns:
        tag: i64 = tags[index]
        index += 1
        value = write_cell(cell, row, column)
        out.append(_VALUE)
        if value is None:
            _write_number(out, _NULL, 0)
            continue
        if value is WRITTEN:
            data = cell.getvalue()
            cell.truncate(0)
        else:
            data = column.encode(column.value(row) if value is LARGE else value)
            yield_point()
        size: i64 = len(data)
        if tag == _DOUBLE:
            out.append(9)
            out.append(_DOUBLE)
            write_i64_le(out, read_i64_be(data, 0))
        elif tag <= _INT64:
            _write_number(out, tag, _number(data))
        else:
            _varint(out, 1 + _varint_size(size) + size)
            out.append(u8(tag))
            _varint(out, size)
            if len(out) + size > LARGE_BYTES:
                parts.extend([out.getvalue(), data])
                out.truncate(0)
                yield_point()
            else:
                out.write(data)


def _number(data: bytes) -> i64:
    size: i64 = len(data)
    if size == 8:
        return read_i64_be(data, 0)
    if size == 4:
        return i64(read_i32_be(data, 0))
    return i64(read_i16_be(data, 0)) if size == 2 else i64(data[0])


def _write_number(out: BytesWriter, tag: i64, number: i64) -> None:
    out.append(u8(1 + _varint_size(number)))
    out.append(u8(tag))
    _varint(out, number)


def _varint_size(number: i64) -> i64:
    if number < 0:
        return 10
    size: i64 = 1
    while number > 0x7F:
        number >>= 7
        size += 1
    return size


def _varint(out: BytesWriter, number: i64) -> None:
    if number < 0:  # encoded as an unsigned 64-bit value
        out.append(u8(number & 0x7F | 0x80))
        number = (number >> 7) & 0x01FF_FFFF_FFFF_FFFF
    while number > 0x7F:
        out.append(u8(number & 0x7F | 0x80))
        number >>= 7
    out.append(u8(number))


def delimited(field: int, message: Sequence[bytes]) -> list[bytes]:
    """Encode a message, given in pieces, as a length-delimited field of another message."""
    head = BytesWriter()
    head.append(u8(field * 8 + 2))
    _varint(head, sum(map(len, message)))
    return [head.getvalue(), *message]
