"""Text and binary forms of date, time, timetz, timestamp and timestamptz.

Input is as lenient as PostgreSQL's, with a fast path for plain ISO text. `datetime.styles` formats the non-ISO
DateStyles. A `Settings` object supplies the session's zone and date order. Words such as 'now' also need its optional
`transaction_us`.

Invariant: output(input(x)) parses to the same value. Source: PostgreSQL 15, section 8.5 and appendix B.1.
"""

from __future__ import annotations

import datetime
import re
import struct
from collections.abc import Callable
from functools import lru_cache
from typing import Protocol

from shardforge.errors import QueryError
from shardforge.sql.types.base import unpacker
from shardforge.sql.types.datetime.calendar import (
    DATE_INFINITY,
    DATE_MINUS_INFINITY,
    END_DATE,
    END_TIMESTAMP,
    EPOCH_JULIAN,
    MIN_DATE,
    MIN_TIMESTAMP,
    TIMESTAMP_INFINITY,
    TIMESTAMP_MINUS_INFINITY,
    UNIX_EPOCH_DAYS,
    UNIX_EPOCH_USECS,
    USECS_PER_DAY,
    USECS_PER_SECOND,
    date_of_julian,
    is_valid_julian,
    join,
    julian_of,
    round_half_away,
    split,
)
from shardforge.sql.types.datetime.decode import Clock, Decoded, decode, decode_time, no_clock
from shardforge.sql.types.datetime.styles import date_text, timestamp_text
from shardforge.sql.types.datetime.timezone import FixedZone, Zone, session_zone
from shardforge.sql.types.datetime.tokens import DateTimeError, refusal, tokenize
from shardforge.sql.types.values import TimeTz


class Settings(Protocol):
    """The session settings that date/time types read."""

    @property
    def timezone(self) -> str:
        """The TimeZone setting."""

    @property
    def datestyle(self) -> str:
        """The DateStyle setting, such as `ISO, MDY`."""

    @property
    def intervalstyle(self) -> str:
        """The IntervalStyle setting."""


def _order(settings: Settings) -> str:
    style = settings.datestyle.upper()
    return next((order for order in ("YMD", "DMY") if order in style), "MDY")


def _clock(settings: Settings) -> Clock:
    transaction_us = getattr(settings, "transaction_us", None)
    return no_clock if transaction_us is None else lambda: int(transaction_us)


def _style(settings: Settings) -> tuple[str, str]:
    """The style and the order of day and month."""
    style, _, order = settings.datestyle.partition(", ")
    return style, order


_ISO = re.compile(
    r"(\d{4})-(\d\d)-(\d\d)"
    r"(?:[ T](\d\d):(\d\d)(?::(\d\d)(?:\.(\d{1,6}))?)?(?:([+-]\d\d)(?::?(\d\d))?|(Z))?)?",
    re.ASCII,
)


def _fast_date(text: str) -> int | None:
    if len(text) != 10 or text[4] != "-" or text[7] != "-":
        return None
    try:
        return datetime.date.fromisoformat(text).toordinal() - 730_120
    except ValueError:
        return None


_HOURS_EAST = {
    "": None,
    "Z": 0,
    **{f"{'+' if hours >= 0 else '-'}{abs(hours):02}": hours * 3600 for hours in range(-15, 16)},
}
_ISO_MICROS_LENGTH = 26
"""The length of an ISO timestamp with six digits after the point."""


def _fast_timestamp(text: str) -> tuple[int, int | None] | None:
    """Parse plain ISO text to local microseconds and seconds east. Returns None if the full parser is needed."""
    if (
        text[4:5] == "-"
        and text[7:8] == "-"
        and text[13:14] == ":"
        and text[16:17] == ":"
        and text[10] in " T"
        and text[11:13] != "24"  # Python validates only the next day, so it would accept day 0 and year 0
        and text.isascii()
    ):
        # This is the form that servers and dumps write. Python also parses other forms, so the shape is checked first.
        end = 19 if text[19:20] != "." else _ISO_MICROS_LENGTH
        zone = text[end:]
        if zone in _HOURS_EAST and (end == 19 or text[20:end].isdigit()):
            try:
                parsed = datetime.datetime.fromisoformat(text[:end])
            except ValueError:
                pass  # not the plain form after all, or not a valid time
            else:
                seconds = (parsed.hour * 60 + parsed.minute) * 60 + parsed.second
                micros = seconds * USECS_PER_SECOND + parsed.microsecond
                days = parsed.toordinal() - 730_120
                return days * USECS_PER_DAY + micros, _HOURS_EAST[zone]
    return _regular_timestamp(text)


def _regular_timestamp(text: str) -> tuple[int, int | None] | None:
    """Parse a timestamp in any form of ISO text; None for other text."""
    match = _ISO.fullmatch(text)
    if match is None:
        return None
    year, month, day, hour, minute, second, fraction, east, east_minutes, zulu = match.groups()
    try:
        days = datetime.date(int(year), int(month), int(day)).toordinal() - 730_120
    except ValueError:
        return None
    if hour is None:
        return days * USECS_PER_DAY, None
    seconds = int(second or 0)
    if hour > "23" or minute > "59" or seconds > 59:
        return None
    micros = int(fraction.ljust(6, "0")) if fraction else 0
    total = ((int(hour) * 60 + int(minute)) * 60 + seconds) * USECS_PER_SECOND + micros
    local = days * USECS_PER_DAY + total
    if zulu:
        return local, 0
    if east is None:
        return local, None
    if east[1:] > "15" or (east_minutes or "") > "59":
        return None
    offset = int(east[1:]) * 3600 + int(east_minutes or 0) * 60
    return local, -offset if east[0] == "-" else offset


def _decoded(text: str, type_name: str, settings: Settings, reader: Callable[..., Decoded]) -> Decoded:
    try:
        return reader(tokenize(text), _order(settings), _clock(settings), session_zone(settings.timezone))
    except DateTimeError as error:
        raise refusal(error.problem, text, type_name) from None


def _special_timestamp(word: str) -> int:
    if word == "epoch":
        return UNIX_EPOCH_USECS
    return TIMESTAMP_INFINITY if word == "late" else TIMESTAMP_MINUS_INFINITY


def date_input(settings: Settings) -> Callable[[str], int]:
    """Return the parser for date."""

    def read(text: str) -> int:
        fast = _fast_date(text)
        if fast is not None:
            return fast
        found = _decoded(text, "date", settings, decode)
        if found.special:
            if found.special == "epoch":
                return UNIX_EPOCH_DAYS
            return DATE_INFINITY if found.special == "late" else DATE_MINUS_INFINITY
        days = julian_of(found.year, found.month, found.day) - EPOCH_JULIAN
        if not is_valid_julian(found.year, found.month) or not MIN_DATE <= days < END_DATE:
            raise QueryError(f'date out of range: "{text}"', "22008")
        return days

    return read


def timestamp_input(settings: Settings) -> Callable[[str], int]:
    """Return the parser for timestamp without time zone. A zone in the text is ignored."""

    def read(text: str) -> int:
        fast = _fast_timestamp(text)
        if fast is not None:
            return fast[0]
        found = _decoded(text, "timestamp", settings, decode)
        if found.special:
            return _special_timestamp(found.special)
        return _in_range(found, 0, text)

    return read


def timestamptz_input(settings: Settings) -> Callable[[str], int]:
    """Return the parser for timestamptz. A text without a zone uses the session's zone."""
    zone = session_zone(settings.timezone)

    def read(text: str) -> int:
        fast = _fast_timestamp(text)
        if fast is not None:
            local, offset = fast
            if offset is None:
                offset = zone.offset_of_local(local)
            return local - offset * USECS_PER_SECOND
        found = _decoded(text, "timestamp with time zone", settings, decode)
        if found.special:
            return _special_timestamp(found.special)
        offset = found.offset
        if offset is None:
            offset = zone.offset_of_local(join(found.fields()))
        return _in_range(found, offset, text)

    return read


def _in_range(found: Decoded, offset: int, text: str) -> int:
    value = join(found.fields()) - offset * USECS_PER_SECOND
    if not is_valid_julian(found.year, found.month) or not MIN_TIMESTAMP <= value < END_TIMESTAMP:
        raise QueryError(f'timestamp out of range: "{text}"', "22008")
    return value


_ISO_TIME = re.compile(r"([01]\d|2[0-3]):([0-5]\d)(?::([0-5]\d)(?:\.(\d{1,6}))?)?", re.ASCII)


def time_input(settings: Settings) -> Callable[[str], int]:
    """Return the parser for time."""

    def read(text: str) -> int:
        match = _ISO_TIME.fullmatch(text)
        if match is not None:
            hour, minute, second, fraction = match.groups()
            total = (int(hour) * 60 + int(minute)) * 60 + int(second or 0)
            return total * USECS_PER_SECOND + (int(fraction.ljust(6, "0")) if fraction else 0)
        return _time_of_day(_decoded(text, "time", settings, decode_time))

    return read


def timetz_input(settings: Settings) -> Callable[[str], TimeTz]:
    """Return the parser for timetz. A text without a zone uses the session's, with today's offset by default."""

    def read(text: str) -> TimeTz:
        found = _decoded(text, "time with time zone", settings, decode_time)
        offset = found.offset
        if offset is None:
            offset = _zone_of_time(found, session_zone(settings.timezone), _clock(settings))
        return TimeTz(_time_of_day(found), -offset)

    return read


def _zone_of_time(found: Decoded, zone: Zone, clock: Clock) -> int:
    if zone.fixed_offset is not None:
        return zone.fixed_offset
    fields = found.fields()
    if not found.seen & {"year", "month", "day"}:
        now = clock()
        today = split(now + zone.offset_at(now) * USECS_PER_SECOND)
        fields = fields._replace(year=today.year, month=today.month, day=today.day)
    return zone.offset_of_local(join(fields))


def _time_of_day(found: Decoded) -> int:
    total = (found.hour * 60 + found.minute) * 60 + found.second
    return total * USECS_PER_SECOND + found.micros


# Output ---------------------------------------------------------------------------------------

_TWO_DIGITS = tuple(f"{number:02d}" for number in range(60))


def _year_text(year: int) -> tuple[str, str]:
    return (f"{year:04d}", "") if year > 0 else (f"{1 - year:04d}", " BC")


def format_date(days: int) -> str:
    """A date in ISO style."""
    if -730_119 <= days <= 2_921_939:
        return datetime.date.fromordinal(days + 730_120).isoformat()
    if days == DATE_INFINITY:
        return "infinity"
    if days == DATE_MINUS_INFINITY:
        return "-infinity"
    year, month, day = date_of_julian(days + EPOCH_JULIAN)
    digits, era = _year_text(year)
    return f"{digits}-{month:02d}-{day:02d}{era}"


def format_time(micros: int) -> str:
    """A time of day, with as many fraction digits as it needs."""
    seconds, fraction = divmod(micros, USECS_PER_SECOND)
    text = f"{str(seconds // 3600).zfill(2)}:{_TWO_DIGITS[seconds // 60 % 60]}:{_TWO_DIGITS[seconds % 60]}"
    return f"{text}.{fraction:06d}".rstrip("0") if fraction else text


@lru_cache(maxsize=64)
def format_offset(east: int) -> str:
    """A zone offset as +02, -03:30 or +01:02:03."""
    sign = "-" if east < 0 else "+"
    minutes, second = divmod(abs(east), 60)
    hour, minute = divmod(minutes, 60)
    if second:
        return f"{sign}{hour:02d}:{minute:02d}:{second:02d}"
    return f"{sign}{hour:02d}:{minute:02d}" if minute else f"{sign}{hour:02d}"


def format_timetz(value: TimeTz) -> str:
    """A time with its zone."""
    return format_time(value.micros) + format_offset(-value.zone)


@lru_cache(maxsize=4096)
def _date_and_era(days: int) -> tuple[str, str]:
    """Format a date and its era suffix. Cached, because rows often share a date."""
    date, blank, era = format_date(days).partition(" ")
    return date, blank + era


def _format_local(micros: int, zone_text: str, separator: str = " ") -> str:
    days, rest = divmod(micros, USECS_PER_DAY)
    date, era = _date_and_era(days)
    return f"{date}{separator}{format_time(rest)}{zone_text}{era}"


def format_timestamp(micros: int, separator: str = " ") -> str:
    """Format a timestamp without time zone in ISO style. JSON uses the separator T."""
    if micros == TIMESTAMP_INFINITY:
        return "infinity"
    if micros == TIMESTAMP_MINUS_INFINITY:
        return "-infinity"
    return _format_local(micros, "", separator)


def format_timestamptz(micros: int, zone: Zone, separator: str = " ") -> str:
    """Format a timestamptz in ISO style, in `zone`. With JSON's separator T, the offset always has minutes."""
    if micros == TIMESTAMP_INFINITY:
        return "infinity"
    if micros == TIMESTAMP_MINUS_INFINITY:
        return "-infinity"
    offset = zone.offset_at(micros)
    text = format_offset(offset)
    if separator == "T" and len(text) == 3:
        text += ":00"
    return _format_local(micros + offset * USECS_PER_SECOND, text, separator)


def date_output(settings: Settings) -> Callable[[int], str]:
    """Return the session's date formatter."""
    style, order = _style(settings)
    return format_date if style == "ISO" else date_text(style, order)


def timestamp_output(settings: Settings) -> Callable[[int], str]:
    """Return the session's timestamp formatter."""
    style, order = _style(settings)
    return format_timestamp if style == "ISO" else timestamp_text(style, order, format_time, None)


def timestamptz_output(settings: Settings) -> Callable[[int], str]:
    """Return the session's timestamptz formatter."""
    return _timestamptz_output(settings.timezone, settings.datestyle)


@lru_cache(maxsize=64)
def _timestamptz_output(timezone: str, datestyle: str) -> Callable[[int], str]:
    zone = session_zone(timezone)
    style, _, order = datestyle.partition(", ")
    if style != "ISO":
        return timestamp_text(style, order, format_time, zone)
    if isinstance(zone, FixedZone):
        shift, suffix = zone.offset_at(0) * USECS_PER_SECOND, format_offset(zone.offset_at(0))

        def write(micros: int) -> str:
            if micros in (TIMESTAMP_INFINITY, TIMESTAMP_MINUS_INFINITY):
                return format_timestamp(micros)
            return _format_local(micros + shift, suffix)

        return write
    return lambda micros: format_timestamptz(micros, zone)


# Typmods and binary -----------------------------------------------------------------------------


def apply_precision(typmod: int, value: int) -> int:
    """Round a time, or a finite timestamp, to the precision of its typmod."""
    if not 0 <= typmod < 6 or value in (TIMESTAMP_INFINITY, TIMESTAMP_MINUS_INFINITY):
        return value
    return round_half_away(value, typmod)


def apply_timetz_precision(typmod: int, value: TimeTz) -> TimeTz:
    """Round a timetz to the precision of its typmod."""
    return value._replace(micros=apply_precision(typmod, value.micros))


_unpack_date = unpacker(">i")
_unpack_micros = unpacker(">q")
_unpack_timetz = unpacker(">qi")


def receive_date(data: bytes) -> int:
    """Binary date."""
    value: int = _unpack_date(data)[0]
    if value not in (DATE_INFINITY, DATE_MINUS_INFINITY) and not MIN_DATE <= value < END_DATE:
        raise QueryError("date out of range", "22008")
    return value


def receive_timestamp(data: bytes) -> int:
    """Binary timestamp or timestamptz."""
    value: int = _unpack_micros(data)[0]
    finite = value not in (TIMESTAMP_INFINITY, TIMESTAMP_MINUS_INFINITY)
    if finite and not MIN_TIMESTAMP <= value < END_TIMESTAMP:
        raise QueryError("timestamp out of range", "22008")
    return value


def receive_time(data: bytes) -> int:
    """Binary time."""
    value: int = _unpack_micros(data)[0]
    if not 0 <= value <= USECS_PER_DAY:
        raise QueryError("time out of range", "22008")
    return value


def receive_timetz(data: bytes) -> TimeTz:
    """Binary timetz."""
    micros, zone = _unpack_timetz(data)
    if not 0 <= micros <= USECS_PER_DAY:
        raise QueryError("time out of range", "22008")
    if not -57_600 < zone < 57_600:
        raise QueryError("time zone displacement out of range", "22009")
    return TimeTz(micros, zone)


send_date: Callable[[int], bytes] = struct.Struct(">i").pack
send_timestamp: Callable[[int], bytes] = struct.Struct(">q").pack
send_time: Callable[[int], bytes] = struct.Struct(">q").pack


def send_timetz(value: TimeTz) -> bytes:
    """Binary timetz."""
    return struct.pack(">qi", value.micros, value.zone)


def timetz_sort_key(value: TimeTz) -> tuple[int, int]:
    """A sort key that orders timetz by UTC time, then by zone."""
    return value.micros + value.zone * USECS_PER_SECOND, value.zone
