"""date_trunc, date_bin, age and isfinite.

Source: PostgreSQL 15, sections 9.9.2 and 9.9.3, and timestamp_age.
"""

from __future__ import annotations

from shardforge.encoding.letters import ascii_lower
from shardforge.errors import QueryError, abridged
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.datetime.arithmetic import (
    checked_timestamp,
    local_of,
    timestamp_mi,
    utc_of,
    zone_of,
)
from shardforge.sql.functions.datetime.units import find_unit, not_recognized, not_supported
from shardforge.sql.functions.datetime.zone import find_named_zone
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.datetime.calendar import (
    MONTHS_PER_YEAR,
    USECS_PER_DAY,
    USECS_PER_HOUR,
    USECS_PER_MINUTE,
    USECS_PER_SECOND,
    date_fields,
    day_of_week,
    days_of,
    is_date_infinite,
    is_timestamp_infinite,
    month_days,
)
from shardforge.sql.types.datetime.interval_text import INT64, checked, truncated
from shardforge.sql.types.datetime.timezone import Zone
from shardforge.sql.types.values import Interval

_STEPS = {
    "microsecond": 1,
    "millisecond": 1000,
    "second": USECS_PER_SECOND,
    "minute": USECS_PER_MINUTE,
    "hour": USECS_PER_HOUR,
    "day": USECS_PER_DAY,
}
_YEAR_STEPS = {"year": 1, "decade": 10, "century": 100, "millennium": 1000}


def _first_year(unit: str, year: int) -> int:
    """Return the first year of the decade, century or millennium that contains `year`."""
    step = _YEAR_STEPS[unit]
    if step <= 10:
        return year // step * step
    if year > 0:
        return (year + step - 1) // step * step - step + 1
    return -((step - year) // step) * step + 1


def truncate_local(unit: str, name: str, local: int, type_name: str) -> int:
    """Truncate a local time to `unit`. `name` is the unit as the user wrote it, for error messages."""
    step = _STEPS.get(unit)
    if step is not None:
        return local // step * step
    days = local // USECS_PER_DAY
    if unit == "week":
        return (days - (day_of_week(days) - 1) % 7) * USECS_PER_DAY
    year, month, _ = date_fields(days)
    if unit == "month":
        return days_of(year, month, 1) * USECS_PER_DAY
    if unit == "quarter":
        return days_of(year, (month - 1) // 3 * 3 + 1, 1) * USECS_PER_DAY
    if unit in _YEAR_STEPS:
        return days_of(_first_year(unit, year), 1, 1) * USECS_PER_DAY
    raise not_supported(name, type_name) if unit else not_recognized(name, type_name)


@implements("timestamp_trunc")
def timestamp_trunc(name: str, value: int) -> int:
    """date_trunc of a timestamp."""
    if is_timestamp_infinite(value):
        return value
    name = ascii_lower(abridged(name))
    return checked_timestamp(truncate_local(find_unit(name), name, value, "timestamp without time zone"))


def _truncate_in_zone(zone: Zone, name: str, value: int) -> int:
    if is_timestamp_infinite(value):
        return value
    name = ascii_lower(abridged(name))
    unit = find_unit(name)
    local = truncate_local(unit, name, local_of(zone, value), "timestamp with time zone")
    if unit in _STEPS and unit != "day":
        return checked_timestamp(local - zone.offset_at(value) * USECS_PER_SECOND)
    return utc_of(zone, local)


@implements("timestamptz_trunc", context=True)
def timestamptz_trunc(ctx: EvalContext, name: str, value: int) -> int:
    """date_trunc of a timestamptz, in the session's zone."""
    return _truncate_in_zone(zone_of(ctx), name, value)


@implements("timestamptz_trunc_zone")
def timestamptz_trunc_zone(name: str, value: int, zone: str) -> int:
    """date_trunc of a timestamptz, in a zone."""
    if is_timestamp_infinite(value):
        return value
    return _truncate_in_zone(find_named_zone(zone), name, value)


@implements("interval_trunc")
def interval_trunc(name: str, value: Interval) -> Interval:
    """date_trunc of an interval."""
    name = ascii_lower(abridged(name))
    unit = find_unit(name)
    if unit in _STEPS:
        if value.infinity:
            return value
        step = _STEPS[unit]
        return Interval(
            value.months,
            value.days,
            0 if unit == "day" else truncated(value.micros, step) * step,
        )
    months = {"month": 1, "quarter": 3}.get(unit)
    if unit in _YEAR_STEPS:
        months = _YEAR_STEPS[unit] * MONTHS_PER_YEAR
    if months is not None:
        return value if value.infinity else checked(truncated(value.months, months) * months, 0, 0)
    if unit == "week":
        raise not_supported(name, "interval", "Months usually have fractional weeks.")
    raise not_supported(name, "interval") if unit else not_recognized(name, "interval")


@implements("timestamp_bin", "timestamptz_bin")
def date_bin(stride: Interval, source: int, origin: int) -> int:
    """Return the start of the bin that contains `source`. Bins have length `stride` and align with `origin`."""
    if is_timestamp_infinite(source):
        return source
    if is_timestamp_infinite(origin):
        raise QueryError("origin out of range", "22008")
    if stride.infinity:
        raise QueryError("timestamps cannot be binned into infinite intervals", "22008")
    if stride.months:
        raise QueryError("timestamps cannot be binned into intervals containing months or years", "0A000")
    size = stride.days * USECS_PER_DAY + stride.micros
    if size <= 0:
        raise QueryError("stride must be greater than zero", "22008")
    if size not in INT64 or source - origin not in INT64:
        raise QueryError("interval out of range", "22008")
    return checked_timestamp(origin + (source - origin) // size * size)


@implements("timestamp_age")
def timestamp_age(a: int, b: int) -> Interval:
    """The calendar difference a - b, in years, months, days and smaller units."""
    if is_timestamp_infinite(a) or is_timestamp_infinite(b):
        return timestamp_mi(a, b)
    return _difference(a, b, 1) if a >= b else _difference(b, a, -1)


def _difference(later: int, earlier: int, sign: int) -> Interval:
    """Subtract field by field. A borrowed month has the length of the earlier timestamp's month."""
    year, month, day = date_fields(later // USECS_PER_DAY)
    first_year, first_month, first_day = date_fields(earlier // USECS_PER_DAY)
    months, days = (year - first_year) * MONTHS_PER_YEAR + month - first_month, day - first_day
    time = later % USECS_PER_DAY - earlier % USECS_PER_DAY
    if time < 0:
        time, days = time + USECS_PER_DAY, days - 1
    if days < 0:
        days, months = days + month_days(first_year, first_month), months - 1
    return Interval(sign * months, sign * days, sign * time)


@implements("timestamptz_age", context=True)
def timestamptz_age(ctx: EvalContext, a: int, b: int) -> Interval:
    """The calendar difference a - b in the session's zone."""
    if is_timestamp_infinite(a) or is_timestamp_infinite(b):
        return timestamp_mi(a, b)
    zone = zone_of(ctx)
    return timestamp_age(local_of(zone, a), local_of(zone, b))


def _today(ctx: EvalContext) -> int:
    local = local_of(zone_of(ctx), ctx.transaction_us)
    return local // USECS_PER_DAY * USECS_PER_DAY


@implements("age(timestamp without time zone)", context=True)
def age(ctx: EvalContext, value: int) -> Interval:
    """The calendar difference between today's midnight and `value`."""
    return timestamp_age(_today(ctx), value)


@implements("age(timestamp with time zone)", context=True)
def age_with_zone(ctx: EvalContext, value: int) -> Interval:
    """The calendar difference between today's midnight and `value`, in the session's zone."""
    return timestamptz_age(ctx, utc_of(zone_of(ctx), _today(ctx)), value)


@implements("date_finite")
def date_finite(days: int) -> bool:
    """Whether a date is finite."""
    return not is_date_infinite(days)


@implements("timestamp_finite")
def timestamp_finite(value: int) -> bool:
    """Whether a timestamp is finite."""
    return not is_timestamp_infinite(value)
