"""Digests, encode/decode, character sets, and bytea's bits and bytes.

Source: PostgreSQL 15, src/backend/utils/adt/{cryptohashfuncs,encode,varlena}.c and commands of mb/mbutils.c.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable
from functools import partial
from typing import Any

from shardforge import copies
from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import encodings
from shardforge.sql.types.binary import decode_escaped, decode_hex
from shardforge.sql.types.registry import send_function, supported
from shardforge.turns import breathe, on_thread

DIGESTED_AT_ONCE = 1_000_000
"""Bytes: some two milliseconds. More are digested on a thread."""


def _digest(name: str, data: bytes) -> Any:
    make = partial(hashlib.new, name, usedforsecurity=False)
    return make(data) if len(data) <= DIGESTED_AT_ONCE else on_thread(make, data)


implements("md5_text")(lambda text: _digest("md5", copies.encoded(text)).hexdigest())
implements("md5_bytea")(lambda data: _digest("md5", data).hexdigest())
for _name in ("sha224", "sha256", "sha384", "sha512"):
    implements(f"{_name}_bytea")(lambda data, name=_name: _digest(name, data).digest())


# ---------------------------------------------------------------- encode, decode


def _encode_base64(data: bytes) -> str:
    """Lines of 76 characters with line feeds between them."""
    text = base64.b64encode(data).decode("ascii")
    return "\n".join(text[at : at + 76] for at in range(0, len(text), 76))


_BASE64 = {char: code for code, char in enumerate("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/")}


def _decode_base64(text: str) -> bytes:
    out = bytearray()
    buffer = position = end = 0
    for char in text:
        if char in " \t\n\r":
            continue
        if char == "=":
            if not end:
                end = {2: 1, 3: 2}.get(position, 0)
                if not end:
                    raise QueryError('unexpected "=" while decoding base64 sequence', "22023")
            code = 0
        else:
            found = _BASE64.get(char)
            if found is None:
                raise QueryError(f'invalid symbol "{char}" found while decoding base64 sequence', "22023")
            code = found
        buffer = (buffer << 6) + code
        position += 1
        if position == 4:
            data = buffer.to_bytes(3, "big")
            out += data[: end or 3]
            buffer = position = 0
    if position:
        raise QueryError(
            "invalid base64 end sequence",
            "22023",
            hint="Input data is missing padding, is truncated, or is otherwise corrupted.",
        )
    return bytes(out)


_ESCAPES = {0x5C: "\\\\"} | {byte: f"\\{byte:03o}" for byte in (0, *range(128, 256))}


def _encode_escape(data: bytes) -> str:
    r"""Zero bytes and those above 127 as \ooo, backslashes doubled."""
    pieces = []
    for at in range(0, len(data), copies.SMALL):
        pieces.append(data[at : at + copies.SMALL].decode("latin-1").translate(_ESCAPES))
        breathe()
    return copies.text_of(pieces)


_ENCODERS: dict[str, tuple[Callable[[bytes], str], Callable[[str], bytes]]] = {
    "hex": (bytes.hex, decode_hex),
    "base64": (_encode_base64, _decode_base64),
    "escape": (_encode_escape, decode_escaped),
}


def _format(name: str) -> tuple[Callable[[bytes], str], Callable[[str], bytes]]:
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
    """The text's bytes in an encoding."""
    return encodings.encode(text, _encoding(encoding, "destination"))


@implements("pg_convert_from")
def convert_from(data: bytes, encoding: str) -> str:
    """Bytes in an encoding as text."""
    return encodings.decode(data, _encoding(encoding, "source"))


# ---------------------------------------------------------------- bytes and bits

implements("byteaoctetlen")(len)
implements("bit_length(bytea)")(lambda data: 8 * len(data))
implements("bytea_bit_count")(lambda data: int.from_bytes(data, "big").bit_count())


def _checked_index(index: int, size: int) -> None:
    if not 0 <= index < size:
        raise QueryError(f"index {index} out of valid range, 0..{size - 1}", "2202E")


@implements("byteaGetByte")
def get_byte(data: bytes, index: int) -> int:
    """The byte at an offset from 0."""
    _checked_index(index, len(data))
    return data[index]


@implements("byteaSetByte")
def set_byte(data: bytes, index: int, value: int) -> bytes:
    """With another byte at an offset."""
    _checked_index(index, len(data))
    return data[:index] + bytes([value % 256]) + data[index + 1 :]


@implements("byteaGetBit")
def get_bit(data: bytes, index: int) -> int:
    """The bit at an offset; bit 0 is the lowest of the first byte."""
    _checked_index(index, 8 * len(data))
    return data[index // 8] >> (index % 8) & 1


@implements("byteaSetBit")
def set_bit(data: bytes, index: int, value: int) -> bytes:
    """With another bit at an offset."""
    _checked_index(index, 8 * len(data))
    if value not in (0, 1):
        raise QueryError("new bit must be 0 or 1", "22023")
    byte = data[index // 8] & ~(1 << index % 8) | value << index % 8
    return data[: index // 8] + bytes([byte]) + data[index // 8 + 1 :]


# ---------------------------------------------------------------- binary forms


def _sender(arg_types: tuple[int, ...], result_type: int) -> Callable[[EvalContext, Any], bytes]:
    """The send function of the argument's type."""
    del result_type
    return lambda ctx, value: send_function(arg_types[0], ctx.settings)(value)


_SENDERS = {row.typsend for row in pgdata.types() if supported(row.oid) and row.typelem == 0 and row.typsend != "-"}
implements(*sorted(_SENDERS), "enum_send", context=True, typed=True)(_sender)
