"""Decodes backslash escapes in a field of COPY's text format. PURE.

Source: PostgreSQL 15, CopyReadAttributesText in src/backend/commands/copyfromparse.c.
"""

from __future__ import annotations

import re

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.types.encodings import decode

_BYTE_ESCAPE = re.compile(r"\\(?:[0-7]|x[0-9A-Fa-f])")
_ESCAPED = re.compile(rb"\\(?:([0-7]{1,3})|x([0-9A-Fa-f]{1,2})|(.?))", re.DOTALL)
_LETTERS = {b"b": b"\b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t", b"v": b"\v"}


def unescaped(raw: str) -> str:
    """Decode a field. Raises 22021 if octal or hexadecimal escapes do not form valid text."""
    # Temporarily replace escaped backslashes by NUL, which no text contains. Each remaining one starts an escape.
    text = raw.replace("\\\\", "\0")
    if "\\" in text:
        if _BYTE_ESCAPE.search(text):
            return decode(unescaped_bytes(raw))
        text = text.replace("\\n", "\n").replace("\\t", "\t").replace("\\r", "\r")
        text = text.replace("\\b", "\b").replace("\\f", "\f").replace("\\v", "\v").replace("\\", "")
    return text.replace("\0", "\\")


def has_byte_escapes(raw: str) -> bool:
    """Whether a field has octal or hexadecimal byte escapes, several of which may form one character."""
    return _BYTE_ESCAPE.search(raw.replace("\\\\", "\0")) is not None


def unescaped_bytes(raw: str) -> bytes:
    """Like `unescaped`, but returns the bytes without decoding them as text."""
    return _ESCAPED.sub(_replacement, raw.encode())


def _replacement(match: re.Match[bytes]) -> bytes:
    yield_point()
    octal, hexadecimal, other = match.groups()
    if octal:
        return bytes([int(octal, 8) & 0xFF])
    if hexadecimal:
        return bytes([int(hexadecimal, 16)])
    return _LETTERS.get(other, other)
