"""Converts among date, timestamp and timestamptz, so that keys of one type can be looked up by another.

The types are ranked date, timestamp, timestamptz. Here "earlier" and "later" refer to this ranking, not to time. A
comparison of two different types converts the value of the earlier type to the later type, in the session's time zone.

A *counterpart* of a value is a value of another type that compares equal to it. In a later type, each value has exactly
one counterpart, and the conversion preserves order. In an earlier type, a value has zero, one or two counterparts,
because clock changes make local times missing or ambiguous.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.datetime.arithmetic import zone_of
from shardforge.sql.functions.datetime.compare import comparable_date, comparable_local, date_in_zone
from shardforge.sql.functions.datetime.zone import timestamp_date
from shardforge.sql.types import oids
from shardforge.sql.types.datetime.calendar import (
    USECS_PER_DAY,
    USECS_PER_SECOND,
    is_timestamp_infinite,
)

Conversion = Callable[[EvalContext, int], int]

_ORDER: Final = (oids.DATE, oids.TIMESTAMP, oids.TIMESTAMPTZ)
_LATER: Final[dict[tuple[int, int], Conversion]] = {
    (oids.DATE, oids.TIMESTAMP): comparable_date,
    (oids.DATE, oids.TIMESTAMPTZ): date_in_zone,
    (oids.TIMESTAMP, oids.TIMESTAMPTZ): comparable_local,
}
_DAYS_AROUND: Final = range(-2, 3)
"""The days around a timestamp at which `_offsets` samples a zone. No zone changes its offset twice in this span."""


def are_mixed(one: int, other: int) -> bool:
    """Whether these are two different types among date, timestamp and timestamptz."""
    return one != other and one in _ORDER and other in _ORDER


def is_later(one: int, other: int) -> bool:
    """Whether a comparison of the two types converts values of `other` to type `one`."""
    return _ORDER.index(one) > _ORDER.index(other)


def as_later(source: int, target: int) -> Conversion:
    """Return the conversion to a later type. Its results may be out of range, but they sort correctly."""
    return _LATER[source, target]


def _offsets(ctx: EvalContext, timestamp: int) -> set[int]:
    """Return the UTC offsets, in microseconds east, that apply within two days of a timestamp."""
    zone = zone_of(ctx)
    return {zone.offset_at(timestamp + days * USECS_PER_DAY) * USECS_PER_SECOND for days in _DAYS_AROUND}


def counterparts(ctx: EvalContext, source: int, target: int, value: int) -> tuple[int, ...]:
    """Return every value of the earlier type `target` that equals `value`, which is of type `source`."""
    locals_: tuple[int, ...] = (value,)
    if source == oids.TIMESTAMPTZ and not is_timestamp_infinite(value):
        times = sorted(value + offset for offset in _offsets(ctx, value))
        locals_ = tuple(time for time in times if comparable_local(ctx, time) == value)
    if target == oids.TIMESTAMP:
        return locals_
    days = (timestamp_date(time) for time in locals_)
    return tuple(dict.fromkeys(day for day in days if as_later(target, source)(ctx, day) == value))


def limit(ctx: EvalContext, source: int, target: int, value: int, *, low: bool) -> int:
    """Convert a range bound `value` of type `source` to a bound in the earlier type `target`.

    With `low`, the result is a lower bound for all values that are >= `value`. Otherwise it is an upper bound for all
    values that are <= `value`.
    """
    if source == oids.TIMESTAMPTZ and not is_timestamp_infinite(value):
        value += min(_offsets(ctx, value)) if low else max(_offsets(ctx, value))
    return value if target == oids.TIMESTAMP else timestamp_date(value)
