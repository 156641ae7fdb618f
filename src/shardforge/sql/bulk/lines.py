"""The data of a client's COPY, as the columns of its table: a block of whole lines after the other."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from shardforge.sql.bulk.messages import Sent
from shardforge.sql.bulk.numbers import NumberLine
from shardforge.sql.bulk.texts import DoubtError, TextReader
from shardforge.sql.bulk.tuples import TupleReader
from shardforge.sql.catalog.descriptors import ROWID_COLUMN
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.registry import input_function
from shardforge.storage.rows.rowblocks import Column, constant, numbered

_END_MARKER: Final = b"\n\\.\n"
LINE_BYTES_MAX: Final = 16 << 20
"""A longer line is no line: perhaps they end otherwise."""

Numbers = Mapping[int, Sequence[tuple[int, int, int]]]
"""By column id, more values for columns that have one of their own in each row: (first, step, count)."""


class Lines:
    """Cuts the bytes into blocks, and reads those."""

    def __init__(self, sent: Sent) -> None:
        table = sent.table
        by_id = {column.id: column for column in table.columns}
        given = [by_id[column] for column in sent.columns]
        self._reader = (TupleReader if sent.form.binary else TextReader)(sent.form, given, sent.settings, sent.enums)
        self._absent = [(column, oid) for column, oid in table.layouts[-1] if column not in sent.columns]
        self._constants = {
            column: input_function(by_id[column].type_oid, STORED_TEXT)(text) for column, text in sent.constants.items()
        }
        self._numbers: dict[int, NumberLine] = {}
        self._not_null = [column.id for column in table.columns if column.not_null and column.id != ROWID_COLUMN]
        self._quote = sent.form.quote.encode() if sent.form.csv else b""
        self._line_end = sent.form.line_end.encode()
        self._header_due = sent.header
        self._rest = b""
        self._ended = False
        self.rows = 0
        """Read so far."""
        self.lines = 0
        """The lines of those rows and of the header. Lines that were left to somebody else do not count."""

    def whole(self, data: bytes, final: bool, numbers: Numbers) -> bytes:
        """The lines that are complete with more bytes. `final`: these are the last ones. Raises: DoubtError."""
        for column, more in numbers.items():
            self._numbers.setdefault(column, NumberLine()).add(more)
        data, self._rest = b"" if self._ended else self._rest + data, b""
        if isinstance(self._reader, TupleReader):  # the session cuts the stream, as it has to count the tuples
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

    def read(self, data: bytes) -> tuple[dict[int, Column], int]:
        """All columns of the rows of whole lines, and how many rows there are. Raises: DoubtError."""
        binary = isinstance(self._reader, TupleReader)
        block, count = self._reader.read(data if binary or data.endswith(b"\n") else data + self._line_end)
        for column, oid in self._absent:
            if column in self._numbers:
                block[column] = self._numbers[column].take(count, oid)
            elif column == ROWID_COLUMN:
                block[column] = numbered(self.rows + 1, count)
            else:
                block[column] = constant(oid, self._constants.get(column), count)
        if any(block[column].nulls is not None for column in self._not_null):
            raise DoubtError
        self.rows += count
        self.lines += count if binary else data.count(b"\n") + (not data.endswith(b"\n"))
        return block, count

    def forget_numbers(self) -> None:
        """Rows to come get others."""
        self._numbers.clear()

    def left(self, data: bytes) -> bytes:
        """The bytes left to another reader: these lines, and all that came after them."""
        data += (b"\\.\n" if self._ended else b"") + self._rest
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
