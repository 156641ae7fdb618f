"""bit(n) and bit varying(n), represented as strings of the characters 0 and 1, which sort correctly.

Source: PostgreSQL 15, src/backend/utils/adt/varbit.c.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.sliced import SMALL
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, Coercion, bad_binary, cut_short, padding, plain, wrong_size
from shardforge.sql.types.strings import length_typmod_in, same

LENGTH_MAX = 83_886_080
_NOT_BINARY = re.compile("[^01]")
_NOT_HEXADECIMAL = re.compile("[^0-9a-fA-F]")


def parse_bits(text: str) -> str:
    """bit_in and varbit_in: binary digits, or hexadecimal digits after an X."""
    if text[:1] in ("x", "X"):
        return sliced.changed(text[1:], _from_hexadecimal)
    return sliced.changed(text[1:] if text[:1] in ("b", "B") else text, _from_binary)


def _from_hexadecimal(digits: str) -> str:
    if wrong := _NOT_HEXADECIMAL.search(digits):
        raise QueryError(f'"{wrong[0]}" is not a valid hexadecimal digit', "22P02")
    return digits and f"{int(digits, 16):0{4 * len(digits)}b}"


def _from_binary(digits: str) -> str:
    if wrong := _NOT_BINARY.search(digits):
        raise QueryError(f'"{wrong[0]}" is not a valid binary digit', "22P02")
    return digits


def bits_to_bytes(value: str) -> bytes:
    """Pack bits into bytes, padding the last byte with zeros."""
    if len(value) > SMALL:
        return sliced.joined(list(map(bits_to_bytes, sliced.slices(value, SMALL))))
    size = (len(value) + 7) // 8
    return int(value.ljust(8 * size, "0") or "0", 2).to_bytes(size, "big")


def _receive(data: bytes) -> str:
    if len(data) < 4:
        raise cut_short()
    (length,) = struct.unpack_from("!i", data)
    if not 0 <= length <= 8 * (1 << 28):
        raise bad_binary("invalid length in external bit string")
    size = (length + 7) // 8
    if len(data) != 4 + size:
        raise wrong_size(data, 4 + size)
    pieces = sliced.slices(data[4:], sliced.STRETCH)
    return sliced.grown(f"{int.from_bytes(piece, 'big'):0{8 * len(piece)}b}" for piece in pieces)[:length]


def _send(value: str) -> bytes:
    return struct.pack("!i", len(value)) + bits_to_bytes(value)


def bit_coercion(length: int, explicit: bool) -> Coercion:
    """Return the coercion to exactly `length` bits. An explicit cast truncates or pads on the right."""

    def coerce(value: str) -> str:
        if len(value) == length:
            return value
        if not explicit:
            raise QueryError(f"bit string length {len(value)} does not match type bit({length})", "22026")
        return value[:length].ljust(length, "0")

    return padding(coerce, length)


def varbit_coercion(length: int, explicit: bool) -> Coercion:
    """The coercion of a bit string to at most `length` bits."""

    def coerce(value: str) -> str:
        if len(value) <= length:
            return value
        if not explicit:
            raise QueryError(f"bit string too long for type bit varying({length})", "22001")
        return value[:length]

    return coerce


def _codec(oid: int, name: str, coercion: Callable[[int, bool], Coercion]) -> Codec:
    return Codec(
        oid,
        plain(parse_bits),
        plain(same),
        plain(_receive),
        plain(_send),
        coercion=coercion,
        typmod_in=length_typmod_in(name, LENGTH_MAX),
        typmod_out=lambda typmod: f"({typmod})",
    )


CODECS = (_codec(oids.BIT, "bit", bit_coercion), _codec(oids.VARBIT, "varbit", varbit_coercion))
