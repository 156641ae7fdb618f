"""Interval arithmetic: +, -, *, /, justification, comparison and casts.

Products and quotients cascade their fractions from months to days to seconds exactly as PostgreSQL does, in
double precision. Source: PostgreSQL 15, section 9.9, and interval_mul, interval_div, interval_justify_*.
"""

from __future__ import annotations

import math

from shardforge.errors import QueryError
from shardforge.sql.functions.comparison import COMPARISONS
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.datetime.calendar import (
    DAYS_PER_MONTH,
    SECONDS_PER_DAY,
    USECS_PER_DAY,
    USECS_PER_HOUR,
    USECS_PER_MINUTE,
    USECS_PER_SECOND,
)
from shardforge.sql.types.datetime.interval_text import (
    INT32,
    INT64,
    apply_interval_typmod,
    checked,
    infinite_interval,
    interval_total,
    truncated,
)
from shardforge.sql.types.values import INFINITE_MONTHS, Interval

for _name, _compare in COMPARISONS.items():
    implements(f"interval_{_name}")(lambda a, b, compare=_compare: compare(interval_total(a), interval_total(b)))


@implements("interval_cmp")
def interval_cmp(a: Interval, b: Interval) -> int:
    """-1, 0 or 1 by total length."""
    left, right = interval_total(a), interval_total(b)
    return (left > right) - (left < right)


@implements("interval_larger")
def interval_larger(a: Interval, b: Interval) -> Interval:
    """The longer; the second when equal."""
    return a if interval_total(a) > interval_total(b) else b


@implements("interval_smaller")
def interval_smaller(a: Interval, b: Interval) -> Interval:
    """The shorter; the second when equal."""
    return a if interval_total(a) < interval_total(b) else b


@implements("interval_finite")
def interval_finite(value: Interval) -> bool:
    """Whether an interval is finite."""
    return not value.infinity


@implements("interval_um")
def interval_um(value: Interval) -> Interval:
    """Unary minus."""
    if value.months in INFINITE_MONTHS and value.infinity:
        return infinite_interval(-value.infinity)
    return checked(-value.months, -value.days, -value.micros)


@implements("interval_pl")
def interval_pl(a: Interval, b: Interval) -> Interval:
    """Add two intervals field by field."""
    if (a.months in INFINITE_MONTHS or b.months in INFINITE_MONTHS) and (a.infinity or b.infinity):
        return infinite_interval(a.infinity + b.infinity)
    return checked(a.months + b.months, a.days + b.days, a.micros + b.micros)


@implements("interval_mi")
def interval_mi(a: Interval, b: Interval) -> Interval:
    """Subtract two intervals field by field."""
    if (a.months in INFINITE_MONTHS or b.months in INFINITE_MONTHS) and (a.infinity or b.infinity):
        return infinite_interval(a.infinity - b.infinity)
    return checked(a.months - b.months, a.days - b.days, a.micros - b.micros)


def _round_micro(value: float) -> float:
    return round(value * 1e6) / 1e6


def _to_int32(value: float) -> int:
    if math.isnan(value) or math.isinf(value):
        raise QueryError("interval out of range", "22008")
    found = int(value)
    if found not in INT32:
        raise QueryError("interval out of range", "22008")
    return found


def _cascade(months: float, days: float, micros: float) -> Interval:
    """Build an interval from fractional fields, carrying month fractions to days and day fractions to seconds."""
    whole_months, whole_days = _to_int32(months), _to_int32(days)
    month_rest = _round_micro((months - whole_months) * DAYS_PER_MONTH)
    seconds = _round_micro((days - whole_days + month_rest - int(month_rest)) * SECONDS_PER_DAY)
    if abs(seconds) >= SECONDS_PER_DAY:
        extra = int(seconds / SECONDS_PER_DAY)
        whole_days += extra
        seconds -= extra * SECONDS_PER_DAY
    whole_days += int(month_rest)
    total = micros + seconds * USECS_PER_SECOND
    if math.isnan(total) or math.isinf(total) or round(total) not in INT64:
        raise QueryError("interval out of range", "22008")
    return checked(whole_months, whole_days, round(total))


@implements("interval_mul")
def interval_mul(value: Interval, factor: float) -> Interval:
    """Multiply an interval by a number."""
    if value.infinity or math.isinf(factor):
        return infinite_interval(interval_total(value) * factor)
    return _cascade(value.months * factor, value.days * factor, value.micros * factor)


@implements("mul_d_interval")
def mul_d_interval(factor: float, value: Interval) -> Interval:
    """A number times an interval."""
    return interval_mul(value, factor)


@implements("interval_div")
def interval_div(value: Interval, divisor: float) -> Interval:
    """Divide an interval by a number."""
    if divisor == 0:
        raise QueryError("division by zero", "22012")
    if value.infinity:
        return infinite_interval(value.infinity * math.inf / divisor)
    return _cascade(value.months / divisor, value.days / divisor, value.micros / divisor)


def _settle(upper: int, lower: int, size: int) -> tuple[int, int]:
    """Borrow one unit from the upper field, if needed, so that both fields have the same sign."""
    if upper > 0 and lower < 0:
        return upper - 1, lower + size
    if upper < 0 and lower > 0:
        return upper + 1, lower - size
    return upper, lower


@implements("interval_justify_hours")
def justify_hours(value: Interval) -> Interval:
    """24-hour periods become days."""
    if value.infinity:
        return value
    extra = truncated(value.micros, USECS_PER_DAY)
    days, micros = _settle(value.days + extra, value.micros - extra * USECS_PER_DAY, USECS_PER_DAY)
    return checked(value.months, days, micros)


@implements("interval_justify_days")
def justify_days(value: Interval) -> Interval:
    """30-day periods become months."""
    if value.infinity:
        return value
    extra = truncated(value.days, DAYS_PER_MONTH)
    months, days = _settle(value.months + extra, value.days - extra * DAYS_PER_MONTH, DAYS_PER_MONTH)
    return checked(months, days, value.micros)


@implements("interval_justify_interval")
def justify_interval(value: Interval) -> Interval:
    """Justify both hours and days, and give all fields one sign."""
    if value.infinity:
        return value
    extra = truncated(value.micros, USECS_PER_DAY)
    micros = value.micros - extra * USECS_PER_DAY
    days = value.days + extra
    extra = truncated(days, DAYS_PER_MONTH)
    days -= extra * DAYS_PER_MONTH
    months = value.months + extra
    if months > 0 and (days < 0 or (days == 0 and micros < 0)):
        days, months = days + DAYS_PER_MONTH, months - 1
    elif months < 0 and (days > 0 or (days == 0 and micros > 0)):
        days, months = days - DAYS_PER_MONTH, months + 1
    days, micros = _settle(days, micros, USECS_PER_DAY)
    return checked(months, days, micros)


@implements("interval_scale")
def interval_scale(value: Interval, typmod: int) -> Interval:
    """Round and truncate an interval to a typmod."""
    return apply_interval_typmod(typmod, value)


SECONDS_MAX = 1e13
"""The upper limit on seconds. Larger values would overflow an interval's microseconds."""


@implements("make_interval")
def make_interval(years: int, months: int, weeks: int, days: int, hours: int, minutes: int, seconds: float) -> Interval:
    """Build an interval from its parts."""
    if not abs(seconds) < SECONDS_MAX:  # also true for NaN
        raise QueryError("interval out of range", "22008")
    micros = hours * USECS_PER_HOUR + minutes * USECS_PER_MINUTE
    return checked(years * 12 + months, weeks * 7 + days, micros + round(seconds * USECS_PER_SECOND))
