"""Computes window frame bounds for RANGE BETWEEN ... PRECEDING AND ... FOLLOWING, for each sort key type.

A bound is the current row's value plus or minus the offset, converted to a sort key. A row is in the frame if its key
lies within the bounds. Source: PostgreSQL 15, the in_range support functions (such as in_range_date_interval).
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from typing import Any, NamedTuple

from shardforge.errors import QueryError
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.datetime.arithmetic import (
    timestamp_mi_interval,
    timestamp_pl_interval,
    timestamptz_mi_interval,
    timestamptz_pl_interval,
)
from shardforge.sql.functions.datetime.compare import comparable_date
from shardforge.sql.functions.datetime.intervals import interval_mi, interval_pl
from shardforge.sql.functions.numbers.numeric import numeric_add, numeric_sub
from shardforge.sql.types import oids
from shardforge.sql.types.datetime.calendar import TIMESTAMP_INFINITY, TIMESTAMP_MINUS_INFINITY
from shardforge.sql.types.datetime.interval_text import interval_total
from shardforge.sql.types.datetime.text import timetz_sort_key
from shardforge.sql.types.floats import float_sort_key
from shardforge.sql.types.numeric import numeric_sort_key
from shardforge.sql.types.values import INTERVAL_INFINITY, INTERVAL_MINUS_INFINITY, Interval, TimeTz

Move = Callable[[EvalContext, Any, Any], Any]


class RangeKey(NamedTuple):
    """One type's functions to get a sort key, to add or subtract an offset, and to get an offset's magnitude."""

    key: Callable[[Any], Any]
    up: Move
    down: Move
    size: Callable[[Any], Any]


def _plain(function: Callable[[Any, Any], Any]) -> Move:
    return lambda _context, value, offset: function(value, offset)


def _identity(value: Any) -> Any:
    return value


def _micros(offset: Interval) -> int:
    return offset.micros


def _timetz(time: TimeTz, micros: int) -> TimeTz:
    return TimeTz(time.micros + micros, time.zone)


_INTEGERS = RangeKey(_identity, _plain(operator.add), _plain(operator.sub), _identity)
_FLOATS = RangeKey(float_sort_key, _plain(operator.add), _plain(operator.sub), _identity)
# A time-of-day bound may lie outside the day: it does not wrap around, and the offset's days and months are ignored.
_KEYS: dict[int, RangeKey] = {
    oids.INT2: _INTEGERS,
    oids.INT4: _INTEGERS,
    oids.INT8: _INTEGERS,
    oids.FLOAT4: _FLOATS,
    oids.FLOAT8: _FLOATS,
    oids.NUMERIC: RangeKey(numeric_sort_key, _plain(numeric_add), _plain(numeric_sub), _identity),
    oids.DATE: RangeKey(_identity, _plain(timestamp_pl_interval), _plain(timestamp_mi_interval), interval_total),
    oids.TIMESTAMP: RangeKey(_identity, _plain(timestamp_pl_interval), _plain(timestamp_mi_interval), interval_total),
    oids.TIMESTAMPTZ: RangeKey(_identity, timestamptz_pl_interval, timestamptz_mi_interval, interval_total),
    oids.INTERVAL: RangeKey(interval_total, _plain(interval_pl), _plain(interval_mi), interval_total),
    oids.TIME: RangeKey(
        _identity, lambda _context, time, by: time + by.micros, lambda _context, time, by: time - by.micros, _micros
    ),
    oids.TIMETZ: RangeKey(
        timetz_sort_key,
        lambda _context, time, by: _timetz(time, by.micros),
        lambda _context, time, by: _timetz(time, -by.micros),
        _micros,
    ),
}
_INFINITIES: dict[int, tuple[Any, Any]] = {
    **dict.fromkeys((oids.DATE, oids.TIMESTAMP, oids.TIMESTAMPTZ), (TIMESTAMP_MINUS_INFINITY, TIMESTAMP_INFINITY)),
    oids.INTERVAL: (INTERVAL_MINUS_INFINITY, INTERVAL_INFINITY),
}
"""The infinities of types for which infinity minus infinity is an error. Numeric types return NaN instead."""


class RangeBounds:
    """Computes keys and bounds for frames that are ordered by one type."""

    def __init__(self, type_oid: int) -> None:
        self._kind = _KEYS[type_oid]
        self._infinities = _INFINITIES.get(type_oid)
        self._is_date = type_oid == oids.DATE

    def value(self, value: Any) -> Any:
        """Convert a row's value to the type to which offsets are added.

        Only a date changes: it becomes its midnight.
        """
        return comparable_date(None, value) if self._is_date and value is not None else value

    def key(self, value: Any) -> Any:
        """The key of a row's value."""
        return self._kind.key(value)

    def check(self, offset: Any) -> None:
        """Raise 22013 if the offset is negative or NaN."""
        size = self._kind.size(offset)
        if size != size or size < 0:
            raise QueryError("invalid preceding or following size in window function", "22013")

    def bound(self, context: EvalContext, value: Any, offset: Any, *, up: bool, low: bool) -> Any:
        """Return the key at `offset` above or below a value. `low` means that it is the frame's lower bound."""
        if self._infinities is not None and offset == INTERVAL_INFINITY:
            least, greatest = self._infinities
            if value == (least if up else greatest):
                return self._kind.key(least if low else greatest)
        moved = (self._kind.up if up else self._kind.down)(context, value, offset)
        if moved != moved and value == value and offset == offset:  # infinity minus infinity: every value is in range
            return self._kind.key(type(value)("-inf" if low else "inf"))
        return self._kind.key(moved)
