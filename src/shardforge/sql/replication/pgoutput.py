"""Encodes and decodes logical replication messages. PURE. Times are microseconds since 2000.

Source: PostgreSQL 15, chapters 55.4 (streaming replication) and 55.9 (logical replication message formats).
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from shardforge.errors import NetworkError

KEEPALIVE: Final = ord("k")
BEGIN: Final = ord("B")
COMMIT: Final = ord("C")
RELATION: Final = ord("R")
INSERT: Final = ord("I")
UPDATE: Final = ord("U")
DELETE: Final = ord("D")
TRUNCATE: Final = ord("T")
MESSAGE: Final = ord("M")
ROW_CHANGE_KINDS: Final = (INSERT, UPDATE, DELETE)
LSN_FORM: Final = re.compile(r"[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}")
"""The format that `lsn_of` accepts."""
DATA_HEADER: Final = 25
"""The size of the header that precedes the pgoutput message in a data message."""

_NULL: Final = ord("n")
_UNCHANGED: Final = ord("u")
_NEW: Final = ord("N")
_RESTART_IDENTITY: Final = 2
_DATA: Final = struct.Struct("!cQQq")
_KEEPALIVE: Final = struct.Struct("!cQq?")
_STATUS: Final = struct.Struct("!cQQQq?")
_BEGIN: Final = struct.Struct("!cQqI")
_COMMIT: Final = struct.Struct("!cBQQq")
_MESSAGE: Final = struct.Struct("!c?Q")
_TAGGED: Final = struct.Struct("!cI")
_TYPE: Final = struct.Struct("!Ii")


class Unchanged:
    """A marker for a TOASTed value that an update did not change, and that the source therefore did not send."""


UNCHANGED: Final = Unchanged()
type Values = list[str | Unchanged | None]


class Attribute(NamedTuple):
    """A column of a published table."""

    name: str
    identifies: bool
    type_oid: int
    typmod: int


class Relation(NamedTuple):
    """The description of a published table. It is sent before the table's first change, and again when it changes."""

    oid: int
    schema: str
    name: str
    identity: str
    """pg_class.relreplident."""
    columns: tuple[Attribute, ...]


class RowChange(NamedTuple):
    """An insert, an update or a delete."""

    kind: int
    relation: int
    old: Values | None
    """The row's old replica identity, or None if it is the same in `new`."""
    new: Values | None


# ---- the stream ----------------------------------------------------------------------------------


def data_header(position: int, now_us: int) -> bytes:
    """Encode the header of a data message."""
    return _DATA.pack(b"w", position, position, now_us)


def read_data_header(message: bytes) -> tuple[int, int]:
    """Return the position of a data message, and when it was sent."""
    _, position, _, sent_us = _DATA.unpack_from(message)
    return position, sent_us


def keepalive(position: int, now_us: int, *, answer: bool) -> bytes:
    """Encode a keepalive, which reports that everything up to `position` has been sent."""
    return _KEEPALIVE.pack(b"k", position, now_us, answer)


def read_keepalive(message: bytes) -> tuple[int, int]:
    """Return the position and the time of a keepalive."""
    _, position, sent_us, _ = _KEEPALIVE.unpack_from(message)
    return position, sent_us


def status(received: int, flushed: int, now_us: int, *, answer: bool) -> bytes:
    """Encode a status update with the consumer's progress. `answer` requests a keepalive in reply."""
    return _STATUS.pack(b"r", received, flushed, flushed, now_us, answer)


def read_status(message: bytes) -> tuple[int, int, int, bool] | None:
    """Return a consumer's written, flushed and applied positions, and whether it requests a reply.

    Returns None for a hot standby feedback message. Raises: 08P01.
    """
    if message[:1] == b"h":
        return None
    if message[:1] != b"r":
        raise NetworkError(f'unexpected message type "{message[:1].decode("latin-1")}"', "08P01")
    if len(message) < _STATUS.size:
        raise NetworkError("invalid standby status update", "08P01")
    _, written, flushed, applied, _, reply_requested = _STATUS.unpack_from(message)
    return written, flushed, applied, reply_requested


def lsn_text(position: int) -> str:
    """Format a position as an LSN string."""
    return f"{position >> 32:X}/{position & 0xFFFFFFFF:X}"


def lsn_of(text: str) -> int:
    """Parse an LSN string."""
    high, _, low = text.partition("/")
    return int(high, 16) << 32 | int(low, 16)


# ---- transactions --------------------------------------------------------------------------------


def begin(commit: int, commit_us: int, number: int) -> bytes:
    """Encode the BEGIN of a transaction that commits at the position `commit`."""
    return _BEGIN.pack(b"B", commit, commit_us, number)


def read_begin(message: bytes) -> int:
    """Return the commit position from a BEGIN message."""
    position: int = _BEGIN.unpack_from(message, DATA_HEADER)[1]
    return position


def read_xid(message: bytes) -> int:
    """Return the transaction ID from a BEGIN message."""
    xid: int = _BEGIN.unpack_from(message, DATA_HEADER)[3]
    return xid


def commit(position: int, end: int, commit_us: int) -> bytes:
    """Encode the COMMIT of a transaction."""
    return _COMMIT.pack(b"C", 0, position, end, commit_us)


def read_commit(message: bytes) -> tuple[int, int]:
    """Return a transaction's end position and commit time."""
    _, _, _, end, commit_us = _COMMIT.unpack_from(message, DATA_HEADER)
    return end, commit_us


def emitted_header(position: int, prefix: bytes, size: int, *, transactional: bool) -> bytes:
    """Encode the header of a pg_logical_emit_message message whose content is `size` bytes long."""
    return _MESSAGE.pack(b"M", transactional, position) + prefix + b"\0" + size.to_bytes(4, "big")


def read_emitted(message: bytes) -> tuple[bool, int, str, bytes]:
    """Return whether an emitted message is transactional, and its position, prefix and content."""
    _, transactional, position = _MESSAGE.unpack_from(message, DATA_HEADER)
    prefix, at = _name(message, DATA_HEADER + _MESSAGE.size)
    return transactional, position, prefix, message[at + 4 :]


# ---- tables and rows -----------------------------------------------------------------------------


def relation(table: Relation, encode: Callable[[str], bytes]) -> bytes:
    """Encode the description of a table."""
    names = encode(f"{table.schema}\0{table.name}\0{table.identity}")
    columns = [
        bytes([one.identifies]) + encode(f"{one.name}\0") + _TYPE.pack(one.type_oid, one.typmod)
        for one in table.columns
    ]
    return _TAGGED.pack(b"R", table.oid) + names + len(columns).to_bytes(2, "big") + b"".join(columns)


def read_relation(message: bytes) -> Relation:
    """Decode the description of a table."""
    schema, at = _name(message, DATA_HEADER + 5)
    name, at = _name(message, at)
    identity, count, columns = chr(message[at]), int.from_bytes(message[at + 1 : at + 3], "big"), []
    at += 3
    for _ in range(count):
        identifies = bool(message[at] & 1)
        column, at = _name(message, at + 1)
        columns.append(Attribute(column, identifies, *_TYPE.unpack_from(message, at)))
        at += _TYPE.size
    return Relation(
        _TAGGED.unpack_from(message, DATA_HEADER)[1], schema or "pg_catalog", name, identity, tuple(columns)
    )


def _name(message: bytes, at: int) -> tuple[str, int]:
    end = message.index(0, at)
    return message[at:end].decode(), end + 1


def change_header(kind: bytes, oid: int) -> bytes:
    """Encode the header of an insert, update or delete. The rows follow, each prefixed by `N`, `K` or `O`."""
    return _TAGGED.pack(kind, oid)


def row(values: Sequence[bytes | None], form: bytes) -> bytes:
    """Encode a row whose values are text (`form` is `t`) or binary (`b`)."""
    pieces = [len(values).to_bytes(2, "big")]
    for value in values:
        if value is None:
            pieces.append(b"n")
        else:
            pieces += (form, len(value).to_bytes(4, "big"), value)
    return b"".join(pieces)


def read_change(message: bytes) -> RowChange:
    """Decode an insert, update or delete whose values are in text format."""
    kind, at = message[DATA_HEADER], DATA_HEADER + 5
    oid = _read_uint32(message, DATA_HEADER + 1)
    old: Values | None = None
    if message[at] != _NEW:
        old, at = _row(message, at + 1)
    return RowChange(kind, oid, old, None if kind == DELETE else _row(message, at + 1)[0])


def _read_uint32(message: bytes, at: int) -> int:
    return message[at] << 24 | message[at + 1] << 16 | message[at + 2] << 8 | message[at + 3]


def _row(message: bytes, at: int) -> tuple[Values, int]:
    count = message[at] << 8 | message[at + 1]
    at += 2
    values: Values = []
    for _ in range(count):
        form = message[at]
        at += 1
        if form == _NULL:
            values.append(None)
        elif form == _UNCHANGED:
            values.append(UNCHANGED)
        else:
            end = at + 4 + _read_uint32(message, at)
            values.append(message[at + 4 : end].decode())
            at = end
    return values, at


def truncate(oids: Sequence[int], *, restart: bool) -> bytes:
    """Encode a TRUNCATE of several tables."""
    return struct.pack(f"!cIB{len(oids)}I", b"T", len(oids), _RESTART_IDENTITY * restart, *oids)


def read_truncate(message: bytes) -> tuple[list[int], bool]:
    """Return the tables of a TRUNCATE, and whether their sequences restart."""
    count = _read_uint32(message, DATA_HEADER + 1)
    oids = [_read_uint32(message, DATA_HEADER + 6 + 4 * index) for index in range(count)]
    return oids, bool(message[DATA_HEADER + 5] & _RESTART_IDENTITY)
