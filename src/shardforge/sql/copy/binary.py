"""Reads and writes COPY's binary format: a signature, tuples of length-prefixed fields, and a trailer. PURE.

Source: PostgreSQL 15, COPY, "Binary Format", and src/backend/commands/copyfromparse.c for the error cases.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import Any

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.sql.copy.lines import bad_format
from shardforge.sql.types.base import bad_binary

SIGNATURE = b"PGCOPY\n\xff\r\n\0"
HEADER = SIGNATURE + bytes(8)
TRAILER = b"\xff\xff"

_WORDS = struct.Struct("!ii")
_COUNT = struct.Struct("!h")
_LENGTH = struct.Struct("!i")
_NULL = b"\xff\xff\xff\xff"
_FLAG_OIDS = 1 << 16
_CRITICAL_FLAGS = 0xFFFF << 16

BinaryField = bytes | None


class BinaryReader:
    """Splits a binary COPY FROM stream into records of `width` fields. Each call returns the completed records.

    An error in the next record is stored in `failure` instead of being raised. The caller raises it after processing
    the preceding records.
    """

    def __init__(self, width: int, *, started: bool = False) -> None:
        self._width = width
        self._unparsed = b""
        self._pieces: list[bytes] = []
        self._size = 0
        self._parse_threshold = 0
        """Parsing waits until this many bytes are buffered, so that a large record is not rescanned for every piece."""
        self.started = started
        """Whether the header has been read."""
        self._ended = False
        self.failure: QueryError | None = None

    def feed(self, data: bytes) -> list[list[BinaryField]]:
        """Return the records that `data` completes."""
        self._pieces.append(data)
        self._size += len(data)
        return [] if self._size < self._parse_threshold else self.read()

    def finish(self) -> list[list[BinaryField]]:
        """Return the last records. A stream that ends at a record boundary needs no trailer."""
        records = self.read()
        if self.failure is None:
            if not self.started:
                self.failure = self._truncated_header()
            elif len(self._unparsed) >= _COUNT.size:
                self.failure = bad_format("unexpected EOF in COPY data")
        return records

    def read(self) -> list[list[BinaryField]]:
        """Return all complete records, regardless of how few bytes are buffered."""
        self._unparsed = sliced.joined(self._pieces)
        records: list[list[BinaryField]] = []
        try:
            if self.started or self._read_header():
                if self._ended and self._unparsed:
                    raise bad_format("received copy data after EOF marker")
                self._take_records(records)
        except QueryError as error:
            self.failure = error
        self._pieces, self._size, self._parse_threshold = [self._unparsed], len(self._unparsed), 2 * len(self._unparsed)
        return records

    def _read_header(self) -> bool:
        """Read the header, and return False if it is not complete yet."""
        buffered = self._unparsed
        if not SIGNATURE.startswith(buffered[: len(SIGNATURE)]):
            raise bad_format("COPY file signature not recognized")
        if len(buffered) < len(HEADER):
            return False
        flags, extension = _WORDS.unpack_from(buffered, len(SIGNATURE))
        if flags & _FLAG_OIDS:
            raise bad_format("invalid COPY file header (WITH OIDS)")
        if flags & _CRITICAL_FLAGS:
            raise bad_format("unrecognized critical flags in COPY file header")
        if extension < 0:
            raise bad_format("invalid COPY file header (missing length)")
        if len(buffered) < len(HEADER) + extension:
            return False
        self._unparsed = buffered[len(HEADER) + extension :]
        self.started = True
        return True

    def _truncated_header(self) -> QueryError:
        """Return the error for a stream that ends inside its header."""
        length = len(self._unparsed) - len(SIGNATURE)
        if length < 0:
            return bad_format("COPY file signature not recognized")
        if length < _LENGTH.size:
            return bad_format("invalid COPY file header (missing flags)")
        if length < _WORDS.size:
            return bad_format("invalid COPY file header (missing length)")
        return bad_format("invalid COPY file header (wrong length)")

    def _take_records(self, records: list[list[BinaryField]]) -> None:
        data, position, width = self._unparsed, 0, self._width
        while position + _COUNT.size <= len(data):
            (count,) = _COUNT.unpack_from(data, position)
            if count == -1:
                self._ended = True
                position += _COUNT.size
                if position < len(data):
                    raise bad_format("received copy data after EOF marker")
                break
            if count != width:
                raise bad_format(f"row field count is {count}, expected {width}")
            read = self._record(data, position + _COUNT.size)
            if read is None:
                break
            fields, position = read
            records.append(fields)
        self._unparsed = data[position:]

    def _record(self, data: bytes, position: int) -> tuple[list[BinaryField], int] | None:
        fields: list[BinaryField] = []
        end = len(data)
        for _ in range(self._width):
            if position + _LENGTH.size > end:
                return None
            (length,) = _LENGTH.unpack_from(data, position)
            position += _LENGTH.size
            if length < 0:
                if length != -1:
                    raise bad_format("invalid field size")
                fields.append(None)
                continue
            if position + length > end:
                return None
            fields.append(data[position : position + length])
            position += length
        return fields, position


def checked(receive: Callable[[bytes], Any]) -> Callable[[bytes], Any]:
    """Wrap a type's `receive` function so that it raises 22P03 for any invalid input."""

    def read(data: bytes) -> Any:
        try:
            return receive(data)
        except QueryError:
            raise
        except (ValueError, IndexError, ArithmeticError, struct.error) as error:
            raise bad_binary() from error

    return read


def tuple_writer(senders: Sequence[Callable[[Any], bytes]]) -> Callable[[Sequence[Any]], list[bytes]]:
    """Return a function that encodes one row's values as the parts of a tuple."""
    count = _COUNT.pack(len(senders))
    pack = _LENGTH.pack

    def write(row: Sequence[Any]) -> list[bytes]:
        pieces = [count]
        for value, send in zip(row, senders, strict=True):
            if value is None:
                pieces.append(_NULL)
            else:
                raw = send(value)
                pieces += (pack(len(raw)), raw)
        return pieces

    return write
