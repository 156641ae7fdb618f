"""The data of a client's COPY, as the columns of its table: a block of whole lines after the other."""

from __future__ import annotations

from typing import Final

from shardforge.sql.bulk.messages import NoSessionError, Numbers, Sent
from shardforge.sql.bulk.numbers import number_column
from shardforge.sql.bulk.texts import DoubtError, TextReader
from shardforge.sql.bulk.tuples import TupleReader
from shardforge.sql.catalog.descriptors import ROWID_COLUMN
from shardforge.storage.rows.rowblocks import Column, constant, numbered
from shardforge.storage.rows.rowcodec import RowCodec

_END_MARKER: Final = b"\n\\.\n"
LINE_BYTES_MAX: Final = 16 << 20
"""A longer line is no line: perhaps they end otherwise."""


class Lines:
    """Cuts the bytes into blocks, and reads those. Between `read` and `completed` the session allocates numbers."""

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
        self._header_due = sent.header
        self._rest = b""
        self._ended = False
        self._given: tuple[dict[int, Column], int] | None = None
        """The columns that the last block gives, and its number of rows. None: somebody else has to read it."""
        self.block = b""
        """The lines of the last block. It is empty if the bytes could not be cut into lines."""
        self.rows = 0
        """Read so far."""
        self.lines = 0
        """The lines of those rows and of the header. Lines that were left to somebody else do not count."""

    def read(self, data: bytes, final: bool) -> int:
        """Read the block that is complete with more bytes, and return how many rows need numbers."""
        self.block, self._given = b"", None
        try:
            self.block = data = self._whole(data, final)
            is_ended = isinstance(self._reader, TupleReader) or data.endswith(b"\n")
            self._given = self._reader.read(data if is_ended else data + self._line_end) if data else ({}, 0)
        except DoubtError, NoSessionError:
            return 0
        return self._given[1]

    def _whole(self, data: bytes, final: bool) -> bytes:
        """The lines that are complete with more bytes. `final`: these are the last ones. Raises: DoubtError."""
        data, self._rest = b"" if self._ended else self._rest + data, b""
        if isinstance(self._reader, TupleReader):  # the session cuts the stream
            if not self._reader.is_whole(data):
                raise self._refusal(data)
            return data
        end = len(data) if final else _end_of_lines(data, self._quote)
        if not end and len(data) > LINE_BYTES_MAX:
            raise self._refusal(data)
        data, self._rest = data[:end], data[end:]
        if data.endswith(_END_MARKER):  # some clients send it before they say that they are done
            data, self._ended = data[: 1 - len(_END_MARKER)], True
        if self._header_due and data:
            end = _end_of_line(data, self._quote)
            header = data[:end]
            if not _is_plain(header.removesuffix(self._line_end)):
                raise self._refusal(data)
            data = data[end:]
            self._header_due = False
            self.lines += header.count(self._line_end[:1])
        return data

    def _refusal(self, data: bytes) -> DoubtError:
        self._rest = data + self._rest
        return DoubtError()

    def completed(self, numbers: Numbers) -> tuple[dict[int, Column], int]:
        """All columns of the rows of the last block, and how many rows there are. Raises: DoubtError."""
        if self._given is None:
            raise DoubtError
        (block, count), self._given = self._given, None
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
            raise DoubtError
        self.rows += count
        self.lines += count if binary else data.count(b"\n") + (not data.endswith(b"\n"))
        return block, count

    def left(self) -> bytes:
        """The bytes left to another reader: the last block, and all that came after it."""
        data = self.block + (b"\\.\n" if self._ended else b"") + self._rest
        self._rest = b""
        return data


def _is_plain(header: bytes) -> bool:
    """Whether skipping the header hides no error and no end of the data."""
    try:
        header.decode()
    except UnicodeDecodeError:
        return False
    return not any(mark in header for mark in (b"\r", b"\0", b"\\.", b"\\\n"))


def _end_of_line(data: bytes, quote: bytes) -> int:
    """Where the first line of whole ones ends."""
    end = data.find(b"\n") + 1
    while end and _goes_on(data, end, quote):
        end = data.find(b"\n", end) + 1
    return end or len(data)


def _end_of_lines(data: bytes, quote: bytes) -> int:
    """Where the last line ends that is complete."""
    end = data.rfind(b"\n") + 1
    while end and _goes_on(data, end, quote):
        end = data.rfind(b"\n", 0, data.rfind(quote, 0, end) if quote else end - 1) + 1
    return end


def _goes_on(data: bytes, end: int, quote: bytes) -> bool:
    """Whether the newline before `end` belongs to a field: in CSV it is inside quotes, in text it is escaped."""
    if quote:
        return data.count(quote, 0, end) % 2 == 1
    line = data[data.rfind(b"\n", 0, end - 1) + 1 : end - 1]
    return (len(line) - len(line.rstrip(b"\\"))) % 2 == 1
