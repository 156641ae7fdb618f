"""The loops over the bytes of a binary COPY that numpy cannot do: each length says where the next one is. PURE.

This module is written for mypyc. Source: PostgreSQL 15, COPY, "Binary Format"; src/backend/utils/adt/numeric.c.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from librt.strings import BytesWriter, read_i16_be, read_i32_be, read_i32_le, write_i32_le
from mypy_extensions import i32, i64, u8

from shardforge.scheduler.yielding import yield_point

_FIELDS_AT_ONCE: Final = 1 << 12
_GROUPS_MAX: Final = 20
"""Numerics of more digits, to the base 10,000, are left to their receive function."""


class Frames(NamedTuple):
    """The whole tuples with which some bytes begin."""

    tuples: int
    end: int
    offsets: bytes
    """Where the length of each of their fields stands, as little-endian numbers of four bytes."""


def frames(data: bytes, width: int) -> Frames:
    """Find the tuples of `width` fields. They end before the trailer, or before one that is cut or malformed."""
    out = BytesWriter()
    size: i64 = len(data)
    fields: i64 = width
    end: i64 = 0
    count: i64 = 0
    due: i64 = 0
    while end + 2 <= size and i64(read_i16_be(data, end)) == fields:
        at = end + 2
        left = fields
        while left and at + 4 <= size:
            length = i64(read_i32_be(data, at))
            if length < -1:
                break
            write_i32_le(out, i32(at))
            at += 4 if length < 0 else 4 + length
            left -= 1
        if left or at > size:
            out.truncate(4 * count * fields)
            break
        end = at
        count += 1
        due += fields
        if due >= _FIELDS_AT_ONCE:
            due = 0
            yield_point()
    return Frames(count, end, out.getvalue())


def tuple_at(data: bytes, width: int, place: int) -> bytes:
    """One of the whole tuples."""
    count, end, offsets = frames(data, width)
    first, following = 4 * width * place, 4 * width * (place + 1)
    if place + 1 < count:
        end = int(read_i32_le(offsets, following)) - 2
    return data[int(read_i32_le(offsets, first)) - 2 : end]


def numeric_text(value: bytes) -> str | None:
    """The text of a binary numeric; None for one that is very long, not finite or malformed."""
    if len(value) < 8:
        return None
    count, weight = i64(read_i16_be(value, 0)), i64(read_i16_be(value, 2))
    sign, scale = i64(read_i16_be(value, 4)), i64(read_i16_be(value, 6))
    if len(value) != 8 + 2 * count or sign & ~0x4000 or weight > _GROUPS_MAX or not 0 <= scale <= 4 * _GROUPS_MAX:
        return None
    for place in range(count):
        if not 0 <= read_i16_be(value, 8 + 2 * place) <= 9999:
            return None
    out = BytesWriter()
    if sign:
        out.append(45)
    power: i64 = 4 * weight + 3 if weight >= 0 else 0
    begun = False
    while power >= -scale:
        place = weight - (power >> 2)
        group = i64(read_i16_be(value, 8 + 2 * place)) if 0 <= place < count else 0
        for _ in range(power & 3):
            group //= 10
        if power == -1:
            out.append(46)
        if begun or group % 10 or power <= 0:
            begun = True
            out.append(u8(48 + group % 10))
        power -= 1
    return out.getvalue().decode()
