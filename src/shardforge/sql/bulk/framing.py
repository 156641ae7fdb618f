"""Locates the fields in binary COPY data, and converts binary numerics to text, for bulk loads (`tuples`). PURE.

numpy cannot vectorize these loops, because each field's length determines where the next field starts. They are written
for mypyc to compile instead.

Source: PostgreSQL 15, COPY, "Binary Format"; src/backend/utils/adt/numeric.c.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from librt.strings import BytesWriter, read_i16_be, read_i32_be, read_i32_le, write_i32_le
from mypy_extensions import i32, i64, u8

from shardforge.scheduler.yielding import yield_point

_FIELDS_AT_ONCE: Final = 1 << 12
_GROUPS_MAX: Final = 20
"""Numerics with more base-10,000 digits than this are left to their receive function."""


class Frames(NamedTuple):
    """The complete tuples at the start of a buffer."""

    tuples: int
    end: int
    offsets: bytes
    """The offset of each field's length word, as little-endian 4-byte integers."""


def frames(data: bytes, width: int) -> Frames:
    """Locate the tuples of `width` fields. Stops at the trailer, or at a truncated or malformed tuple."""
    out = BytesWriter()
    size: i64 = len(data)
    fields: i64 = width
    end: i64 = 0
    count: i64 = 0
    since_yield: i64 = 0
    while end + 2 <= size and i64(read_i16_be(data, end)) == fields:
        at = end + 2
        fields_left = fields
        while fields_left and at + 4 <= size:
            length = i64(read_i32_be(data, at))
            if length < -1:
                break
            write_i32_le(out, i32(at))
            at += 4 if length < 0 else 4 + length
            fields_left -= 1
        if fields_left or at > size:
            out.truncate(4 * count * fields)
            break
        end = at
        count += 1
        since_yield += fields
        if since_yield >= _FIELDS_AT_ONCE:
            since_yield = 0
            yield_point()
    return Frames(count, end, out.getvalue())


def tuple_at(data: bytes, width: int, index: int) -> bytes:
    """Return the bytes of the complete tuple at index `index`."""
    count, end, offsets = frames(data, width)
    first, following = 4 * width * index, 4 * width * (index + 1)
    if index + 1 < count:
        end = int(read_i32_le(offsets, following)) - 2
    return data[int(read_i32_le(offsets, first)) - 2 : end]


def numeric_text(value: bytes) -> str | None:
    """Convert a binary numeric to text. Returns None if it is very long, not finite or malformed."""
    if len(value) < 8:
        return None
    count, weight = i64(read_i16_be(value, 0)), i64(read_i16_be(value, 2))
    sign, scale = i64(read_i16_be(value, 4)), i64(read_i16_be(value, 6))
    if len(value) != 8 + 2 * count or sign & ~0x4000 or weight > _GROUPS_MAX or not 0 <= scale <= 4 * _GROUPS_MAX:
        return None
    for index in range(count):
        if not 0 <= read_i16_be(value, 8 + 2 * index) <= 9999:
            return None
    out = BytesWriter()
    if sign:
        out.append(45)  # "-"
    power: i64 = 4 * weight + 3 if weight >= 0 else 0
    has_digits = False
    while power >= -scale:
        index = weight - (power >> 2)
        group = i64(read_i16_be(value, 8 + 2 * index)) if 0 <= index < count else 0
        for _ in range(power & 3):
            group //= 10
        if power == -1:
            out.append(46)  # "."
        if has_digits or group % 10 or power <= 0:
            has_digits = True
            out.append(u8(48 + group % 10))
        power -= 1
    return out.getvalue().decode()
