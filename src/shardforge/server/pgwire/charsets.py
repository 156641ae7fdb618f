"""Converts messages between a client's encoding and UTF-8, which the rest of the server uses. PURE.

No client encoding has a zero byte within a character, so strings can be delimited before they are converted.
"""

from __future__ import annotations

from typing import Final

from shardforge.sql.types.encodings import decode, encode_lossy

_STRINGS: Final = {ord("Q"): 1, ord("P"): 2, ord("B"): 2, ord("D"): 1, ord("C"): 1, ord("E"): 1, ord("f"): 1}
"""The number of strings at the start of each type of client message."""
_HEAD: Final = 5
"""The size of a message's type byte and length."""


def from_client(kind: int, body: bytes, encoding: str) -> bytes:
    """Convert the leading strings of a message body to UTF-8. Parameter values are unchanged. Raises 22021."""
    if body.isascii():
        return body
    end = 0
    for _ in range(_STRINGS.get(kind, 0)):
        end = body.find(b"\0", end) + 1
        if not end:
            return body  # the message's parser reports the error
    strings = [decode(part, encoding).encode() for part in body[:end].split(b"\0")]
    return b"\0".join(strings) + body[end:]


def to_client(message: bytes, encoding: str) -> bytes:
    """Convert an error, notice, notification or parameter status to the client's encoding.

    Characters that the encoding lacks become `?`.
    """
    if message.isascii():
        return message
    text_start = _HEAD + 4 if message[:1] == b"A" else _HEAD  # a notification starts with a 4-byte process id
    text = encode_lossy(message[text_start:].decode(), encoding)
    length = text_start - 1 + len(text)
    return message[:1] + length.to_bytes(4, "big") + message[_HEAD:text_start] + text
