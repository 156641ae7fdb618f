"""Reads the stored text of a jsonb value without parsing it. PURE.

The stored text is JSON without white space, with keys in jsonb order and strings escaped as in output. The byte loops
here are written for mypyc. `jsonb` has the equivalents for the plain build.
"""

from __future__ import annotations

from typing import Final

from librt.strings import BytesWriter
from mypy_extensions import i64, u8

_QUOTE: Final = 34
_COMMA: Final = 44
_COLON: Final = 58
_EXPONENT: Final = 69
_BACKSLASH: Final = 92


def _end(text: bytes, at: i64) -> i64:
    """Return the end offset of the key or value that starts at `at`."""
    depth: i64 = 0
    size: i64 = len(text)
    while at < size:
        byte: i64 = text[at]
        if byte == _QUOTE:
            at += 1
            while at < size:
                byte = text[at]
                if byte == _QUOTE:
                    break
                at += 2 if byte == _BACKSLASH else 1
        elif byte | 32 == 123:  # [ or {
            depth += 1
        elif byte | 32 == 125:
            if not depth:
                break
            depth -= 1
        elif not depth and byte in (_COMMA, _COLON):
            break
        at += 1
    return at


def member(text: bytes, name: bytes) -> bytes | None:
    """The text of one member of an object; `name` is a JSON string."""
    at: i64 = 0
    size: i64 = len(text)
    length: i64 = len(name)
    while at + 2 < size:
        colon = _end(text, at + 1)
        after = _end(text, colon + 1)
        if colon - at - 1 == length and text[at + 1 : colon] == name:
            return text[colon + 1 : after]
        at = after
    return None


def write_output(out: BytesWriter, text: bytes, at: i64, end: i64) -> bool:
    """Write a value in jsonb's output format.

    Returns False, leaving partial output, if the value has a number that is stored with an exponent.
    """
    quoted = False
    while at < end:
        byte = u8(text[at])
        out.append(byte)
        if byte == _QUOTE:
            quoted = not quoted
        elif quoted:
            if byte == _BACKSLASH:
                at += 1
                out.append(u8(text[at]))
        elif byte in (_COMMA, _COLON):
            out.append(32)
        elif byte == _EXPONENT:
            return False
        at += 1
    return True


def output(text: bytes) -> str | None:
    """Return the result of `write_output` as a string, or None if it fails."""
    out = BytesWriter()
    return out.getvalue().decode() if write_output(out, text, 0, len(text)) else None
