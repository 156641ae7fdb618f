"""Comparisons of date, time, timetz, timestamp and timestamptz, within a type and across types.

A date is compared with a timestamp as midnight of that day, in the session's zone if the timestamp has a zone. A date
beyond the range of timestamps is later than every finite timestamp. Source: PostgreSQL 15, date_cmp_timestamp and
similar functions.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from shardforge.sql.functions.comparison import larger, ordered, smaller
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.datetime.arithmetic import zone_of
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.datetime.calendar import (
    DATE_INFINITY,
    DATE_MINUS_INFINITY,
    TIMESTAMP_END_DATE,
    TIMESTAMP_INFINITY,
    TIMESTAMP_MINUS_INFINITY,
    USECS_PER_DAY,
    USECS_PER_SECOND,
    is_timestamp_infinite,
)
from shardforge.sql.types.datetime.text import timetz_sort_key
from shardforge.sql.types.values import TimeTz

for _name, _operator in ordered():
    for _type in ("date", "time", "timestamp"):
        implements(f"{_type}_{_name}")(_operator)
    implements(f"timetz_{_name}")(lambda a, b, compare=_operator: compare(timetz_sort_key(a), timetz_sort_key(b)))


implements("date_larger", "time_larger", "timestamp_larger")(larger)
implements("date_smaller", "time_smaller", "timestamp_smaller")(smaller)


@implements("timetz_larger")
def timetz_larger(a: TimeTz, b: TimeTz) -> TimeTz:
    """The later of two values."""
    return a if timetz_sort_key(a) > timetz_sort_key(b) else b


@implements("timetz_smaller")
def timetz_smaller(a: TimeTz, b: TimeTz) -> TimeTz:
    """The earlier of two values."""
    return a if timetz_sort_key(a) < timetz_sort_key(b) else b


def comparable_date(_ctx: EvalContext | None, days: int) -> int:
    """Convert a date to a timestamp for comparison. The result may be out of range."""
    if days == DATE_INFINITY:
        return TIMESTAMP_INFINITY
    if days == DATE_MINUS_INFINITY:
        return TIMESTAMP_MINUS_INFINITY
    return TIMESTAMP_INFINITY - 1 if days >= TIMESTAMP_END_DATE else days * USECS_PER_DAY


def comparable_local(ctx: EvalContext, local: int) -> int:
    """Convert a local time to a UTC timestamp for comparison. The result may be out of range."""
    if is_timestamp_infinite(local) or local == TIMESTAMP_INFINITY - 1:
        return local
    return local - zone_of(ctx).offset_of_local(local) * USECS_PER_SECOND


def date_in_zone(ctx: EvalContext, days: int) -> int:
    """Return a date's midnight in the session's zone as a UTC timestamp. The result may be out of range."""
    return comparable_local(ctx, comparable_date(ctx, days))


def _identity(_ctx: EvalContext, value: int) -> int:
    return value


_CONVERSIONS: dict[tuple[str, str], tuple[Callable[..., int], Callable[..., int]]] = {
    ("date", "timestamp"): (comparable_date, _identity),
    ("timestamp", "date"): (_identity, comparable_date),
    ("date", "timestamptz"): (date_in_zone, _identity),
    ("timestamptz", "date"): (_identity, date_in_zone),
    ("timestamp", "timestamptz"): (comparable_local, _identity),
    ("timestamptz", "timestamp"): (_identity, comparable_local),
}


def _across(
    compare: Callable[[Any, Any], Any], left: Callable[..., int], right: Callable[..., int]
) -> Callable[[EvalContext, int, int], Any]:
    return lambda ctx, a, b: compare(left(ctx, a), right(ctx, b))


for (_left, _right), (_convert_left, _convert_right) in _CONVERSIONS.items():
    for _name, _operator in ordered():
        implements(f"{_left}_{_name}_{_right}", context=True)(_across(_operator, _convert_left, _convert_right))


@implements("overlaps_timetz")
def overlaps_timetz(
    start1: TimeTz | None, end1: TimeTz | None, start2: TimeTz | None, end2: TimeTz | None
) -> bool | None:
    """Whether two timetz periods overlap."""
    keys = (None if v is None else timetz_sort_key(v) for v in (start1, end1, start2, end2))
    return overlaps(*keys)


def _period(start: Any, end: Any) -> tuple[Any, Any]:
    if start is None:
        return end, None
    if end is not None and start > end:
        return end, start
    return start, end


@implements("overlaps_time", "overlaps_timestamp")
def overlaps(start1: Any, end1: Any, start2: Any, end2: Any) -> bool | None:
    """Whether two periods overlap. The result can be non-NULL even if an endpoint is NULL."""
    start1, end1 = _period(start1, end1)
    start2, end2 = _period(start2, end2)
    if start1 is None or start2 is None:
        return None
    if start1 == start2:
        return None if end1 is None or end2 is None else True
    if start1 > start2:
        start1, end1, start2, end2 = start2, end2, start1, end1
    if end1 is None:
        return None
    if start2 < end1:
        return True
    return None if end2 is None else False
