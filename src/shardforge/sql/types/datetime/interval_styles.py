"""Formats intervals in the IntervalStyles sql_standard, iso_8601 and postgres_verbose.

`interval_text` implements the postgres style.

Source: PostgreSQL 15, EncodeInterval in src/backend/utils/adt/datetime.c.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from shardforge.sql.types.datetime.calendar import USECS_PER_SECOND
from shardforge.sql.types.values import Interval


class IntervalFields(NamedTuple):
    """An interval's fields. Fields derived from the same part (months, days or time) have the same sign."""

    year: int
    month: int
    day: int
    hour: int
    minute: int
    micros: int


def interval_fields(value: Interval) -> IntervalFields:
    """The fields of a finite interval."""
    months, days, micros = value
    year, month = divmod(abs(months), 12)
    minutes, rest = divmod(abs(micros), 60 * USECS_PER_SECOND)
    hour, minute = divmod(minutes, 60)
    if months < 0:
        year, month = -year, -month
    if micros < 0:
        hour, minute, rest = -hour, -minute, -rest
    return IntervalFields(year, month, days, hour, minute, rest)


def _seconds(micros: int, width: int = 0) -> str:
    """Format unsigned seconds, with only as many fractional digits as needed."""
    second, fraction = divmod(abs(micros), USECS_PER_SECOND)
    text = f"{second:0{width}d}"
    return f"{text}.{fraction:06d}".rstrip("0") if fraction else text


def sql_standard(value: Interval) -> str:
    """Format as 1-2 or 3 4:05:06. Values that the standard cannot express get a sign on every part."""
    fields = interval_fields(value)
    negative, positive = any(f < 0 for f in fields), any(f > 0 for f in fields)
    if not negative and not positive:
        return "0"
    months, time = any(fields[:2]), any(fields[2:])
    year, month, day, hour, minute, micros = map(abs, fields)
    clock = f"{hour}:{minute:02d}:{_seconds(micros, 2)}"
    if (negative and positive) or (months and time):
        signs = ["-" if part < 0 else "+" for part in value]
        return f"{signs[0]}{year}-{month} {signs[1]}{day} {signs[2]}{clock}"
    sign = "-" if negative else ""
    if months:
        return f"{sign}{year}-{month}"
    return f"{sign}{day} {clock}" if day else f"{sign}{clock}"


def iso_8601(value: Interval) -> str:
    """P1Y2M3DT4H5M6S."""
    year, month, day, hour, minute, micros = interval_fields(value)
    date = "".join(f"{amount}{unit}" for amount, unit in ((year, "Y"), (month, "M"), (day, "D")) if amount)
    time = "".join(f"{amount}{unit}" for amount, unit in ((hour, "H"), (minute, "M")) if amount)
    if micros:
        time += f"{'-' if micros < 0 else ''}{_seconds(micros)}S"
    return f"P{date}T{time}" if time else f"P{date}" if date else "PT0S"


def postgres_verbose(value: Interval) -> str:
    """Format as @ 1 year 2 mons 3 days 4 hours 5 mins 6 secs. A negative first field is expressed by `ago`."""
    fields = interval_fields(value)
    ago = next((field < 0 for field in fields if field), False)
    text = "@"
    for amount, unit in zip(fields[:5], ("year", "mon", "day", "hour", "min"), strict=True):
        if amount:
            shown = -amount if ago else amount
            text += f" {shown} {unit}{'' if shown == 1 else 's'}"
    micros = fields.micros
    if micros:
        sign = "-" if (micros < 0) is not ago else ""
        text += f" {sign}{_seconds(micros)} sec{'' if abs(micros) == USECS_PER_SECOND else 's'}"
    if text == "@":
        text += " 0"
    return text + (" ago" if ago else "")


STYLES: Final[dict[str, Callable[[Interval], str]]] = {
    "sql_standard": sql_standard,
    "iso_8601": iso_8601,
    "postgres_verbose": postgres_verbose,
}
