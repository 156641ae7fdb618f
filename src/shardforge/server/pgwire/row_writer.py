"""Encodes rows as DataRow messages, directly from the stored bytes if they are packed (`storage.rows.packing`).

This module is PURE, and written for mypyc. Its counterpart is `backend.data_rows`, which the uncompiled build uses for
all rows, and the compiled build for large rows.

Invariant: both write the same bytes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, final

from librt.strings import BytesWriter, write_i16_be, write_i32_be
from mypy_extensions import i16, i64, u8

from shardforge.scheduler.yielding import yield_point
from shardforge.server.formats import LARGE_BYTES, Encoder
from shardforge.server.pgwire import backend
from shardforge.server.row_cells import LARGE, WRITTEN, Column, Columns, Row, write_cell
from shardforge.sql.types.cells import CellWriter, set_size
from shardforge.storage.rows.packing import packing_of

_PIECE_BYTES: Final = 1 << 17
"""The writer yields after this many bytes."""


@final
class RowWriter:
    """Writes the rows of one result in the requested formats."""

    def __init__(self, writers: list[CellWriter], encoders: list[Encoder]) -> None:
        self._encoders = encoders
        self._columns = Columns(writers, encoders)

    def write(self, rows: Sequence[Row], pieces: list[bytes], kind: bytes) -> int:
        """Add a message of this kind for each row to `pieces`, and return their size."""
        packing = packing_of(rows)
        columns = self._columns.of(packing)
        type_byte = u8(kind[0])
        total = 0
        out = BytesWriter()
        for row in rows:
            head: i64 = len(out)
            large = _write_row(out, type_byte, row, columns)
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

    def _write_large(self, row: Row, encoded: dict[int, bytes], pieces: list[bytes], kind: bytes) -> int:
        """Write a large row. `encoded` holds the values that are already encoded, by column index."""
        values, encoders = list(row), list(self._encoders)
        for column, data in encoded.items():
            values[column], encoders[column] = data, bytes
        return backend.data_rows([values], encoders, pieces, kind)


def _write_row(out: BytesWriter, type_byte: u8, row: Row, columns: list[Column]) -> dict[int, bytes] | None:
    """Write one message and return None. For a large row, stop early and return any large value already encoded."""
    out.append(type_byte)
    head: i64 = len(out)
    write_i32_be(out, 0)
    write_i16_be(out, i16(len(columns)))
    for column in columns:
        at: i64 = len(out)
        write_i32_be(out, 0)
        value = write_cell(out, row, column)
        if value is None:
            out.truncate(at)
            write_i32_be(out, -1)
            continue
        if value is not WRITTEN:
            if value is LARGE:
                return {}
            if (isinstance(value, str) or isinstance(value, bytes)) and len(value) > LARGE_BYTES:  # noqa: SIM101
                return {}
            data = column.encode(value)
            if len(data) > LARGE_BYTES:
                return {columns.index(column): data}
            out.write(data)
        size: i64 = len(out)
        set_size(out, at, size - at - 4)
        if size - head > 2 * LARGE_BYTES:
            return {}
    set_size(out, head, len(out) - head)
    return None
