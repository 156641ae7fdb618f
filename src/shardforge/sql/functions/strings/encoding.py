"""Digests, encode/decode, character sets, and bytea's bits and bytes.

Source: PostgreSQL 15, src/backend/utils/adt/{cryptohashfuncs,encode,varlena}.c and commands of mb/mbutils.c.
"""

from __future__ import annotations

import base64
import hashlib
import re
import zlib
from collections.abc import Callable
from functools import partial, reduce
from typing import Any

import google_crc32c

from shardforge.errors import QueryError, abridged
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import on_thread
from shardforge.sql import pgdata
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.functions.strings.text import overlay
from shardforge.sql.types import encodings
from shardforge.sql.types.binary import decode_escaped, decode_hex, encode_escaped, encode_hex
from shardforge.sql.types.registry import send_function, supported

INLINE_HASH_BYTES_MAX = 1_000_000
"""Inputs of more bytes than this (about 2 ms of work) are hashed on a thread."""


def digested(make: Callable[[bytes], Any], data: bytes) -> Any:
    """Call `make(data)`, on a thread for large data. `make` is from hashlib or zlib, which release the GIL."""
    return make(data) if len(data) <= INLINE_HASH_BYTES_MAX else on_thread(make, data)


def _digest(name: str, data: bytes) -> Any:
    return digested(partial(hashlib.new, name, usedforsecurity=False), data)


implements("md5_text")(lambda text: _digest("md5", sliced.encoded(text)).hexdigest())
implements("md5_bytea")(lambda data: _digest("md5", data).hexdigest())
for _name in ("sha224", "sha256", "sha384", "sha512"):
    implements(f"{_name}_bytea")(lambda data, name=_name: _digest(name, data).digest())
implements("crc32_bytea")(lambda data: digested(zlib.crc32, data))
implements("crc32c_bytea")(lambda data: reduce(google_crc32c.extend, sliced.slices(data, INLINE_HASH_BYTES_MAX), 0))


# ---------------------------------------------------------------- encode, decode


_LINE_BYTES = 57
_LINES_AT_ONCE = 1000


def encode_base64(data: bytes) -> str:
    """Encode as base64 in lines of 76 characters. Every full line (57 input bytes) ends with a line feed."""
    if len(data) > _LINE_BYTES * _LINES_AT_ONCE:
        return sliced.grown(map(encode_base64, sliced.slices(data, _LINE_BYTES * _LINES_AT_ONCE)))
    text = base64.encodebytes(data).decode("ascii")
    return text[:-1] if len(data) % _LINE_BYTES else text


_WITHOUT_BLANKS = str.maketrans("", "", " \t\n\r")
_SYMBOLS = re.compile("[A-Za-z0-9+/]*")
_BASE64 = {char: code for code, char in enumerate("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/")}


def decode_base64(text: str) -> bytes:
    """Decode base64, ignoring white space. Raises: 22023."""
    found: list[bytes] = []
    leftover, group_bytes = "", 3
    for piece in sliced.slices(text, sliced.STRETCH):
        symbols = leftover + piece.translate(_WITHOUT_BLANKS)
        plain = _SYMBOLS.match(symbols).end() // 4 * 4 if group_bytes == 3 else 0  # type: ignore[union-attr]
        whole = len(symbols) // 4 * 4
        data = base64.b64decode(symbols[:plain])
        for at in range(plain, whole, 4):
            group, group_bytes = _padded_group(symbols[at : at + 4], group_bytes)
            data += group.to_bytes(3, "big")[:group_bytes]
        found.append(data)
        leftover = symbols[whole:]
    if leftover:
        _padded_group(leftover, group_bytes)
        raise QueryError(
            "invalid base64 end sequence",
            "22023",
            hint="Input data is missing padding, is truncated, or is otherwise corrupted.",
        )
    return sliced.joined(found)


def _padded_group(symbols: str, group_bytes: int) -> tuple[int, int]:
    """Decode up to four base64 symbols. Returns their bits and the new value of `group_bytes`.

    `group_bytes` is the number of bytes that a group decodes to. It is 3 until the first "=", which lowers it to 1 or 2
    for this group and all later ones.
    """
    bits = 0
    for position, char in enumerate(symbols):
        if char == "=" and group_bytes == 3:
            if position < 2:
                raise QueryError('unexpected "=" while decoding base64 sequence', "22023")
            group_bytes = position - 1
        if char != "=" and char not in _BASE64:
            raise QueryError(f'invalid symbol "{char}" found while decoding base64 sequence', "22023")
        bits = bits << 6 | _BASE64.get(char, 0)
    return bits, group_bytes


_ESCAPES = {0x5C: "\\\\"} | {byte: f"\\{byte:03o}" for byte in (0, *range(128, 256))}
"""Escapes zero bytes and bytes above 127 in octal, and doubles backslashes."""

_ENCODERS: dict[str, tuple[Callable[[bytes], str], Callable[[str], bytes]]] = {
    "hex": (encode_hex, decode_hex),
    "base64": (encode_base64, decode_base64),
    "escape": (partial(encode_escaped, escapes=_ESCAPES), decode_escaped),
}


def _format(name: str) -> tuple[Callable[[bytes], str], Callable[[str], bytes]]:
    name = abridged(name)
    found = _ENCODERS.get(name.lower())
    if found is None:
        raise QueryError(f'unrecognized encoding: "{name}"', "22023")
    return found


implements("binary_encode")(lambda data, name: _format(name)[0](data))
implements("binary_decode")(lambda text, name: _format(name)[1](text))


# ---------------------------------------------------------------- character sets


def _encoding(name: str, role: str) -> str:
    found = encodings.encoding_named(name)
    if found is None:
        raise QueryError(f'invalid {role} encoding name "{name}"', "22023")
    return found


@implements("pg_convert_to")
def convert_to(text: str, encoding: str) -> bytes:
    """Encode text in the given encoding."""
    return encodings.encode(text, _encoding(encoding, "destination"))


@implements("pg_convert_from")
def convert_from(data: bytes, encoding: str) -> str:
    """Decode bytes in the given encoding to text."""
    return encodings.decode(data, _encoding(encoding, "source"))


@implements("pg_convert")
def convert(data: bytes, source: str, destination: str) -> bytes:
    """Convert bytes from one encoding to another."""
    return convert_to(convert_from(data, source), destination)


# ---------------------------------------------------------------- bytes and bits

implements("byteaoctetlen")(len)
implements("bit_length(bytea)")(lambda data: 8 * len(data))


@implements("bytea_bit_count")
def bit_count(data: bytes) -> int:
    """The number of bits that are set."""
    if len(data) > sliced.SMALL:
        return sum(map(bit_count, sliced.slices(data, sliced.SMALL)))
    return int.from_bytes(data, "big").bit_count()


def _checked_index(index: int, size: int) -> None:
    if not 0 <= index < size:
        raise QueryError(f"index {index} out of valid range, 0..{size - 1}", "2202E")


@implements("byteaGetByte")
def get_byte(data: bytes, index: int) -> int:
    """The byte at an offset from 0."""
    _checked_index(index, len(data))
    return data[index]


@implements("byteaSetByte")
def set_byte(data: bytes, index: int, value: int) -> Any:
    """The data with the byte at an offset replaced."""
    _checked_index(index, len(data))
    return overlay(data, bytes([value % 256]), index + 1, 1)


@implements("byteaGetBit")
def get_bit(data: bytes, index: int) -> int:
    """The bit at an offset; bit 0 is the lowest of the first byte."""
    _checked_index(index, 8 * len(data))
    return data[index // 8] >> (index % 8) & 1


@implements("byteaSetBit")
def set_bit(data: bytes, index: int, value: int) -> Any:
    """The data with the bit at an offset replaced."""
    _checked_index(index, 8 * len(data))
    if value not in (0, 1):
        raise QueryError("new bit must be 0 or 1", "22023")
    byte = data[index // 8] & ~(1 << index % 8) | value << index % 8
    return set_byte(data, index // 8, byte)


# ---------------------------------------------------------------- binary forms


def _sender(arg_types: tuple[int, ...], result_type: int) -> Callable[[EvalContext, Any], bytes]:
    """The send function of the argument's type."""
    del result_type
    return lambda ctx, value: send_function(arg_types[0], ctx.settings)(value)


_SENDERS = {row.typsend for row in pgdata.types() if supported(row.oid) and row.typelem == 0 and row.typsend != "-"}
implements(*sorted(_SENDERS), "enum_send", context=True, typed=True)(_sender)


implements("bytea_larger")(max)
implements("bytea_smaller")(min)


@implements("bytea_reverse")
def bytea_reverse(data: bytes) -> bytes:
    """Reverse the bytes."""
    return sliced.joined([piece[::-1] for piece in sliced.slices(data, sliced.PIECE)][::-1])
