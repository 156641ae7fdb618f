"""Splits a client's byte stream into messages, and decodes their bodies. PURE.

A body that does not match its message type raises NetworkError 08P01. Nothing is read past the end of a body. Source:
PostgreSQL 15, chapter 55.7.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from librt.strings import read_i32_be
from mypy_extensions import i64

from shardforge.errors import NetworkError
from shardforge.scheduler import sliced

SSL_REQUEST = 80877103
GSSENC_REQUEST = 80877104
CANCEL_REQUEST = 80877102
PROTOCOL_3 = 3 << 16
PROTOCOL_3_2 = PROTOCOL_3 + 2
"""The newest supported version. It is 3.0 with cancel keys longer than four bytes."""
SECRET_BYTES_MAX = 256

MESSAGE_BYTES_MAX = 1 << 30
"""The largest message PostgreSQL accepts."""
STARTUP_BYTES_MAX = 10_000
LONG_BYTES: Final = 64 << 10
"""The reader stops at the header of a longer message, until the caller has reserved memory for it or refused it."""
SPLIT_MESSAGES_MAX: Final = 2048
"""The maximum number of messages split off at a time. As objects, tiny messages take many times their wire size."""

CACHED_FRAME_BYTES_MAX = 256
"""A Bind is cached only if its names and formats take at most this many bytes."""
_NULL: Final = 0xFFFF_FFFF
"""The length field of a NULL parameter."""

QUERY: Final = ord("Q")
PARSE: Final = ord("P")
BIND: Final = ord("B")
DESCRIBE: Final = ord("D")
EXECUTE: Final = ord("E")
CLOSE: Final = ord("C")
SYNC: Final = ord("S")
FLUSH: Final = ord("H")
TERMINATE: Final = ord("X")
FUNCTION_CALL: Final = ord("F")
COPY_DATA: Final = ord("d")
REFUSED: Final = 256
REFUSED_QUERY: Final = 257
REFUSED_PARSE: Final = 258
"""The pseudo-types that replace a discarded message. After `REFUSED_QUERY` the client expects ReadyForQuery."""
REFUSED_AS: Final = {QUERY: REFUSED_QUERY, FUNCTION_CALL: REFUSED_QUERY, SYNC: REFUSED_QUERY, PARSE: REFUSED_PARSE}
_DISCARDABLE: Final = (QUERY, PARSE, BIND, FUNCTION_CALL, COPY_DATA)
"""The types of message that can be discarded if oversized. For other types, protocol synchronization is lost."""

UNNAMED_PORTAL: Final = b"P\0"
"""The most common body of Describe."""
WHOLE_PORTAL: Final = b"\0\0\0\0\0"
"""The most common body of Execute: all rows of the unnamed portal."""
_FIRST_ROW: Final = b"\0\0\0\0\1"

_LENGTH = struct.Struct("!I")
_COUNT = struct.Struct("!H")
_INT32 = struct.Struct("!i")


class NotPostgresError(NetworkError):
    """The first bytes are not a start-up packet, so the sender would not understand a response."""


def malformed(what: str) -> NetworkError:
    """Return the error for bytes that violate the protocol."""
    return NetworkError(f"invalid message format: {what}", "08P01")


type Message = tuple[int, bytes]
"""One message: its type byte (0 for start-up packets) and its body."""


def _endings() -> dict[bytes, list[Message]]:
    found: dict[bytes, list[Message]] = {}
    for execute_body in (WHOLE_PORTAL, _FIRST_ROW):
        described: list[Message] = [(DESCRIBE, UNNAMED_PORTAL), (EXECUTE, execute_body), (SYNC, b"")]
        for ending in (described, described[1:]):
            found[b"".join([struct.pack("!BI", kind, len(body) + 4) + body for kind, body in ending])] = ending
    return found


_ENDINGS: Final = _endings()
"""The message sequences that drivers send after a Bind, keyed by their bytes, so they need not be parsed each time."""
_ENDING_BYTES_MAX: Final = max(map(len, _ENDINGS))


def _uint32(data: bytes, at: int) -> int:
    """Read a big-endian unsigned integer. Raises IndexError past the end."""
    return i64(read_i32_be(data, at)) & 0xFFFF_FFFF


class MessageReader:
    """Splits a byte stream into messages. It buffers one incomplete message, and any bytes not yet split."""

    def __init__(self) -> None:
        self._pieces: list[bytes] = []
        """The buffered bytes as they arrived. A large message is joined only once, when it is complete."""
        self._held = 0
        self._needed = 0
        """The pieces are not parsed until they total this many bytes."""
        self.long_kind = 0
        self.long_bytes = 0
        """The body length of the long message at the start of the pieces, or 0 if there is none."""
        self._unbuffered_remaining = 0
        """The remaining bytes of a message that is not buffered, because it is streamed COPY data or is discarded."""
        self._discards = False
        self.has_more = False
        """Whether `feed` may return messages without new input."""
        self.starting = True
        """Until authentication begins, packets have no type byte, must be small, and are returned one at a time."""
        self.body_bytes_max = STARTUP_BYTES_MAX
        self.joins_copy_data = True
        """Whether to join consecutive CopyData messages.

        That is right for COPY, whose data is one stream, but not for replication, where each message has its own
        meaning.
        """

    def feed(self, data: bytes) -> list[Message]:
        """Return the messages that `data` completes. Raises NetworkError 08P01 for an invalid length."""
        if self._held or self.long_bytes:
            self._pieces.append(data)
            self._held += len(data)
            if self._held < self._needed or self.long_bytes:
                return []
            data = self._take_buffered()
        if self.starting:
            return self._first(data)
        return self._feed_unbuffered(data) if self._unbuffered_remaining else self._cut(data, [])

    def resume(self) -> list[Message]:
        """Switch to typed messages, and parse the bytes that were buffered after the start-up packet."""
        self.starting = False
        self._needed = 0
        return self.feed(b"")

    @property
    def has_long(self) -> bool:
        """Whether a long message has fully arrived."""
        return 0 < self.long_bytes <= self._held

    @property
    def is_discarding(self) -> bool:
        """Whether the next bytes belong to a message that was refused."""
        return self._discards and self._unbuffered_remaining > 0

    def long_body(self) -> list[bytes]:
        """Return the body of the long message, in pieces."""
        return sliced.divided(self._pieces, self.long_bytes)[0]

    def end_long(self) -> None:
        """Skip past the long message. Any part of it that has not arrived yet is discarded on arrival."""
        self._pieces = sliced.divided(self._pieces, self.long_bytes)[1]
        self._unbuffered_remaining, self._discards = max(self.long_bytes - self._held, 0), True
        self._held = max(self._held - self.long_bytes, 0)
        self.long_bytes, self._needed, self.has_more = 0, 0, self._held > 0

    def _feed_unbuffered(self, data: bytes) -> list[Message]:
        count = min(self._unbuffered_remaining, len(data))
        self._unbuffered_remaining -= count
        return self._cut(data[count:], [] if self._discards or not count else [data[:count]])

    def _first(self, data: bytes) -> list[Message]:
        end = 4
        if len(data) >= 4:
            try:
                end = self._packet_end(data, 0)
            except NetworkError as error:
                raise NotPostgresError(error.message) from None
        if len(data) < end:
            self._buffer(data, end)
            return []
        self._buffer(data[end:], 4)
        return [(0, data[4:end])]

    def _packet_end(self, data: bytes, start: int) -> int:
        (length,) = _LENGTH.unpack_from(data, start)
        if length < 4 or length > self.body_bytes_max:
            raise NetworkError(f"invalid message length {length}", "08P01")
        return start + int(length)

    def _buffer(self, data: bytes, needed: int) -> None:
        self._pieces, self._held, self._needed = [data], len(data), needed

    def _cut(self, data: bytes, copy_data: list[bytes]) -> list[Message]:
        messages: list[Message] = []
        limit, total, start = self.body_bytes_max, len(data), 0
        while total - start >= 5:
            kind, length = data[start], _uint32(data, start + 1)
            if length < 4 or (length > limit and not self._may_discard(kind, length)):
                raise NetworkError(f"invalid message length {length}", "08P01")
            end = start + 1 + length
            if end > total:
                if length <= LONG_BYTES:
                    self._buffer(data[start:], end - start)
                elif kind == COPY_DATA and self.joins_copy_data:
                    copy_data.append(data[start + 5 :])
                    self._unbuffered_remaining, self._discards = end - total, False
                else:
                    self.long_kind, self.long_bytes = kind, length - 4
                    self._buffer(data[start + 5 :], 0)
                start = total
                break
            if len(messages) >= SPLIT_MESSAGES_MAX:
                self.has_more = True
                break
            if kind == COPY_DATA and self.joins_copy_data:
                copy_data.append(data[start + 5 : end])
            else:
                if copy_data:
                    messages.append((COPY_DATA, b"".join(copy_data)))
                    copy_data = []
                messages.append((kind, data[start + 5 : end]))
            start = end
            ending = _ENDINGS.get(data[end:]) if kind == BIND and total - end <= _ENDING_BYTES_MAX else None
            if ending is not None:
                return messages + ending
        if copy_data:
            messages.append((COPY_DATA, b"".join(copy_data)))
        if start < total:
            self._buffer(data[start:], 5)
        return messages

    def _may_discard(self, kind: int, length: int) -> bool:
        return self.body_bytes_max == MESSAGE_BYTES_MAX and kind in _DISCARDABLE and length < 1 << 31

    def _take_buffered(self) -> bytes:
        rest = b"".join(self._pieces)
        self._pieces, self._held, self.has_more = [], 0, False
        return rest

    @property
    def pending_bytes(self) -> int:
        """The number of bytes received but not yet split into messages."""
        return self._held


def _text(raw: bytes) -> str:
    try:
        return sliced.decoded(raw)
    except UnicodeDecodeError as error:
        byte = raw[error.start]
        raise NetworkError(f'invalid byte sequence for encoding "UTF8": 0x{byte:02x}', "22021") from None


def _string(body: bytes, offset: int) -> tuple[str, int]:
    end = body.find(b"\0", offset)
    if end < 0:
        raise malformed("a string without its terminator")
    return _text(body[offset:end]), end + 1


class Startup(NamedTuple):
    """A start-up packet: a protocol or request code, and what follows it."""

    code: int
    parameters: dict[str, str]
    process_id: int = 0
    secret: bytes = b""


def read_startup(body: bytes) -> Startup:
    """Decode a start-up, SSL, GSS encryption or cancel request."""
    if len(body) < 4:
        raise malformed("a start-up packet without a version")
    (code,) = _LENGTH.unpack_from(body)
    if code == CANCEL_REQUEST:
        if not 8 < len(body) <= 8 + SECRET_BYTES_MAX:
            raise malformed("a cancel request of the wrong size")
        return Startup(code, {}, _LENGTH.unpack_from(body, 4)[0], body[8:])
    parameters: dict[str, str] = {}
    if code >> 16 == 3:
        offset = 4
        while offset < len(body) and body[offset]:
            name, offset = _string(body, offset)
            value, offset = _string(body, offset)
            parameters[name] = value
        if offset != len(body) - 1:
            raise malformed("a start-up packet without its terminator")
    return Startup(code, parameters)


def read_query(body: bytes) -> str:
    """Decode the text of a Query message."""
    text, end = _string(body, 0)
    if end != len(body):
        raise malformed("bytes after a query's text")
    return text


class Parse(NamedTuple):
    """A Parse message. A parameter type of 0 means that the type is inferred."""

    name: str
    query: str
    parameter_types: tuple[int, ...]


def read_parse(body: bytes) -> Parse:
    """Decode a Parse message."""
    name, offset = _string(body, 0)
    query, offset = _string(body, offset)
    try:
        (count,) = _COUNT.unpack_from(body, offset)
        types = struct.unpack_from(f"!{count}I", body, offset + 2)
    except struct.error:
        raise malformed("a Parse message that ends early") from None
    return Parse(name, query, types)


def parse_body(name: str, query: str, parameter_types: Sequence[int]) -> bytes:
    """Encode the body of a Parse message. This is the inverse of `read_parse`."""
    types = struct.pack(f"!H{len(parameter_types)}I", len(parameter_types), *parameter_types)
    return name.encode() + b"\0" + query.encode() + b"\0" + types


class BindForm(NamedTuple):
    """The part that Bind messages have in common if they differ only in their parameter values."""

    portal: str
    statement: str
    formats: tuple[int, ...]
    """The formats of the parameters: 0 text, 1 binary."""
    result_formats: tuple[int, ...]


def split_bind(body: bytes) -> tuple[bytes, list[bytes | None]]:
    """Split a Bind into its form, for `read_bind_form`, and its raw parameter values.

    A client binds the same few statements repeatedly, so the form needs to be decoded only once.
    """
    values: list[bytes | None] = []
    try:
        at = 0
        while body[at]:
            at += 1
        at += 1
        while body[at]:  # names are short, and a call of `find` costs as much as hundreds of compiled steps
            at += 1
        at += 3 + 2 * (body[at + 1] << 8 | body[at + 2])
        values_start, count = at, body[at] << 8 | body[at + 1]
        at += 2
        for _ in range(count):
            length = _uint32(body, at)
            at += 4
            if length == _NULL:
                values.append(None)
                continue
            end = at + length
            if end > len(body):
                raise malformed("a parameter longer than its message")
            values.append(body[at:end])
            at = end
    except IndexError:
        raise malformed("a Bind message that ends early") from None
    return body[:values_start] + body[at:], values


def read_bind_form(frame: bytes) -> BindForm:
    """Decode the form that `split_bind` returned."""
    portal, offset = _string(frame, 0)
    statement, offset = _string(frame, offset)
    try:
        formats, offset = _formats(frame, offset)
        result_formats, offset = _formats(frame, offset)
    except struct.error:
        raise malformed("a Bind message that ends early") from None
    if offset != len(frame):
        raise malformed("bytes after a Bind message")
    return BindForm(portal, statement, formats, result_formats)


def _formats(body: bytes, offset: int) -> tuple[tuple[int, ...], int]:
    (count,) = _COUNT.unpack_from(body, offset)
    return struct.unpack_from(f"!{count}h", body, offset + 2), offset + 2 + 2 * count


@lru_cache(maxsize=512)
def read_target(body: bytes) -> tuple[str, str]:
    """Decode the kind ('S' statement, 'P' portal) and the name in a Describe or Close message."""
    if body[:1] not in (b"S", b"P"):
        raise malformed("neither a statement nor a portal")
    return body[:1].decode(), _string(body, 1)[0]


@lru_cache(maxsize=512)
def read_execute(body: bytes) -> tuple[str, int]:
    """Decode the portal name and the row limit (0 for none) of an Execute message."""
    portal, offset = _string(body, 0)
    if len(body) != offset + 4:
        raise malformed("an Execute message of the wrong size")
    return portal, max(_INT32.unpack_from(body, offset)[0], 0)


class FunctionCall(NamedTuple):
    """A FunctionCall message: the function's oid, its arguments, and the argument and result formats."""

    function: int
    formats: tuple[int, ...]
    arguments: list[bytes | None]
    result_format: int


def read_function_call(body: bytes) -> FunctionCall:
    """Decode a FunctionCall message."""
    arguments: list[bytes | None] = []
    try:
        (function,) = _LENGTH.unpack_from(body)
        formats, at = _formats(body, 4)
        (count,) = _COUNT.unpack_from(body, at)
        at += 2
        for _ in range(count):
            (length,) = _LENGTH.unpack_from(body, at)
            at += 4
            if length == _NULL:
                arguments.append(None)
                continue
            if at + length > len(body):
                raise malformed("an argument longer than its message")
            arguments.append(body[at : at + length])
            at += length
        (result_format,) = _COUNT.unpack_from(body, at)
    except struct.error:
        raise malformed("a FunctionCall message that ends early") from None
    if at + 2 != len(body):
        raise malformed("bytes after a FunctionCall message")
    return FunctionCall(function, formats, arguments, result_format)


def read_sasl_initial(body: bytes) -> tuple[str, bytes]:
    """Decode the mechanism and the initial data of a SASLInitialResponse."""
    mechanism, offset = _string(body, 0)
    if len(body) < offset + 4:
        raise malformed("a SASL response that ends early")
    (length,) = _INT32.unpack_from(body, offset)
    data = body[offset + 4 :]
    if length not in (-1, len(data)):
        raise malformed("a SASL response of the wrong size")
    return mechanism, data


def read_copy_fail(body: bytes) -> str:
    """Decode the client's reason in a CopyFail message."""
    return _string(body, 0)[0]
