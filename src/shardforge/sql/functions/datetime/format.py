"""to_char for timestamps and intervals.

Month and day names are English (lc_time C). Source: PostgreSQL 15, section 9.8, and DCH_to_char of
src/backend/utils/adt/formatting.c.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import lru_cache

from shardforge.errors import QueryError
from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.yielding import each
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.datetime.arithmetic import zone_of
from shardforge.sql.functions.datetime.template import DAYS, MONTHS, ROMAN, NodeKind, TemplateNode, parse_template
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.datetime.calendar import (
    MONTHS_PER_YEAR,
    USECS_PER_SECOND,
    is_timestamp_infinite,
    iso_week,
    iso_week_monday,
    julian_of,
    split,
)
from shardforge.sql.types.datetime.interval_styles import interval_fields
from shardforge.sql.types.datetime.interval_text import truncated
from shardforge.sql.types.values import Interval


@dataclass(slots=True)
class _Moment:
    """The fields of the timestamp or interval that is being formatted."""

    year: int
    month: int
    day: int
    hour: int
    minute: int
    second: int
    micros: int
    interval: bool = False
    offset: int = 0
    zone: str = ""

    @property
    def shown_year(self) -> int:
        """The year to display. BC years count from 1, and an interval's years are unchanged."""
        return self.year if self.interval or self.year > 0 else 1 - self.year

    @property
    def year_day(self) -> int:
        """The day of the year, or the total number of days of an interval."""
        if self.interval:
            return (self.year * MONTHS_PER_YEAR + self.month) * 30 + self.day
        return julian_of(self.year, self.month, self.day) - julian_of(self.year, 1, 1) + 1

    @property
    def iso_year(self) -> int:
        """The ISO week-numbering year to display."""
        if self.interval:
            return self.year
        year = iso_week(self.year, self.month, self.day)[0]
        return year if year > 0 else 1 - year

    @property
    def week_day(self) -> int:
        """0 Sunday to 6 Saturday; 0 for an interval."""
        return 0 if self.interval else (julian_of(self.year, self.month, self.day) + 1) % 7


def _remainder(value: int, divisor: int) -> int:
    return value - truncated(value, divisor) * divisor


def _padded(value: int, width: int, node: TemplateNode) -> str:
    """Pad a number with leading zeros. A minus sign does not count towards the width."""
    if node.fill:
        return str(value)
    return str(value).zfill(width if value >= 0 else width + 1)


def _ordinal(number: str, node: TemplateNode) -> str:
    if not number:
        return number
    teen = len(number) > 1 and number[-2] == "1"
    suffix = "th" if teen else {"1": "st", "2": "nd", "3": "rd"}.get(number[-1], "th")
    return number + (suffix.upper() if node.ordinal == "TH" else suffix)


def _meridiem(fields: _Moment, node: TemplateNode) -> str:
    is_pm = _remainder(fields.hour, 24) >= 12
    text = ("P.M." if is_pm else "A.M.") if "." in node.text else ("PM" if is_pm else "AM")
    return text if node.text[0].isupper() else text.lower()


def _era(fields: _Moment, node: TemplateNode) -> str:
    _reject_interval(fields)
    is_bc = fields.year <= 0
    text = ("B.C." if is_bc else "A.D.") if "." in node.text else ("BC" if is_bc else "AD")
    return text if node.text[0].isupper() else text.lower()


def _reject_interval(fields: _Moment) -> None:
    if fields.interval:
        raise QueryError(
            "invalid format specification for an interval value",
            "22007",
            hint="Intervals are not tied to specific calendar dates.",
        )


def _cased(name: str, node: TemplateNode) -> str:
    if node.text.isupper():
        return name.upper()
    return name.lower() if node.text.islower() else name


def _month_name(fields: _Moment, node: TemplateNode) -> str:
    _reject_interval(fields)
    name = _cased(MONTHS[fields.month - 1], node)
    if node.name == "MON":
        return name[:3]
    return name if node.fill or node.translated else f"{name:<9}"


def _day_name(fields: _Moment, node: TemplateNode) -> str:
    _reject_interval(fields)
    name = _cased(DAYS[fields.week_day], node)
    if node.name == "DY":
        return name[:3]
    return name if node.fill or node.translated else f"{name:<9}"


def _roman(fields: _Moment, node: TemplateNode) -> str:
    if not fields.month and not fields.year:
        return ""
    if fields.month == 0:
        index = 12 if fields.year >= 0 else 1
    else:
        index = fields.month if fields.month > 0 else fields.month + 13
    text = _cased(ROMAN[index - 1], node)
    return text if node.fill else f"{text:<4}"


def _century(fields: _Moment, node: TemplateNode) -> str:
    if fields.interval:
        value = truncated(fields.year, 100)
    elif fields.year > 0:
        value = (fields.year - 1) // 100 + 1
    else:
        value = truncated(fields.year, 100) - 1
    return _padded(value, 2, node) if -99 <= value <= 99 else str(value)


def _year_with_comma(fields: _Moment, _node: TemplateNode) -> str:
    thousands = truncated(fields.shown_year, 1000)
    return f"{thousands},{fields.shown_year - thousands * 1000:03d}"


def _zone_name(fields: _Moment, node: TemplateNode) -> str:
    _reject_interval(fields)
    return fields.zone if node.text.isupper() else fields.zone.lower()


def _zone_hours(fields: _Moment, _node: TemplateNode) -> str:
    _reject_interval(fields)
    return f"{'+' if fields.offset >= 0 else '-'}{abs(fields.offset) // 3600:02d}"


def _zone_minutes(fields: _Moment, _node: TemplateNode) -> str:
    _reject_interval(fields)
    return f"{abs(fields.offset) % 3600 // 60:02d}"


def _zone_offset(fields: _Moment, node: TemplateNode) -> str:
    _reject_interval(fields)
    hours, minutes = abs(fields.offset) // 3600, abs(fields.offset) % 3600 // 60
    text = f"{'+' if fields.offset >= 0 else '-'}{_padded(hours, 2, node)}"
    return f"{text}:{minutes:02d}" if minutes else text


def _seconds_of_day(fields: _Moment, _node: TemplateNode) -> str:
    return str((fields.hour * 60 + fields.minute) * 60 + fields.second)


def _iso_day_of_year(fields: _Moment, node: TemplateNode) -> str:
    julian = julian_of(fields.year, fields.month, fields.day)
    year = iso_week(fields.year, fields.month, fields.day)[0]
    return _padded(julian - iso_week_monday(year) + 1, 3, node)


def _quarter(fields: _Moment, _node: TemplateNode) -> str:
    return str(truncated(fields.month - 1, 3) + 1) if fields.month else ""


def _iso_week_day(fields: _Moment, _node: TemplateNode) -> str:
    _reject_interval(fields)
    return str(fields.week_day or 7)


def _week_day(fields: _Moment, _node: TemplateNode) -> str:
    _reject_interval(fields)
    return str(fields.week_day + 1)


def _number(width: int, value: Callable[[_Moment], int]) -> Callable[[_Moment, TemplateNode], str]:
    return lambda fields, node: _padded(value(fields), width, node)


def _digits(count: int) -> Callable[[_Moment, TemplateNode], str]:
    divisor = 10 ** (6 - count)
    return lambda fields, _node: f"{truncated(fields.micros, divisor):0{count}d}"


def _hour12(fields: _Moment) -> int:
    return _remainder(fields.hour, 12) or 12


def _fixed(width: int, value: Callable[[_Moment], int]) -> Callable[[_Moment, TemplateNode], str]:
    """Like `_number`, but a minus sign counts towards the width."""
    return lambda fields, node: str(value(fields)) if node.fill else str(value(fields)).zfill(width)


_Writer = Callable[[_Moment, TemplateNode], str]
_NAMES: dict[str, _Writer] = {
    **dict.fromkeys(("A.M.", "P.M.", "AM", "PM"), _meridiem),
    **dict.fromkeys(("A.D.", "B.C.", "AD", "BC"), _era),
    "MONTH": _month_name,
    "MON": _month_name,
    "DAY": _day_name,
    "DY": _day_name,
    "RM": _roman,
    "TZ": _zone_name,
    "TZH": _zone_hours,
    "TZM": _zone_minutes,
    "OF": _zone_offset,
    "FX": lambda _moment, _node: "",
}
_NUMBERS: dict[str, _Writer] = {
    **{f"FF{n}": _digits(n) for n in range(1, 7)},
    "MS": _digits(3),
    "US": _digits(6),
    "HH": _number(2, _hour12),
    "HH12": _number(2, _hour12),
    "HH24": _number(2, lambda m: m.hour),
    "MI": _number(2, lambda m: m.minute),
    "SS": _number(2, lambda m: m.second),
    "SSSS": _seconds_of_day,
    "SSSSS": _seconds_of_day,
    "MM": _number(2, lambda m: m.month),
    "DDD": _fixed(3, lambda m: m.year_day),
    "IDDD": _iso_day_of_year,
    "DD": _fixed(2, lambda m: m.day),
    "D": _week_day,
    "ID": _iso_week_day,
    "WW": _fixed(2, lambda m: truncated(m.year_day - 1, 7) + 1),
    "IW": _number(2, lambda m: iso_week(m.year, m.month, m.day)[1]),
    "W": lambda m, _node: str(truncated(m.day - 1, 7) + 1),
    "Q": _quarter,
    "CC": _century,
    "Y,YYY": _year_with_comma,
    "YYYY": _number(4, lambda m: m.shown_year),
    "YYY": _number(3, lambda m: _remainder(m.shown_year, 1000)),
    "YY": _number(2, lambda m: _remainder(m.shown_year, 100)),
    "Y": _number(1, lambda m: _remainder(m.shown_year, 10)),
    "IYYY": _number(4, lambda m: m.iso_year),
    "IYY": _number(3, lambda m: _remainder(m.iso_year, 1000)),
    "IY": _number(2, lambda m: _remainder(m.iso_year, 100)),
    "I": _number(1, lambda m: _remainder(m.iso_year, 10)),
    "J": lambda m, _node: str(julian_of(m.year, m.month, m.day)),
}
_CALENDAR_NUMBERS = frozenset(("IDDD", "IW", "J", "IYYY", "IYY", "IY", "I"))


def _unsupported_for_interval(_moment: _Moment, node: TemplateNode) -> str:
    raise QueryError(f'the field "{node.text}" of an interval is not supported by to_char', "0A000")


def _with_ordinal(fields: _Moment, node: TemplateNode) -> str:
    return _ordinal(_NUMBERS[node.name](fields, node), node)


def _writer(node: TemplateNode, interval: bool) -> _Writer | None:
    """Return the function that formats a template field, or None if the node is a literal character."""
    if node.kind is not NodeKind.FIELD:
        return None
    if interval and node.name in _CALENDAR_NUMBERS:
        return _unsupported_for_interval
    return _NAMES.get(node.name) or (_with_ordinal if node.ordinal else _NUMBERS[node.name])


@lru_cache(maxsize=512)
def _prepared(template: str, interval: bool) -> Sequence[tuple[_Writer | None, TemplateNode]]:
    return frozen((_writer(node, interval), node) for node in each(parse_template(template)))


def _write(fields: _Moment, template: str) -> str:
    out = ""
    for write, node in each(_prepared(template, fields.interval)):
        out += node.text if write is None else write(fields, node)
    return out


@implements("timestamp_to_char")
def timestamp_to_char(value: int, template: str) -> str | None:
    """to_char of a timestamp. Returns NULL for infinity."""
    if is_timestamp_infinite(value) or not template:
        return None
    return _write(_Moment(*split(value)), template)


@implements("timestamptz_to_char", context=True)
def timestamptz_to_char(ctx: EvalContext, value: int, template: str) -> str | None:
    """to_char of a timestamptz, in the session's zone."""
    if is_timestamp_infinite(value) or not template:
        return None
    zone = zone_of(ctx)
    offset = zone.offset_at(value)
    fields = _Moment(*split(value + offset * USECS_PER_SECOND))
    fields.offset, fields.zone = offset, zone.abbreviation_at(value)
    return _write(fields, template)


@implements("interval_to_char")
def interval_to_char(value: Interval, template: str) -> str | None:
    """to_char of an interval, field by field."""
    if not template or value.infinity:
        return None
    years, months, _, hours, minutes, rest = interval_fields(value)
    seconds = truncated(rest, USECS_PER_SECOND)
    fields = _Moment(
        years,
        months,
        value.days,
        hours,
        minutes,
        seconds,
        rest - seconds * USECS_PER_SECOND,
        interval=True,
    )
    return _write(fields, template)
