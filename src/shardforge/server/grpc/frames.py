"""Inspects and patches the HTTP/2 frames that a client sends, before they reach grpcio. PURE.

`connection.py` must know each call's client, and must reserve memory before a message is buffered. But grpcio does not
report which connection a call arrived on, and reports a message's length only after it has received and decompressed
all of it. So this module does three things as the frames pass:

- It adds a header with a unique tag to each call, by which the handler finds the call's connection.
- It reports the length of each message as soon as the message's prefix arrives.
- It clears each message's "compressed" flag, so that the handler decompresses the message instead of grpcio.

grpcio validates everything else.

Sources: RFC 9113, sections 4 and 6; RFC 7541, section 6.2.2; gRPC over HTTP/2, "Length-Prefixed-Message".
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import Final, NamedTuple, Protocol

from shardforge.errors import NetworkError

TAG: Final = "shardforge-call"
FRAME_BYTES_MAX: Final = 16384
PREFIX_BYTES: Final = 5
"""The size of a message's prefix: its flag and its length."""

_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_HEAD: Final = Struct("!IBI")
"""The frame header: the length and type in one field, the flags, and the stream id."""
_DATA, _HEADERS, _RST_STREAM, _CONTINUATION = 0, 1, 3, 9
_END_STREAM, _END_HEADERS, _PADDED = 1, 4, 8


class Announcement(NamedTuple):
    """The prefix of a message."""

    length: int
    is_compressed: bool


class Messages:
    """Finds the message prefixes in the data of one stream."""

    def __init__(self, announce: Callable[[Announcement], None]) -> None:
        self._announce = announce
        self._prefix = bytearray()
        self._missing = 0

    def scan(self, data: bytearray, start: int, end: int) -> None:
        """Announce the messages that start in a range of `data`, and clear their flags in place."""
        while start < end:
            if self._missing:
                count = min(self._missing, end - start)
                self._missing -= count
            else:
                count = min(PREFIX_BYTES - len(self._prefix), end - start)
                self._prefix += data[start : start + count]
                if len(self._prefix) == count:
                    data[start] = 0
                if len(self._prefix) == PREFIX_BYTES:
                    self._missing = int.from_bytes(self._prefix[1:], "big")
                    self._announce(Announcement(self._missing, bool(self._prefix[0])))
                    self._prefix.clear()
            start += count


class Streams(Protocol):
    """Receives the events of a connection's streams. Its methods may raise NetworkError."""

    def begin(self, stream: int) -> str:
        """Register a new call, and return its tag."""
        ...

    def receive(self, stream: int, data: bytearray, start: int, end: int) -> None:
        """Handle a range of `data` that belongs to the stream's messages."""
        ...

    def end(self, stream: int, *, is_reset: bool) -> None:
        """Record that the client sends no more data on the stream."""
        ...


class Frames:
    """Parses the frames of one connection. It buffers at most one incomplete frame."""

    def __init__(self) -> None:
        self._unread = bytearray()
        self._has_preface = False
        self._last_stream = 0
        self._tag = ""
        """The tag for the header block in progress."""

    def feed(self, received: bytes, streams: Streams) -> bytes:
        """Process received bytes, and return the bytes to forward. Raises NetworkError."""
        data, forwarded_to, at = self._unread + received, 0, 0
        pieces: list[bytes | bytearray] = []
        if not self._has_preface:
            if not _PREFACE.startswith(data[: len(_PREFACE)]):
                raise NetworkError("the connection does not begin as HTTP/2", "08P01")
            self._has_preface = len(data) >= len(_PREFACE)
            at = len(_PREFACE) if self._has_preface else 0
        while self._has_preface and len(data) - at >= _HEAD.size:
            first, flags, stream = _HEAD.unpack_from(data, at)
            kind, start, stream = first & 0xFF, at + _HEAD.size, stream & 0x7FFF_FFFF
            end = start + (first >> 8)
            if end - start > FRAME_BYTES_MAX:
                raise NetworkError("an HTTP/2 frame is too long", "08P01")
            if end > len(data):
                break
            if kind == _HEADERS and stream > self._last_stream:
                self._last_stream, self._tag = stream, streams.begin(stream)
            elif kind == _DATA and flags & _PADDED and end > start:
                streams.receive(stream, data, start + 1, max(end - data[start], start + 1))
            elif kind == _DATA:
                streams.receive(stream, data, start, end)
            if kind == _RST_STREAM or (kind in (_DATA, _HEADERS) and flags & _END_STREAM):
                streams.end(stream, is_reset=kind == _RST_STREAM)
            if self._tag and kind in (_HEADERS, _CONTINUATION) and flags & _END_HEADERS:
                data[at + 4] = flags & ~_END_HEADERS
                pieces += data[forwarded_to:end], _tag_frame(stream, self._tag)
                forwarded_to, self._tag = end, ""
            at = end
        self._unread = data[at:]
        return b"".join([*pieces, memoryview(data)[forwarded_to:at]])


def _tag_frame(stream: int, tag: str) -> bytes:
    """Return a frame that adds the tag and ends the header block. It leaves the HPACK dynamic table unchanged."""
    field = b"\0%c%s%c%s" % (len(TAG), TAG.encode(), len(tag), tag.encode())
    return _HEAD.pack(len(field) << 8 | _CONTINUATION, _END_HEADERS, stream) + field
