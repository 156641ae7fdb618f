"""bytea (hex and escape forms) and uuid. Source: PostgreSQL 15, src/backend/utils/adt/{varlena,encode,uuid}.c."""

from __future__ import annotations

import re
from collections.abc import Mapping
from itertools import chain

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, Output, TypeSettings, invalid_input, plain, unpacker

_WORD = re.compile(r"[^ \t\n\r]{1,8192}|[ \t\n\r]{1,8192}")
"""A run of digits or of blanks. A long run of digits is split after an even number of them."""
_ESCAPE = re.compile(rb"\\(?:(\\)|([0-3][0-7][0-7])|)")
_ESCAPES = {byte: f"\\{byte:03o}" for byte in range(256) if not 0x20 <= byte <= 0x7E} | {0x5C: "\\\\"}
_NOT_HEX = re.compile("[^0-9a-fA-F]")
_UUID = re.compile(r"\{?(?:[0-9a-fA-F]{4}-?){7}[0-9a-fA-F]{4}\}?")


def decode_hex(text: str, begin: int = 0) -> bytes:
    """Decode pairs of hex digits starting at `begin`, allowing blanks between pairs. Raises: 22023."""
    chunks: list[bytes] = []
    try:
        for start in range(begin, len(text), 2 * sliced.PIECE):
            chunks.append(bytes.fromhex(text[start : start + 2 * sliced.PIECE]))
            yield_point()
    except ValueError:
        chunks = []
    if 2 * sum(map(len, chunks)) == len(text) - begin:  # fromhex skips more kinds of white space than are allowed
        return chunks[0] if len(chunks) == 1 else sliced.joined(chunks)
    out = bytearray()
    for matched in _WORD.finditer(text, begin):
        word = matched[0].strip(" \t\n\r")
        yield_point()
        wrong = _NOT_HEX.search(word)
        if wrong:
            raise QueryError(f'invalid hexadecimal digit: "{wrong[0]}"', "22023")
        if len(word) % 2:
            raise QueryError("invalid hexadecimal data: odd number of digits", "22023")
        out += bytes.fromhex(word)
    return bytes(out)


def decode_escaped(text: str) -> bytes:
    r"""Decode the escape form, in which \\ is a backslash and \ooo is a byte in octal."""

    def replace(match: re.Match[bytes]) -> bytes:
        yield_point()
        if match[1]:
            return b"\\"
        if match[2]:
            return bytes([int(match[2], 8)])
        raise QueryError("invalid input syntax for type bytea", "22P02")

    data = sliced.encoded(text)
    chunks: list[bytes] = []
    start = 0
    while len(data) - start > sliced.SMALL:
        piece = data[start : start + sliced.SMALL]
        backslash_at = piece.find(b"\\", -3)
        if backslash_at >= 0:  # end the chunk before the escape that contains this backslash
            run = backslash_at - len(piece[:backslash_at].rstrip(b"\\"))
            piece = piece[: backslash_at - run % 2]
        chunks.append(_ESCAPE.sub(replace, piece))
        start += len(piece)
        yield_point()
    last = _ESCAPE.sub(replace, data[start:])
    return sliced.joined([*chunks, last]) if chunks else last


def encode_escaped(value: bytes, escapes: Mapping[int, str] = _ESCAPES) -> str:
    """Encode in the escape form. Bytes that are not in `escapes` are written unchanged."""
    return sliced.grown(piece.decode("latin-1").translate(escapes) for piece in sliced.slices(value, sliced.STRETCH))


def encode_hex(value: bytes, prefix: str = "") -> str:
    """Two hexadecimal digits for each byte."""
    if len(value) <= sliced.SMALL:
        return prefix + value.hex()
    return sliced.grown(chain([prefix], map(bytes.hex, sliced.slices(value, sliced.SMALL))))


def parse_bytea(text: str) -> bytes:
    """Parse a bytea in the hex or escape form (byteain)."""
    if text.startswith("\\x"):
        return decode_hex(text, 2)
    return decode_escaped(text) if "\\" in text else sliced.encoded(text)


def format_hex(value: bytes) -> str:
    """byteaout with bytea_output = hex."""
    return "\\x" + value.hex() if len(value) <= sliced.SMALL else encode_hex(value, "\\x")


def _bytea_writer(settings: TypeSettings) -> Output:
    return encode_escaped if settings.bytea_output == "escape" else format_hex


def parse_uuid(text: str) -> bytes:
    """uuid_in: 32 hex digits, with optional hyphens after any group of four, and optional braces."""
    if _UUID.fullmatch(text) is None or text.startswith("{") != text.endswith("}"):
        raise invalid_input("uuid", text)
    return bytes.fromhex(text.strip("{}").replace("-", ""))


def format_uuid(value: bytes) -> str:
    """uuid_out."""
    text = value.hex()
    return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"


_unpack_uuid = unpacker("!16s")


def _receive_uuid(data: bytes) -> bytes:
    value: bytes = _unpack_uuid(data)[0]
    return value


CODECS = (
    Codec(oids.BYTEA, plain(parse_bytea), _bytea_writer, plain(bytes), plain(bytes)),
    Codec(oids.UUID, plain(parse_uuid), plain(format_uuid), plain(_receive_uuid), plain(bytes)),
)
