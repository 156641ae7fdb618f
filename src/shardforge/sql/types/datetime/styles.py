"""Formats dates and timestamps in the DateStyles SQL, Postgres and German. `datetime.text` handles ISO.

Source: PostgreSQL 15, EncodeDateOnly and EncodeDateTime in src/backend/utils/adt/datetime.c.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from shardforge.sql.types.datetime.calendar import (
    DATE_INFINITY,
    DATE_MINUS_INFINITY,
    EPOCH_JULIAN,
    TIMESTAMP_INFINITY,
    TIMESTAMP_MINUS_INFINITY,
    USECS_PER_DAY,
    USECS_PER_SECOND,
    date_of_julian,
)
from shardforge.sql.types.datetime.timezone import Zone

_DAYS: Final = ("Sat", "Sun", "Mon", "Tue", "Wed", "Thu", "Fri")
"""Weekday names, indexed by days since 2000-01-01 (a Saturday) modulo 7."""
_MONTHS: Final = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
_SEPARATORS: Final = {"SQL": "/", "Postgres": "-", "German": "."}

TimeText = Callable[[int], str]


def date_text(style: str, order: str) -> Callable[[int], str]:
    """Return a date formatter for a style, with day and month in DateStyle's order."""
    day_first = order == "DMY" or style == "German"
    separator = _SEPARATORS[style]

    def write(days: int) -> str:
        if days in (DATE_INFINITY, DATE_MINUS_INFINITY):
            return "infinity" if days == DATE_INFINITY else "-infinity"
        year, month, day = date_of_julian(days + EPOCH_JULIAN)
        first, second = (day, month) if day_first else (month, day)
        return f"{first:02d}{separator}{second:02d}{separator}" + _year(year)

    return write


def _year(year: int, between: str = "") -> str:
    """Format a year, inserting `between` before the era suffix."""
    return f"{year:04d}{between}" if year > 0 else f"{1 - year:04d}{between} BC"


def timestamp_text(style: str, order: str, time_text: TimeText, zone: Zone | None) -> Callable[[int], str]:
    """Return a timestamp formatter for a style. If `zone` is given, it shows local time and the abbreviation."""
    date = date_text(style, order)

    def write(micros: int) -> str:
        if micros in (TIMESTAMP_INFINITY, TIMESTAMP_MINUS_INFINITY):
            return "infinity" if micros == TIMESTAMP_INFINITY else "-infinity"
        suffix = ""
        if zone is not None:
            suffix = " " + zone.abbreviation_at(micros)
            micros += zone.offset_at(micros) * USECS_PER_SECOND
        days, rest = divmod(micros, USECS_PER_DAY)
        if style == "Postgres":
            year, month, day = date_of_julian(days + EPOCH_JULIAN)
            name = _MONTHS[month - 1]
            shown = f"{day:02d} {name}" if order == "DMY" else f"{name} {day:02d}"
            return f"{_DAYS[days % 7]} {shown} {time_text(rest)} {_year(year, suffix)}"
        text, era = date(days), ""
        if text.endswith(" BC"):
            text, era = text[:-3], " BC"
        return f"{text} {time_text(rest)}{suffix}{era}"

    return write
