"""Encodes and decodes the frames on a connection between nodes. PURE.

    length of the payload (4) | kind (1) | CRC32C over length, kind and payload (4) | payload

The kind FRAME carries a one-way message. The payload of a CALL is its id (8), the length of the method's name (1), the
name and the body. The payload of an ANSWER or an ERROR is the id of the call (8) and the body. The other kinds belong
to the handshake (`codec.py`).

All integers are big-endian. Malformed input raises NetworkError 08P01, which closes that connection and has no other
effect.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import Final

import google_crc32c

from shardforge.errors import NetworkError
from shardforge.scheduler import sliced

HELLO: Final = 1
REFUSAL: Final = 2
FRAME: Final = 3
CALL: Final = 4
ANSWER: Final = 5
ERROR: Final = 6
CHALLENGE: Final = 7
PROOF: Final = 8

HEADER_BYTES: Final = 9
BEFORE_BODY_BYTES_MAX: Final = 9 + 255
"""The maximum number of bytes before a payload's body: a call id and a method name."""
PAYLOAD_BYTES_MAX: Final = 1 << 30
LARGE_BYTES: Final = 1 << 20
"""A larger payload is assembled on a thread."""
JOINED_BYTES_MAX: Final = 4096
"""Up to this size, concatenating the payload with its header is faster than a second checksum call."""

Frame = tuple[int, bytes]
"""A kind and a payload."""
Call = tuple[int, bytes, bytes]
"""An id, a method's name and a body."""

_ID_BYTES: Final = 8
_CALL_BYTES: Final = 9
_HEADER: Final = struct.Struct("!IBI")

_pack_header: Final = _HEADER.pack
_pack_head: Final = struct.Struct("!IB").pack
_pack_call: Final = struct.Struct("!QB").pack
_pack_id: Final = struct.Struct("!Q").pack
_crc_of: Final = google_crc32c.value
_crc_extend: Final = google_crc32c.extend


def malformed(what: str) -> NetworkError:
    """Return the error for malformed input."""
    return NetworkError(f"malformed message between nodes: {what}", "08P01")


def parts(kind: int, first: bytes, rest: bytes) -> tuple[bytes, bytes]:
    """Encode a frame whose payload is `first` + `rest`, in two parts. `rest` may be large, and is not copied."""
    length = len(first) + len(rest)
    if length > PAYLOAD_BYTES_MAX:
        raise NetworkError(f"a message of {length} bytes to another node is too large", "54000")
    prefix = _pack_head(length, kind) + first
    crc = _crc_of(prefix + rest) if length <= JOINED_BYTES_MAX else _crc_extend(_crc_of(prefix), rest)
    return _pack_header(length, kind, crc) + first, rest


def frame(kind: int, payload: bytes) -> bytes:
    """Encode a whole frame."""
    return b"".join(parts(kind, b"", payload))


def _uint32(data: bytes, at: int) -> int:
    return ((data[at] * 256 + data[at + 1]) * 256 + data[at + 2]) * 256 + data[at + 3]


def _call_id(payload: bytes) -> int:
    return _uint32(payload, 0) * 0x1_0000_0000 + _uint32(payload, 4)


def payload_length(data: bytes, offset: int, payload_bytes_max: int) -> int:
    """Return the payload length of the frame at `offset`. Raises NetworkError for a bad kind or length."""
    length, kind = _uint32(data, offset), data[offset + 4]
    if not HELLO <= kind <= PROOF:
        raise malformed(f"a frame of kind {kind}")
    if length > payload_bytes_max:
        raise malformed(f"a frame of {length} bytes")
    return length


def read_frame(data: bytes, offset: int, end: int) -> Frame:
    """Decode the frame between two offsets. Raises NetworkError if it was corrupted in transit."""
    payload = data[offset + HEADER_BYTES : end]
    if len(payload) <= JOINED_BYTES_MAX and _crc_of(data[offset : offset + 5] + payload) == _uint32(data, offset + 5):
        return data[offset + 4], payload
    return checked_kind(data[offset : offset + HEADER_BYTES], (payload,)), payload


def checked_kind(header: bytes, payload: Iterable[bytes]) -> int:
    """Verify the checksum of a frame whose payload is in pieces, and return its kind. Raises NetworkError."""
    length, kind, crc = _HEADER.unpack(header)
    actual_crc = _crc_of(_pack_head(length, kind))
    for piece in payload:
        actual_crc = _crc_extend(actual_crc, piece)
    if actual_crc != crc:
        raise malformed("the checksum does not match")
    return int(kind)


class FrameReader:
    """Splits a byte stream into frames. It buffers at most one incomplete frame."""

    def __init__(self, payload_bytes_max: int = PAYLOAD_BYTES_MAX) -> None:
        self._pieces: list[bytes] = []
        """The buffered bytes, in the pieces in which they arrived."""
        self._held = 0
        self._needed = 0
        """The pieces are not parsed until they total this many bytes."""
        self._large_header = b""
        """The header of a pending large frame, in which case the pieces start with its payload. Otherwise empty."""
        self._payload_bytes_max = payload_bytes_max

    def feed(self, data: bytes) -> list[Frame]:
        """Return the frames that `data` completes. Raises NetworkError 08P01."""
        if self._held or self._large_header:
            self._pieces.append(data)
            self._held += len(data)
            if self._held < self._needed or self._large_header:
                return []
            data = b"".join(self._pieces)
            self._pieces, self._held = [], 0
        return self._cut(data)

    def _cut(self, data: bytes) -> list[Frame]:
        frames: list[Frame] = []
        start, total = 0, len(data)
        self._needed = HEADER_BYTES
        while total - start >= HEADER_BYTES:
            end = start + HEADER_BYTES + payload_length(data, start, self._payload_bytes_max)
            if end > total:
                if end - start > LARGE_BYTES:
                    self._large_header = data[start : start + HEADER_BYTES]
                    start += HEADER_BYTES
                self._needed = end - start
                break
            frames.append(read_frame(data, start, end))
            start = end
        if start < total:
            self._pieces, self._held = [data[start:]], total - start
        return frames

    @property
    def has_large(self) -> bool:
        """Whether a large frame has fully arrived. No further frames are parsed until `behind_large` is called."""
        return bool(self._large_header) and self._held >= self._needed

    def large_frame(self) -> tuple[bytes, list[bytes]]:
        """Return the header of the large frame, and its payload in pieces."""
        return self._large_header, sliced.divided(self._pieces, self._needed)[0]

    def behind_large(self) -> list[Frame]:
        """Drop the large frame, and return the complete frames after it. Raises NetworkError 08P01."""
        rest = sliced.divided(self._pieces, self._needed)[1]
        self._large_header, self._pieces, self._held = b"", [], 0
        return self._cut(b"".join(rest))


def body_start(kind: int, first: bytes) -> int:
    """Return the offset of the body in a payload that starts with `first`."""
    if kind == CALL:
        return _CALL_BYTES + first[_ID_BYTES]
    return _ID_BYTES if kind in (ANSWER, ERROR) else 0


def call(call_id: int, method: bytes, body: bytes) -> tuple[bytes, bytes]:
    """Encode a CALL, in two parts."""
    return parts(CALL, _pack_call(call_id, len(method)) + method, body)


def read_call(payload: bytes) -> Call:
    """Decode the payload of a CALL. Raises NetworkError 08P01."""
    size = len(payload)
    if size < _CALL_BYTES:
        raise malformed("a call that ends early")
    end = _CALL_BYTES + payload[_ID_BYTES]
    if size < end:
        raise malformed("a call that ends early")
    return _call_id(payload), payload[_CALL_BYTES:end], payload[end:]


def answer(kind: int, call_id: int, body: bytes) -> tuple[bytes, bytes]:
    """Encode an ANSWER, or an ERROR with an encoded error as its body, in two parts."""
    return parts(kind, _pack_id(call_id), body)


def read_answer(payload: bytes) -> tuple[int, bytes]:
    """Decode the call id and the body of an ANSWER or ERROR. Raises NetworkError 08P01."""
    if len(payload) < _ID_BYTES:
        raise malformed("an answer that ends early")
    return _call_id(payload), payload[_ID_BYTES:]
