"""Encodes rows as the CopyData messages of a text or CSV COPY TO, directly from their stored bytes if possible. PURE.

This module is written for mypyc, and for UTF-8. Its counterpart is `TextOut.lines`, which the uncompiled build uses for
all rows, and the compiled build for large rows and other encodings.

Invariant: both write the same bytes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, final

from librt.strings import BytesWriter, write_i32_be
from mypy_extensions import i64, u8

from shardforge.server.formats import LARGE_BYTES
from shardforge.server.row_cells import LARGE, WRITTEN, Column, Columns, Row, write_cell
from shardforge.sql.copy.format import CopyFormat, text_escapes
from shardforge.sql.types import cells
from shardforge.sql.types.cells import set_size
from shardforge.storage.rows.packing import packing_of

_PIECE_BYTES: Final = 1 << 17
"""One call writes rows until it has this many bytes."""
_COPY_DATA: Final = 100
_NEWLINE: Final = 10
_BACKSLASH: Final = 92
_NEVER_IN_NUMBERS: Final = ',;|"\\\b\f\n\r\t\v'
"""No number, boolean, UUID or ISO date contains any of these characters."""


@final
class LineWriter:
    """Writes the rows of one COPY."""

    def __init__(self, columns: Columns, form: CopyFormat, width: int) -> None:
        self._columns = columns
        self._csv = form.csv
        self._delimiter = u8(ord(form.delimiter))
        self._quote = u8(ord(form.quote))
        self._escape = u8(ord(form.escape))
        self._null_text = form.null.encode()
        self._is_single_column = width == 1
        forced = form.force_quote
        self._forced = bytes([form.csv and (forced is None or number in forced) for number in range(width)])
        special = (
            {ord(one): one for one in (form.delimiter, form.quote, "\n", "\r")} if form.csv else text_escapes(form)
        )
        self._special = bytes([ord(special[code][-1]) if code in special else 0 for code in range(256)])
        """Nonzero for the bytes that need quoting or escaping. In text format, the value follows the backslash."""
        self._numbers_are_plain = all(chr(code) in _NEVER_IN_NUMBERS for code in special)
        self._field = BytesWriter()

    def write(self, rows: Sequence[Row], start: int) -> tuple[bytes, int]:
        """Encode some rows from `start` on, and return the bytes and the next row's index. Stops before a large row."""
        columns = self._columns.of(packing_of(rows))
        out = BytesWriter()
        while start < len(rows) and len(out) <= _PIECE_BYTES:
            head: i64 = len(out)
            if not self._write_line(out, rows[start], columns):
                out.truncate(head)
                break
            start += 1
        return out.getvalue(), start

    def _write_line(self, out: BytesWriter, row: Row, columns: list[Column]) -> bool:
        out.append(_COPY_DATA)
        head: i64 = len(out)
        write_i32_be(out, 0)
        for number, column in enumerate(columns):
            if number:
                out.append(self._delimiter)
            at: i64 = len(out)
            value = write_cell(out, row, column)
            if value is None:
                out.write(self._null_text)
                continue
            if (value is not WRITTEN and not _write_encoded(out, column, value)) or len(out) - head > LARGE_BYTES:
                return False
            if self._forced[number] or self._has_special(out, at, column) or self._is_ambiguous(out, at):
                self._rewrite(out, at)
        out.append(_NEWLINE)
        set_size(out, head, len(out) - head)
        return True

    def _has_special(self, out: BytesWriter, at: i64, column: Column) -> bool:
        kind = column.cell.kind
        if self._numbers_are_plain and (cells.OTHER < kind <= cells.UUID or kind == cells.NUMERIC):
            return False
        special = self._special
        end: i64 = len(out)
        while at < end:
            if special[i64(out[at])]:
                return True
            at += 1
        return False

    def _is_ambiguous(self, out: BytesWriter, at: i64) -> bool:
        """Whether a CSV field would be read as NULL, or as the end-of-data marker."""
        return self._csv and (
            _rest_equals(out, at, self._null_text) or (self._is_single_column and _rest_equals(out, at, b"\\."))
        )

    def _rewrite(self, out: BytesWriter, at: i64) -> None:
        """Quote or escape the field that begins at `at`."""
        field, special = self._field, self._special
        end: i64 = len(out)
        field.truncate(0)
        if self._csv:
            field.append(self._quote)
        for position in range(at, end):
            byte = out[position]
            if self._csv:
                if byte == self._quote or byte == self._escape:
                    field.append(self._escape)
            elif special[i64(byte)]:
                field.append(_BACKSLASH)
                byte = u8(special[i64(byte)])
            field.append(byte)
        if self._csv:
            field.append(self._quote)
        out.truncate(at)
        out.write(field.getvalue())


def _write_encoded(out: BytesWriter, column: Column, value: object) -> bool:
    """Write a value that its cell writer has left to the encoder, unless it is large."""
    if value is LARGE or (isinstance(value, (str, bytes)) and len(value) > LARGE_BYTES):
        return False
    data = column.encode(value)
    if len(data) > LARGE_BYTES:
        return False
    out.write(data)
    return True


def _rest_equals(out: BytesWriter, at: i64, text: bytes) -> bool:
    """Whether the output from `at` on equals `text`."""
    size: i64 = len(text)
    if len(out) - at != size:
        return False
    position: i64 = 0
    while position < size and i64(out[at + position]) == i64(text[position]):
        position += 1
    return position == size
