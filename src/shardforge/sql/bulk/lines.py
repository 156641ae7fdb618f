"""Splits a client's COPY data into blocks of complete lines, and converts each block into the table's columns.

The worker jobs for COPY FROM (`jobs.Load`, `encoding`) feed it chunks that may end in the middle of a line. `read`
parses the complete lines with `texts` or `tuples`, and keeps the remainder for the next chunk. `completed` then adds
the defaults and sequence values of the columns that the client omitted. Data that this fast path cannot handle,
including invalid data, is handed back to the session's *row-by-row reader*, the general COPY parser.
"""

from __future__ import annotations

from typing import Final

from shardforge.sql.bulk.messages import NoSessionError, Numbers, Sent
from shardforge.sql.bulk.numbers import number_column
from shardforge.sql.bulk.texts import FallbackError, TextReader
from shardforge.sql.bulk.tuples import TupleReader
from shardforge.sql.catalog.descriptors import ROWID_COLUMN
from shardforge.storage.rows.rowblocks import Column, constant, numbered
from shardforge.storage.rows.rowcodec import RowCodec

_END_MARKER: Final = b"\n\\.\n"
LINE_BYTES_MAX: Final = 16 << 20
"""A longer line is left to the row-by-row reader. It may really be many lines with a different terminator."""


class Lines:
    """Splits and parses COPY data. The session allocates sequence values between `read` and `completed`."""

    def __init__(self, sent: Sent) -> None:
        table = sent.table
        by_id = {column.id: column for column in table.columns}
        given = [by_id[column] for column in sent.columns]
        self._reader = (TupleReader if sent.form.binary else TextReader)(sent.form, given, sent.settings, sent.enums)
        layout = table.layouts[-1]
        constants = zip(layout, RowCodec([layout]).decode(sent.constants), strict=True)
        self._absent = [(column, oid, value) for (column, oid), value in constants if column not in sent.columns]
        self._not_null = [column.id for column in table.columns if column.not_null and column.id != ROWID_COLUMN]
        self._quote = sent.form.quote.encode() if sent.form.csv else b""
        self._line_end = sent.form.line_end.encode()
        self._header_pending = sent.header
        self._remainder = b""
        self._ended = False
        self._parsed: tuple[dict[int, Column], int] | None = None
        """The parsed columns of the last block and its row count, or None if the row-by-row reader must parse it."""
        self.block = b""
        """The lines of the last block. It is empty if the data could not be split into lines."""
        self.rows = 0
        """The number of rows parsed so far."""
        self.lines = 0
        """The number of lines in those rows and the header. It excludes lines left to the row-by-row reader."""

    def read(self, data: bytes, final: bool) -> int:
        """Append data, parse the complete lines as a block, and return how many rows need sequence values."""
        self.block, self._parsed = b"", None
        try:
            self.block = data = self._complete_lines(data, final)
            is_ended = isinstance(self._reader, TupleReader) or data.endswith(b"\n")
            self._parsed = self._reader.read(data if is_ended else data + self._line_end) if data else ({}, 0)
        except FallbackError, NoSessionError:
            return 0
        return self._parsed[1]

    def _complete_lines(self, data: bytes, final: bool) -> bytes:
        """Append data and return the complete lines. `final` marks the last data. Raises FallbackError."""
        data, self._remainder = b"" if self._ended else self._remainder + data, b""
        if isinstance(self._reader, TupleReader):  # the session has already split the stream into tuples
            if not self._reader.is_whole(data):
                raise self._fall_back(data)
            return data
        end = len(data) if final else _end_of_lines(data, self._quote)
        if not end and len(data) > LINE_BYTES_MAX:
            raise self._fall_back(data)
        data, self._remainder = data[:end], data[end:]
        if data.endswith(_END_MARKER):  # some clients send it before CopyDone
            data, self._ended = data[: 1 - len(_END_MARKER)], True
        if self._header_pending and data:
            end = _end_of_line(data, self._quote)
            header = data[:end]
            if not _is_plain(header.removesuffix(self._line_end)):
                raise self._fall_back(data)
            data = data[end:]
            self._header_pending = False
            self.lines += header.count(self._line_end[:1])
        return data

    def _fall_back(self, data: bytes) -> FallbackError:
        self._remainder = data + self._remainder
        return FallbackError()

    def completed(self, numbers: Numbers) -> tuple[dict[int, Column], int]:
        """Return all columns of the last block, including defaults, and its row count. Raises FallbackError."""
        if self._parsed is None:
            raise FallbackError
        (block, count), self._parsed = self._parsed, None
        if not count:
            return block, count
        binary, data = isinstance(self._reader, TupleReader), self.block
        for column, oid, value in self._absent:
            if column in numbers:
                block[column] = number_column(numbers[column], count, oid)
            elif column == ROWID_COLUMN:
                block[column] = numbered(self.rows + 1, count)
            else:
                block[column] = constant(oid, value, count)
        if any(block[column].nulls is not None for column in self._not_null):
            raise FallbackError
        self.rows += count
        self.lines += count if binary else data.count(b"\n") + (not data.endswith(b"\n"))
        return block, count

    def left(self) -> bytes:
        """Return the data left to the row-by-row reader: the last block and everything after it."""
        data = self.block + (b"\\.\n" if self._ended else b"") + self._remainder
        self._remainder = b""
        return data


def _is_plain(header: bytes) -> bool:
    """Whether the header can be skipped without missing an error or an end-of-data marker."""
    try:
        header.decode()
    except UnicodeDecodeError:
        return False
    return not any(mark in header for mark in (b"\r", b"\0", b"\\.", b"\\\n"))


def _end_of_line(data: bytes, quote: bytes) -> int:
    """Return the end offset of the first line."""
    end = data.find(b"\n") + 1
    while end and _is_inside_field(data, end, quote):
        end = data.find(b"\n", end) + 1
    return end or len(data)


def _end_of_lines(data: bytes, quote: bytes) -> int:
    """Return the end offset of the last complete line."""
    end = data.rfind(b"\n") + 1
    while end and _is_inside_field(data, end, quote):
        end = data.rfind(b"\n", 0, data.rfind(quote, 0, end) if quote else end - 1) + 1
    return end


def _is_inside_field(data: bytes, end: int, quote: bytes) -> bool:
    """Whether the newline before `end` belongs to a field: in CSV it is inside quotes, in text it is escaped."""
    if quote:
        return data.count(quote, 0, end) % 2 == 1
    line = data[data.rfind(b"\n", 0, end - 1) + 1 : end - 1]
    return (len(line) - len(line.rstrip(b"\\"))) % 2 == 1
