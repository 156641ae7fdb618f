"""Converts among date, timestamp and timestamptz, so that keys of one type can be looked up by another.

`date`, `timestamp` and `timestamptz` are compared by turning the value of the earlier type into the later one's, in the
session's time zone. That direction has one counterpart and keeps the order. The other has none, one or two: no local
time when clocks are set forward, two when they are set back.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.datetime.arithmetic import zone_of
from shardforge.sql.functions.datetime.compare import date_in_zone, moment_of_date, moment_of_local
from shardforge.sql.types import oids
from shardforge.sql.types.datetime.calendar import (
    DATE_INFINITY,
    DATE_MINUS_INFINITY,
    TIMESTAMP_INFINITY,
    USECS_PER_DAY,
    USECS_PER_SECOND,
    is_timestamp_infinite,
)

Conversion = Callable[[EvalContext, int], int]

_ORDER: Final = (oids.DATE, oids.TIMESTAMP, oids.TIMESTAMPTZ)
_LATER: Final[dict[tuple[int, int], Conversion]] = {
    (oids.DATE, oids.TIMESTAMP): moment_of_date,
    (oids.DATE, oids.TIMESTAMPTZ): date_in_zone,
    (oids.TIMESTAMP, oids.TIMESTAMPTZ): moment_of_local,
}
_DAYS_AROUND: Final = range(-2, 3)
"""No zone changes its offset twice in so few days."""


def are_mixed(one: int, other: int) -> bool:
    """Whether these are two different types of date, timestamp and timestamptz."""
    return one != other and one in _ORDER and other in _ORDER


def is_later(one: int, other: int) -> bool:
    """Whether values of type `other` are compared with `one` as values of `one`."""
    return _ORDER.index(one) > _ORDER.index(other)


def as_later(source: int, target: int) -> Conversion:
    """The counterpart of a value in a later type. It may be outside that type's range, but it sorts correctly."""
    return _LATER[source, target]


def _offsets(ctx: EvalContext, moment: int) -> set[int]:
    """Microseconds east of UTC that are in use around a moment."""
    zone = zone_of(ctx)
    return {zone.offset_at(moment + days * USECS_PER_DAY) * USECS_PER_SECOND for days in _DAYS_AROUND}


def counterparts(ctx: EvalContext, source: int, target: int, value: int) -> tuple[int, ...]:
    """Every value of an earlier type that equals `value`."""
    locals_: tuple[int, ...] = (value,)
    if source == oids.TIMESTAMPTZ and not is_timestamp_infinite(value):
        times = sorted(value + offset for offset in _offsets(ctx, value))
        locals_ = tuple(time for time in times if moment_of_local(ctx, time) == value)
    if target == oids.TIMESTAMP:
        return locals_
    days = (_day(time) for time in locals_)
    return tuple(dict.fromkeys(day for day in days if as_later(target, source)(ctx, day) == value))


def limit(ctx: EvalContext, source: int, target: int, value: int, *, low: bool) -> int:
    """A lower bound (`low`) on the values of an earlier type that are at least `value`, or the like upper bound."""
    if source == oids.TIMESTAMPTZ and not is_timestamp_infinite(value):
        value += min(_offsets(ctx, value)) if low else max(_offsets(ctx, value))
    return value if target == oids.TIMESTAMP else _day(value)


def _day(time: int) -> int:
    if is_timestamp_infinite(time):
        return DATE_INFINITY if time == TIMESTAMP_INFINITY else DATE_MINUS_INFINITY
    return time // USECS_PER_DAY
