"""Encodes the messages that the server sends. Each function returns the bytes of one message. PURE.

Source: PostgreSQL 15, chapter 55.7 (formats) and 55.8 (error fields).
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from shardforge.errors import DatabaseError
from shardforge.scheduler.yielding import yield_point
from shardforge.server.formats import IN_PIECES, LARGE_BYTES
from shardforge.server.pgwire.routines import source_of

_INT16 = struct.Struct("!h").pack
_INT32 = struct.Struct("!i").pack
_UINT32 = struct.Struct("!I").pack
_HEADER = struct.Struct("!cI").pack
_FIELD = struct.Struct("!IhIhih").pack
_NULL = b"\xff\xff\xff\xff"

AUTHENTICATION_OK = b"R\0\0\0\x08\0\0\0\0"
BIND_COMPLETE: Final = b"2\0\0\0\x04"
CLOSE_COMPLETE = b"3\0\0\0\x04"
EMPTY_QUERY = b"I\0\0\0\x04"
NO_DATA: Final = b"n\0\0\0\x04"
PARSE_COMPLETE = b"1\0\0\0\x04"
PORTAL_SUSPENDED = b"s\0\0\0\x04"
COPY_DONE = b"c\0\0\0\x04"
READY: Final = {status: b"Z\0\0\0\x05" + status.encode() for status in "ITE"}
"""ReadyForQuery by transaction status: idle, in a transaction, in a failed one."""
_COMPLETE: Final[dict[str, bytes]] = {}
"""A cache of CommandComplete messages by tag. An `lru_cache` would need a slow call from compiled code."""
_CACHED_TAGS_MAX: Final = 256


def message(kind: bytes, body: bytes) -> bytes:
    """Encode a message of type `kind`, with its length."""
    return _HEADER(kind, len(body) + 4) + body


def header(kind: bytes, size: int) -> bytes:
    """Encode the header of a message whose body has `size` bytes."""
    return _HEADER(kind, size + 4)


def authentication(code: int, data: bytes = b"") -> bytes:
    """An authentication request: 3 cleartext password, 10 SASL, 11 SASL continue, 12 SASL final."""
    return message(b"R", _INT32(code) + data)


def parameter_status(name: str, value: str) -> bytes:
    """ParameterStatus: the value of a reported parameter."""
    return message(b"S", name.encode() + b"\0" + value.encode() + b"\0")


def backend_key_data(process_id: int, secret: bytes) -> bytes:
    """BackendKeyData: the key that a client must present to cancel this session's statement."""
    return message(b"K", struct.pack("!I", process_id) + secret)


def command_complete(tag: str) -> bytes:
    """CommandComplete: a statement has finished, although its transaction may still be open."""
    found = _COMPLETE.get(tag)
    if found is None:
        if len(_COMPLETE) >= _CACHED_TAGS_MAX:
            _COMPLETE.clear()
        found = _COMPLETE[tag] = message(b"C", tag.encode() + b"\0")
    return found


def parameter_description(types: Sequence[int]) -> bytes:
    """ParameterDescription: the parameter types of a prepared statement."""
    return message(b"t", struct.pack(f"!H{len(types)}I", len(types), *types))


def row_description(columns: Iterable[tuple[bytes, int, int, int, int, int, int]]) -> bytes:
    """RowDescription. Each column is (encoded name, table oid, attnum, type oid, type length, typmod, format)."""
    fields = [
        name + b"\0" + _FIELD(table, attnum, type_oid, length, typmod, form)
        for name, table, attnum, type_oid, length, typmod, form in columns
    ]
    return message(b"T", _INT16(len(fields)) + b"".join(fields))


CELLS_PER_YIELD: Final = 4096


def data_rows(
    rows: Sequence[Sequence[Any]], encoders: Sequence[Callable[[Any], bytes]], pieces: list[bytes], kind: bytes = b"D"
) -> int:
    """Append DataRow messages to `pieces`, for the caller to join, and return their total size.

    `encoders` has one encoder per column. A tuple of a binary COPY has the same format, with CopyData as its `kind`.
    """
    columns = len(encoders)
    count = columns.to_bytes(2, "big")
    total = cells = 0
    for row in rows:
        assert len(row) == columns, "a row has a value for each column"
        cells += columns
        if cells > CELLS_PER_YIELD:
            cells = 0
            yield_point()
        pieces.append(kind)
        size_index = len(pieces)
        pieces.append(count)
        pieces.append(count)
        size = 6 + 4 * columns
        for column, value in enumerate(row):
            if value is None:
                pieces.append(_NULL)
            elif (
                (type(value) is str or type(value) is bytes)
                and len(value) > LARGE_BYTES
                and encoders[column] in IN_PIECES
            ):
                prefix, encode = IN_PIECES[encoders[column]]
                length_index, length = len(pieces), len(prefix)
                pieces.append(_NULL)
                pieces.append(prefix)
                for start in range(0, len(value), LARGE_BYTES):
                    data = encode(value[start : start + LARGE_BYTES])
                    length += len(data)
                    pieces.append(data)
                    yield_point()
                size += length
                pieces[length_index] = length.to_bytes(4, "big")
            else:
                data = encoders[column](value)
                length = len(data)
                size += length
                pieces.append(length.to_bytes(4, "big"))
                pieces.append(data)
        pieces[size_index] = size.to_bytes(4, "big")  # the length is known only now
        total += size + 1
        cells += size >> 10  # a kilobyte costs about as much as a cell
    return total


def function_call_response(value: bytes | None) -> list[bytes]:
    """FunctionCallResponse, in pieces because it may be large."""
    if value is None:
        return [_HEADER(b"V", 8) + _NULL]
    return [_HEADER(b"V", len(value) + 8) + len(value).to_bytes(4, "big"), value]


def copy_response(kind: bytes, columns: int, *, binary: bool) -> bytes:
    """CopyInResponse (`G`), CopyOutResponse (`H`) or CopyBothResponse (`W`)."""
    form = 1 if binary else 0
    return message(kind, struct.pack(f"!bh{columns}h", form, columns, *([form] * columns)))


def copy_data(data: bytes) -> bytes:
    """CopyData: a piece of a COPY stream."""
    return message(b"d", data)


def error_response(error: DatabaseError, *, severity: str = "ERROR", more: Sequence[tuple[str, str]] = ()) -> bytes:
    """ErrorResponse with all fields of the error, plus the (code letter, value) pairs in `more`."""
    return message(b"E", _fields(error, severity, more))


def notice_response(notice: DatabaseError, *, severity: str) -> bytes:
    """NoticeResponse."""
    return message(b"N", _fields(notice, severity))


def notification_response(process_id: int, channel: str, payload: str) -> bytes:
    """NotificationResponse: a notification from another session or from this one."""
    return message(b"A", _UINT32(process_id) + channel.encode() + b"\0" + payload.encode() + b"\0")


def _fields(error: DatabaseError, severity: str, more: Sequence[tuple[str, str]] = ()) -> bytes:
    file, line, routine = source_of(error)
    fields = [
        ("S", severity),
        ("V", severity),
        ("C", error.sqlstate),
        ("M", error.message),
        ("D", error.detail),
        ("H", error.hint),
        ("P", str(error.position) if error.position else ""),
        ("W", error.context),
        ("s", error.schema),
        ("t", error.table),
        ("c", error.column),
        ("d", error.datatype),
        ("n", error.constraint),
        ("F", file),
        ("L", line),
        ("R", routine),
        *more,
    ]
    present = (code.encode() + text.replace("\0", "").encode(errors="replace") + b"\0" for code, text in fields if text)
    return b"".join(present) + b"\0"
