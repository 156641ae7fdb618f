"""Dates and times in jsonpath: parsing them from strings, converting them to SQL values, and comparison.

A `DateTimeItem`, which function names call a *moment*, is a jsonpath item of any of the five date and time types. Its
*kind* is the name of that type. Converting or comparing between a kind with a time zone and one without needs the
session's zone, so it fails if no `context` is passed.

Source: PostgreSQL 15, src/backend/utils/adt/jsonpath_exec.c (executeDateTimeMethod, compareDatetime).
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.datetime.arithmetic import zone_of
from shardforge.sql.functions.datetime.parse import Reading
from shardforge.sql.functions.datetime.template import NodeKind, parse_template
from shardforge.sql.functions.datetime.zone import time_timetz, timestamptz_timestamp
from shardforge.sql.functions.json.build import plain_text
from shardforge.sql.types import oids
from shardforge.sql.types.base import STORED_TEXT, TypeSettings
from shardforge.sql.types.datetime.calendar import (
    USECS_PER_DAY,
    USECS_PER_SECOND,
    date_of_julian,
    days_of,
    is_valid_julian,
    month_days,
)
from shardforge.sql.types.datetime.text import apply_precision
from shardforge.sql.types.json.trees import JsonTree
from shardforge.sql.types.registry import output_function
from shardforge.sql.types.values import TimeTz

_DATE: Final = r"\s*\+?(?P<year>\d+)-(?P<month>\d+)-(?P<day>\d+)"
_TIME: Final = (
    r"(?P<hour>\d+):(?P<minute>\d+):(?P<second>\d+)(?:\.(?P<fraction>\d{1,6}))?"
    r"(?:(?P<sign>-|\+| \+?)(?P<zone>\d+)(?::(?P<zone_minute>\d+))?)?"
)
_FORMATS: Final = tuple(re.compile(rf"{form}\s*", re.ASCII) for form in (_DATE, _TIME, rf"{_DATE}(?:T|\s+){_TIME}"))
_NAMES: Final = {
    "date": "date",
    "time": "time without time zone",
    "timetz": "time with time zone",
    "timestamp": "timestamp without time zone",
    "timestamptz": "timestamp with time zone",
}
_YEAR_MAX: Final = 294276
_DATE_YEAR_MAX: Final = 5874897
_JULIAN_OF_2000: Final = 2451545
_QUOTED: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"?', re.DOTALL)
_TIME_FIELDS: Final = frozenset("A.M. P.M. AM PM HH HH12 HH24 MI SS MS US SSSS SSSSS FF1 FF2 FF3 FF4 FF5 FF6".split())
_ZONE_FIELDS: Final = frozenset({"TZH", "TZM"})
_TIME_OF_DAY_KINDS: Final = ("time", "timetz")
KINDS: Final = {
    oids.DATE: "date",
    oids.TIME: "time",
    oids.TIMETZ: "timetz",
    oids.TIMESTAMP: "timestamp",
    oids.TIMESTAMPTZ: "timestamptz",
}
_OIDS: Final = {kind: oid for oid, kind in KINDS.items()}
METHOD_KINDS: Final = {kind.replace("tz", "_tz"): kind for kind in _OIDS}
"""Maps methods such as .time_tz() to the kind that they return. Only .datetime() takes the kind from the string."""
_SOURCES: Final = {
    **dict.fromkeys(("date", "timestamp", "timestamptz"), ("date", "timestamp", "timestamptz")),
    "time": (*_TIME_OF_DAY_KINDS, "timestamp", "timestamptz"),
    "timetz": (*_TIME_OF_DAY_KINDS, "timestamptz"),
}
"""For each target kind, the kinds that can be converted to it."""


class DateTimeItem(str):
    """A jsonpath date or time item, whose string value is in ISO 8601 format.

    `micros` is the local time in microseconds since 2000, or since midnight for a time of day. `east` is the zone
    offset in seconds east of UTC.
    """

    kind: str
    micros: int
    east: int

    @property
    def type(self) -> str:
        """The name that .type() returns."""
        return _NAMES[self.kind]

    def sql_text(self, settings: TypeSettings) -> str:
        """Format the item as its SQL type would."""
        write = output_function(_OIDS[self.kind], settings)
        if self.kind == "timetz":
            return write(TimeTz(self.micros, -self.east))
        return write(
            self.micros // USECS_PER_DAY if self.kind == "date" else self.micros - self.east * USECS_PER_SECOND
        )


def without_datetime(item: JsonTree) -> JsonTree:
    """Convert an item for storage in a document, where a date or time is a plain string."""
    return str(item) if isinstance(item, DateTimeItem) else item


def moment_of(oid: int, value: Any) -> DateTimeItem:
    """Convert an SQL value whose type is in `KINDS` to an item."""
    if oid == oids.TIMETZ:
        micros, west = value
        return _moment(micros, -west, dated=False, timed=True)
    item = DateTimeItem(plain_text(oid)(STORED_TEXT, value))
    item.kind, item.micros, item.east = KINDS[oid], value * USECS_PER_DAY if oid == oids.DATE else value, 0
    return item


def moment(text: str, method: str = "datetime") -> DateTimeItem:
    """Parse a date or time from a string. Raises: 22031."""
    for form in _FORMATS:
        found = form.fullmatch(text)
        made = None if found is None else _made(found.groupdict())
        if made is not None:
            return made
    raise _unrecognized(text, method)


def _unrecognized(text: str, method: str) -> QueryError:
    hint = "Use a datetime template argument to specify the input data format." if method == "datetime" else ""
    return QueryError(f'{method} format is not recognized: "{text}"', "22031", hint=hint)


def _needs_zone(source: str, target: str) -> QueryError:
    return QueryError(
        f"cannot convert value from {source} to {target} without time zone usage",
        "0A000",
        hint="Use *_tz() function for time zone support.",
    )


def converted(text: str, method: str, precision: Sequence[Decimal], context: EvalContext | None) -> DateTimeItem:
    """Evaluate a method in `METHOD_KINDS`. Raises: 22031, and 0A000 if a required zone is missing."""
    if precision and precision[0] >= 2**31:
        message = f"time precision of jsonpath item method .{method}() is out of range for type integer"
        raise QueryError(message, "22031")
    found, kind = moment(text, method), METHOD_KINDS[method]
    if found.kind not in _SOURCES[kind]:
        raise _unrecognized(text, method)
    micros, east, zoned = found.micros, found.east, kind.endswith("tz")
    if found.kind != kind and (zoned or found.kind.endswith("tz")):
        if context is None:
            raise _needs_zone(found.kind, kind)
        utc = _sort_key(found, context)[0]
        if found.kind == "timestamptz":
            micros = timestamptz_timestamp(context, utc)
        east = (micros - utc) // USECS_PER_SECOND
    if kind == "date":
        micros -= micros % USECS_PER_DAY
    elif kind in _TIME_OF_DAY_KINDS:
        micros %= USECS_PER_DAY
    if precision:
        micros = apply_precision(min(int(precision[0]), 6), micros)
    return _moment(micros, east if zoned else None, dated=kind not in _TIME_OF_DAY_KINDS, timed=kind != "date")


def _made(parts: dict[str, str | None]) -> DateTimeItem | None:
    """Build an item from the matched fields. Returns None if a field is out of range."""
    year, month, day, hour, minute, second, zone, zone_minute = (
        int(parts.get(name) or 0)
        for name in ("year", "month", "day", "hour", "minute", "second", "zone", "zone_minute")
    )
    dated, timed, zoned = "year" in parts, "hour" in parts, parts.get("zone") is not None
    if dated and not (
        0 < year <= (_YEAR_MAX if timed else _DATE_YEAR_MAX)
        and 1 <= month <= 12
        and 1 <= day <= month_days(year, month)
    ):
        return None
    if hour > 23 or minute > 59 or second > 59 or zone > 15 or zone_minute > 59:
        return None
    micros = ((hour * 60 + minute) * 60 + second) * USECS_PER_SECOND + int((parts.get("fraction") or "").ljust(6, "0"))
    east = (zone * 60 + zone_minute) * (-60 if parts.get("sign") == "-" else 60)
    days = days_of(year, month, day) if dated else 0
    return _moment(days * USECS_PER_DAY + micros, east if zoned else None, dated=dated, timed=timed)


def _moment(micros: int, east: int | None, *, dated: bool, timed: bool) -> DateTimeItem:
    days, of_day = divmod(micros, USECS_PER_DAY) if dated else (0, micros)
    year, month, day = date_of_julian(days + _JULIAN_OF_2000)
    texts = [f"{year if year > 0 else 1 - year:04}-{month:02}-{day:02}"] if dated else []
    if timed:
        seconds, fraction = divmod(of_day, USECS_PER_SECOND)
        clock = f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"
        zone = "" if east is None else f"{'-' if east < 0 else '+'}{abs(east) // 3600:02}:{abs(east) // 60 % 60:02}"
        zone += f":{abs(east) % 60:02}" if east is not None and east % 60 else ""
        texts.append(clock + f".{fraction:06}".rstrip("0").rstrip(".") + zone)
    item = DateTimeItem("T".join(texts) + " BC" * (year <= 0))
    item.kind = (("timestamp" if timed else "date") if dated else "time") + "tz" * (east is not None)
    item.micros, item.east = micros, east or 0
    return item


def has_zone(template: str) -> bool:
    """Whether a template has a time zone field."""
    return any(node.kind is NodeKind.FIELD and node.name in _ZONE_FIELDS for node in each(parse_template(template)))


def parse_by_template(text: str, template: str) -> DateTimeItem:
    """Parse a string with a template, whose fields determine the result's type. Raises: 22007, 22008."""
    for node in each(parse_template(_QUOTED.sub("", template))):
        if node.kind is not NodeKind.FIELD and node.text not in "-./,':; ":
            raise QueryError(f'invalid datetime format separator: "{node.text}"', "22007")
    found = Reading(text, template, standard=True)
    fields = {node.name for node in each(parse_template(template)) if node.kind is NodeKind.FIELD} - {"FX"}
    dated, timed = bool(fields - _TIME_FIELDS - _ZONE_FIELDS), bool(fields & _TIME_FIELDS)
    if fields & _ZONE_FIELDS and not timed:
        raise QueryError("datetime format is zoned but not timed", "22007")
    if not (dated or timed):
        raise QueryError("datetime format is not dated and not timed", "22007")
    if dated and not (
        is_valid_julian(found.year, found.month) and found.year <= (_YEAR_MAX if timed else _DATE_YEAR_MAX)
    ):
        raise QueryError("timestamp out of range" if timed else f'date out of range: "{text}"', "22008")
    micros = found.local() if dated else found.local() % USECS_PER_DAY
    return _moment(apply_precision(found.values.get("precision", 6), micros), found.offset, dated=dated, timed=timed)


def order_of(left: DateTimeItem, right: DateTimeItem, context: EvalContext | None) -> int | None:
    """Return -1, 0 or 1, or None for a time of day against a date. Raises: 0A000 if a zone is missing."""
    if (left.kind in _TIME_OF_DAY_KINDS) != (right.kind in _TIME_OF_DAY_KINDS):
        return None
    if left.kind.endswith("tz") != right.kind.endswith("tz"):
        plain, zoned = (right, left) if left.kind.endswith("tz") else (left, right)
        if context is None:
            raise _needs_zone(plain.kind, zoned.kind)
    first, second = _sort_key(left, context), _sort_key(right, context)
    return (first > second) - (first < second)


def _sort_key(item: DateTimeItem, context: EvalContext | None) -> tuple[int, int]:
    """Return the sort key: the UTC time and, as a tiebreaker for times of day, the seconds west of UTC."""
    east = item.east
    if context is not None and not item.kind.endswith("tz"):
        of_day = item.kind in _TIME_OF_DAY_KINDS
        east = -time_timetz(context, item.micros).zone if of_day else zone_of(context).offset_of_local(item.micros)
    return item.micros - east * USECS_PER_SECOND, -east if item.kind in _TIME_OF_DAY_KINDS else 0
