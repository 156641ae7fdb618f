"""Writes stored values directly in PostgreSQL's text and binary forms, bypassing Python objects. PURE.

This is a fast path for the common types. A `CellWriter` classifies its type as one of the *kinds* below, where OTHER
means that there is no fast path. Its methods append one value to a buffer, and return whether they could.

The byte loops are fast only when mypyc compiles them, so the uncompiled build uses the types' own output and send
functions instead. The compiled build falls back to those functions whenever a writer returns False, which may happen
after partial output. Bare numbers that are written as text are ASCII codes, such as 48 for "0" and 45 for "-".

Invariant: the output of this module is identical to the output of the types' own functions.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final, final

from librt.strings import (
    BytesWriter,
    read_i16_le,
    read_i32_le,
    read_i64_le,
    write_i16_be,
    write_i32_be,
    write_i64_be,
    write_i64_le,
)
from mypy_extensions import i16, i32, i64, u8

from shardforge.encoding.storedtypes import element_of
from shardforge.sql.types import oids
from shardforge.sql.types.base import TypeSettings
from shardforge.sql.types.datetime.timezone import session_zone, zone_names
from shardforge.sql.types.encodings import UTF8
from shardforge.sql.types.json import stored_text
from shardforge.sql.types.registry import is_array

OTHER: Final = 0
INT2: Final = 1
INT4: Final = 2
INT8: Final = 3
DATE: Final = 4
TIMESTAMP: Final = 5
TIMESTAMPTZ: Final = 6
BOOL: Final = 7
UUID: Final = 8
FLOAT4: Final = 9
FLOAT8: Final = 10
TEXT: Final = 11
NUMERIC: Final = 12
JSONB: Final = 13
BYTEA: Final = 14
ARRAY: Final = 15

_KINDS: Final = {
    oids.INT2: INT2,
    oids.INT4: INT4,
    oids.INT8: INT8,
    oids.DATE: DATE,
    oids.TIMESTAMP: TIMESTAMP,
    oids.TIMESTAMPTZ: TIMESTAMPTZ,
    oids.BOOL: BOOL,
    oids.UUID: UUID,
    oids.FLOAT4: FLOAT4,
    oids.FLOAT8: FLOAT8,
    oids.TEXT: TEXT,
    oids.VARCHAR: TEXT,
    oids.BPCHAR: TEXT,
    oids.NAME: TEXT,
    oids.JSON: TEXT,
    oids.NUMERIC: NUMERIC,
    oids.JSONB: JSONB,
    oids.BYTEA: BYTEA,
}
_WIDTHS: Final = bytes((0, 2, 4, 8, 4, 8, 8, 1, 16, 4, 8, 0, 0, 0, 0, 0))
"""The stored size of each kind, or 0 if it is variable."""

_DAY: Final = 86_400_000_000
_FIRST_DAY: Final = -730_119
_LAST_DAY: Final = 2_921_939
"""`_FIRST_DAY` to `_LAST_DAY` span the years 1 to 9999, in days since 2000."""
_CACHED_DAYS_MAX: Final = 20_000
_VARIABLE_OFFSET: Final = 1 << 40
"""A sentinel offset for a zone or a day whose UTC offset is not constant."""
_DIGITS_MAX: Final = 1000


# ---- time zones ----------------------------------------------------------------------------------


@final
class Offsets:
    """Looks up a time zone's UTC offsets, caching them for days on which the offset does not change."""

    def __init__(self, setting: str) -> None:
        self._zone = session_zone(setting)
        fixed = self._zone.fixed_offset
        self._fixed: i64 = _VARIABLE_OFFSET if fixed is None else fixed
        self._days: dict[int, int] | None = {} if self._zone.name.lower() in zone_names() else None
        """The cache by day, or None for a POSIX specification, which unlike a tz zone may change twice in a day."""

    def at(self, micros: i64) -> i64:
        """Return the offset in seconds east of UTC at a timestamp."""
        if self._fixed != _VARIABLE_OFFSET:
            return self._fixed
        days = self._days
        if days is not None:
            day: int = micros // _DAY
            found = days.get(day)
            if found is None:
                if len(days) >= _CACHED_DAYS_MAX:
                    days.clear()
                first = self._zone.offset_at(day * _DAY)
                found = days[day] = first if first == self._zone.offset_at((day + 1) * _DAY - 1) else _VARIABLE_OFFSET
            if found != _VARIABLE_OFFSET:
                return found
        return self._zone.offset_at(micros)


offsets_of: Final = lru_cache(maxsize=32)(Offsets)
"""Returns the cached `Offsets` for a value of the TimeZone setting."""


# ---- text forms ----------------------------------------------------------------------------------


def _digits(out: BytesWriter, value: i64, count: i64) -> None:
    """Write a non-negative number as `count` decimal digits."""
    at: i64 = len(out) + count
    for _ in range(count):
        out.append(48)
    while value > 0:
        at -= 1
        rest = value // 10
        out[at] = u8(48 + value - rest * 10)
        value = rest


def _integer(out: BytesWriter, value: i64) -> bool:
    if value < 0:
        if value < -0x7FFF_FFFF_FFFF_FFFF:  # the minimum bigint cannot be negated
            return False
        out.append(45)
        value = -value
    count: i64 = 1
    rest = value
    while rest >= 10:
        count += 1
        rest //= 10
    _digits(out, value, count)
    return True


def _two_digits(out: BytesWriter, prefix: u8, value: i64) -> None:
    out.append(prefix)
    out.append(u8(48 + value // 10))
    out.append(u8(48 + value % 10))


def _date(out: BytesWriter, days: i64) -> bool:
    """Write a date in ISO style. Returns False outside the years 1 to 9999.

    Source: Howard Hinnant, chrono-Compatible Low-Level Date Algorithms (civil_from_days).
    """
    if not _FIRST_DAY <= days <= _LAST_DAY:
        return False
    days += 730_425  # since March of the year 0
    day = days % 146_097
    year = (day - day // 1460 + day // 36_524 - day // 146_096) // 365
    day -= 365 * year + year // 4 - year // 100
    month = (5 * day + 2) // 153
    _digits(out, year + days // 146_097 * 400 + (1 if month >= 10 else 0), 4)
    _two_digits(out, 45, month + 3 if month < 10 else month - 9)
    _two_digits(out, 45, day - (153 * month + 2) // 5 + 1)
    return True


def _timestamp(out: BytesWriter, value: i64, offsets: Offsets | None, json: bool) -> bool:
    """Write a timestamp in ISO style. JSON has a T before the time, and always includes the zone's minutes."""
    if not _FIRST_DAY <= value // _DAY <= _LAST_DAY:
        return False
    east: i64 = 0 if offsets is None else offsets.at(value)
    value += east * 1_000_000
    if not -360_000 < east < 360_000 or not _date(out, value // _DAY):
        return False
    micros = value % _DAY
    seconds, fraction = micros // 1_000_000, micros % 1_000_000
    _two_digits(out, 84 if json else 32, seconds // 3600)
    _two_digits(out, 58, seconds // 60 % 60)
    _two_digits(out, 58, seconds % 60)
    if fraction:
        count: i64 = 6
        while not fraction % 10:
            fraction //= 10
            count -= 1
        out.append(46)
        _digits(out, fraction, count)
    if offsets is not None:
        sign: u8 = 43
        if east < 0:
            sign, east = 45, -east
        _two_digits(out, sign, east // 3600)
        if json or east % 3600:
            _two_digits(out, 58, east // 60 % 60)
        if east % 60:
            _two_digits(out, 58, east % 60)
    return True


def json_timestamp(value: i64, offsets: Offsets | None) -> str | None:
    """Format a timestamp for a JSON string. Returns None outside the years 1 to 9999."""
    out = BytesWriter()
    return out.getvalue().decode() if _timestamp(out, value, offsets, True) else None


def _hexadecimal(out: BytesWriter, data: bytes, at: i64, end: i64) -> None:
    for position in range(at, end):
        byte: i64 = data[position]
        high, low = byte >> 4, byte & 15
        out.append(u8(high + (48 if high < 10 else 87)))
        out.append(u8(low + (48 if low < 10 else 87)))


def _uuid(out: BytesWriter, data: bytes, at: i64) -> None:
    _hexadecimal(out, data, at, at + 4)
    for position in range(at + 4, at + 12, 2):
        out.append(45)
        _hexadecimal(out, data, position, position + 2)
    _hexadecimal(out, data, at + 12, at + 16)


def _copy(out: BytesWriter, data: bytes, at: i64, end: i64) -> None:
    if end - at > 256:
        out.write(data[at:end])
        return
    while at + 8 <= end:  # for a short value, copying is faster than creating a slice
        write_i64_le(out, read_i64_le(data, at))
        at += 8
    while at < end:
        out.append(u8(data[at]))
        at += 1


def _quoted_element(out: BytesWriter, data: bytes, at: i64, end: i64) -> bool:
    """Write a text as an array element, quoting it if necessary."""
    quoted = at == end or (end - at == 4 and data[at:end].upper() == b"NULL")
    needs_fallback = False
    for position in range(at, end):
        byte: i64 = data[position]
        if byte == 32 or byte == 34 or byte == 44 or byte == 92 or byte == 123 or byte == 125:
            quoted = True
        elif byte < 32 or byte == 0xC2 or 0xE1 <= byte <= 0xE3:  # some of these characters are white space
            needs_fallback = True
    if not quoted:
        _copy(out, data, at, end)
        return not needs_fallback
    out.append(34)
    for position in range(at, end):
        byte = data[position]
        if byte == 34 or byte == 92:
            out.append(92)
        out.append(u8(byte))
    out.append(34)
    return True


# ---- binary forms --------------------------------------------------------------------------------


def _is_plain_number(data: bytes, at: i64, end: i64) -> bool:
    """Whether a stored numeric is finite, and has no exponent."""
    for position in range(at, end):
        if data[position] > 57:
            return False
    return end - at <= _DIGITS_MAX


def _binary_numeric(out: BytesWriter, data: bytes, at: i64, end: i64) -> None:
    """Write a numeric in binary form: base-10,000 digits from weight `high` down to `low`."""
    negative = data[at] == 45
    if negative:
        at += 1
    point, first, last = end, end, at - 1
    for position in range(at, end):
        if data[position] == 46:
            point = position
        elif data[position] != 48:
            if first == end:
                first = position
            last = position
    high: i64 = 0
    low: i64 = 1
    if first < end:
        high = (point - first - (1 if first < point else 0)) >> 2
        low = (point - last - (1 if last < point else 0)) >> 2
    write_i16_be(out, i16(high - low + 1))
    write_i16_be(out, i16(high))
    write_i16_be(out, 0x4000 if negative and first < end else 0)
    write_i16_be(out, i16(end - point - 1 if point < end else 0))
    power = 4 * high + 3
    group: i64 = 0
    while power >= 4 * low:
        position = point - power - (1 if power >= 0 else 0)
        group = group * 10 + (i64(data[position]) - 48 if at <= position < end else 0)
        if not power & 3:
            write_i16_be(out, i16(group))
            group = 0
        power -= 1


def set_size(out: BytesWriter, at: i64, size: i64) -> None:
    """Write a size into the four zero bytes at offset `at`."""
    out[at + 3] = u8(size & 255)
    if size > 255:
        out[at + 2] = u8(size >> 8 & 255)
        out[at + 1] = u8(size >> 16 & 255)
        out[at] = u8(size >> 24)


# ---- writers for one type and format -------------------------------------------------------------


def _kind(oid: int, binary: bool, settings: TypeSettings) -> int:
    kind = _KINDS.get(oid, OTHER)
    if kind in (TEXT, JSONB):
        return kind if settings.client_encoding == UTF8 else OTHER
    if binary:
        return kind
    if DATE <= kind <= TIMESTAMPTZ:
        return kind if settings.datestyle.startswith("ISO") else OTHER
    if kind == BYTEA:
        return kind if settings.bytea_output == "hex" else OTHER
    return OTHER if kind in (FLOAT4, FLOAT8) else kind


@final
class CellWriter:
    """Writes values of one type in text or binary form, using the settings at the time of its creation."""

    def __init__(self, oid: int, binary: bool, settings: TypeSettings) -> None:
        self.kind: i64 = _kind(oid, binary, settings)
        self._binary = binary
        self._oid = oid
        self._offsets: Offsets | None = None
        self._element: CellWriter | None = None
        if self.kind == TIMESTAMPTZ and not binary:
            self._offsets = offsets_of(settings.timezone)
        elif element_of(oid) and is_array(oid):
            element = CellWriter(element_of(oid), binary, settings)
            if element.kind != OTHER and (binary or element.kind <= NUMERIC):
                self.kind, self._element = ARRAY, element

    def reads(self, oid: int) -> bool:
        """Whether this writer can handle the stored values of a column of this type."""
        return self.kind != OTHER and (oid == self._oid or _KINDS.get(oid, OTHER) == self.kind)

    def integer(self, out: BytesWriter, value: i64) -> bool:
        """Write a value of the kinds from INT2 to BOOL."""
        kind = self.kind
        if kind == BOOL:
            out.append(u8((1 if value else 0) if self._binary else 116 if value else 102))
        elif not self._binary:
            if kind <= INT8:
                return _integer(out, value)
            return _date(out, value) if kind == DATE else _timestamp(out, value, self._offsets, False)
        elif kind == INT2:
            write_i16_be(out, i16(value))
        elif kind in (INT4, DATE):
            write_i32_be(out, i32(value))
        else:
            write_i64_be(out, value)
        return True

    def stored(self, out: BytesWriter, data: bytes, at: i64, end: i64) -> bool:
        """Write the value that is stored in `data[at:end]`."""
        kind = self.kind
        if kind <= BOOL:
            size = end - at
            if size == 8:
                return self.integer(out, read_i64_le(data, at))
            if size == 4:
                return self.integer(out, i64(read_i32_le(data, at)))
            return self.integer(out, i64(read_i16_le(data, at)) if size == 2 else i64(data[at]))
        if kind == TEXT or (self._binary and kind in (UUID, BYTEA)):
            _copy(out, data, at, end)
        elif kind == JSONB:
            if self._binary:
                out.append(1)
            return stored_text.write_output(out, data, at, end)
        elif kind == NUMERIC:
            if not _is_plain_number(data, at, end):
                return False
            if self._binary:
                _binary_numeric(out, data, at, end)
            else:
                _copy(out, data, at, end)
        elif kind == UUID:
            _uuid(out, data, at)
        elif kind == BYTEA:
            out.write(b"\\x")
            _hexadecimal(out, data, at, end)
        elif kind == FLOAT8:
            write_i64_be(out, read_i64_le(data, at))
        elif kind == FLOAT4:
            write_i32_be(out, read_i32_le(data, at))
        else:
            return self._array(out, data, at)
        return True

    def _array(self, out: BytesWriter, data: bytes, at: i64) -> bool:
        """Write an array. Supports only empty arrays and one-dimensional, 1-based arrays without NULLs."""
        element = self._element
        assert element is not None, "the kind is ARRAY"
        dimensions: i64 = data[at]
        if dimensions > 1 or data[at + 1] or (dimensions and read_i32_le(data, at + 6) != 1):
            return False
        count: i64 = i64(read_i32_le(data, at + 2)) if dimensions else 0
        if self._binary:
            write_i32_be(out, i32(dimensions))
            write_i32_be(out, 0)
            write_i32_be(out, i32(element._oid))
            if dimensions:
                write_i32_be(out, i32(count))
                write_i32_be(out, 1)
        else:
            out.append(123)
        width: i64 = _WIDTHS[element.kind]
        body = at + 10 + (0 if width else 4 * count)
        start = body
        for number in range(count):
            end = start + width if width else body + i64(read_i32_le(data, at + 10 + 4 * number))
            if number and not self._binary:
                out.append(44)
            if not element._array_element(out, data, start, end):
                return False
            start = end
        if not self._binary:
            out.append(125)
        return True

    def _array_element(self, out: BytesWriter, data: bytes, at: i64, end: i64) -> bool:
        if self._binary:
            head: i64 = len(out)
            write_i32_be(out, 0)
            written = self.stored(out, data, at, end)
            set_size(out, head, len(out) - head - 4)
            return written
        if self.kind == TEXT:
            return _quoted_element(out, data, at, end)
        if self.kind != TIMESTAMP and self.kind != TIMESTAMPTZ:
            return self.stored(out, data, at, end)
        out.append(34)
        written = self.stored(out, data, at, end)
        out.append(34)
        return written
