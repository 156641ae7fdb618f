"""Computes which key ranges (stretches) of a range or multirange index column can satisfy an operator. PURE.

Keys sort ranges by lower bound. That is of little help in finding the ranges that contain 100, because a wide range can
start arbitrarily early. A *grouped* column therefore divides ranges into classes by width, as `encoding.keys` does for
geometric values. In the class of widths up to 8, only the ranges that start between 92 and 100 need to be read. The
keys of a grouped column are:

    range         <class> <the range's key>
    multirange    <class> <the key of the range from its first to its last bound> <the multirange's key>

Under hash sharding, the class determines the bucket, so each class needs one seek. The last class holds the empty
ranges, the ranges too wide for any other class, and those whose subtype has no subtraction. An ungrouped column is read
as if it had only that class.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Callable, Iterator
from decimal import MAX_EMAX, MIN_EMIN, ROUND_CEILING, ROUND_FLOOR, Context, Decimal
from typing import Any, Final, NamedTuple

from shardforge.encoding.keys import key_encoder, prefix_end
from shardforge.encoding.storedtypes import kind_of, range_of, subtype_of
from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.regions.stretches import Relation, Stretch
from shardforge.sql.types.datetime.calendar import DATE_MINUS_INFINITY, TIMESTAMP_MINUS_INFINITY
from shardforge.sql.types.ranges import EMPTY, EMPTY_FLAG, LOWER_INC, LOWER_INF, UPPER_INF, spanning
from shardforge.sql.types.values import Range

_FIRST: Final = b"\x00"
_LAST: Final = b"\xff"
"""Every key of a range lies between these."""
_ROUNDED_UP: Final = 1 + 1e-9
_UP, _DOWN = (Context(40, way, MIN_EMIN, MAX_EMAX, traps=[]) for way in (ROUND_CEILING, ROUND_FLOOR))


class _Scale(NamedTuple):
    """The width arithmetic for one range subtype."""

    widths: tuple[Any, ...]
    """The maximum width of each class except the last."""
    width: Callable[[Any, Any], Any]
    """(lower, upper) -> their distance."""
    before: Callable[[Any, Any], Any]
    """(value, width) -> a lower limit for the start of any range of that width that reaches the value."""
    least: Any = None
    """Minus infinity, if the type has it."""


def _integer_scale(first: int, last: int, least: int | None = None) -> _Scale:
    widths = tuple([8**power for power in range(first, last + 1)])
    return _Scale(widths, lambda lower, upper: upper - lower, lambda value, width: max(value - width, -(2**63)), least)


def _float_width(lower: float, upper: float) -> float:
    return upper - lower if math.isfinite(lower) and math.isfinite(upper) else math.inf


def _numeric_width(lower: Decimal, upper: Decimal) -> Decimal:
    return _UP.subtract(upper, lower) if lower.is_finite() and upper.is_finite() else Decimal("Infinity")


_FRACTIONS: Final = tuple([8.0**power for power in range(-5, 15)])
_FLOATS: Final = _Scale(_FRACTIONS, _float_width, lambda value, width: value - width * _ROUNDED_UP, -math.inf)
_SCALES: Final = {
    "int2": _integer_scale(0, 5),
    "int4": _integer_scale(0, 10),
    "int8": _integer_scale(0, 20),
    "date": _integer_scale(0, 5, DATE_MINUS_INFINITY),
    "time": _integer_scale(5, 12),
    "timestamp": _integer_scale(5, 17, TIMESTAMP_MINUS_INFINITY),
    "float4": _FLOATS,
    "float8": _FLOATS,
    "numeric": _Scale(tuple(map(Decimal, _FRACTIONS)), _numeric_width, _DOWN.subtract, Decimal("-Infinity")),
}
"""The width classes of each subtype. FROZEN: they must never change, because class numbers are stored in keys.

The timestamp classes span 33 milliseconds to 71 years.
"""


class _Reach(NamedTuple):
    """Limits on the bounds of the ranges being searched for. None means no limit."""

    starts_from: Any = None
    starts_until: Any = None
    ends_from: Any = None


def _reach(relation: Relation, lower: Any, upper: Any) -> _Reach:
    """The limits for a non-empty operand. They are always inclusive, even if the operand's bounds are not."""
    if relation == "contains":
        return _Reach(None, upper if lower is None else lower, lower if upper is None else upper)
    return {
        "overlaps": _Reach(None, upper, lower),
        "adjacent": _Reach(None, upper, lower),
        "within": _Reach(lower, upper),
        "before": _Reach(starts_until=lower),
        "after": _Reach(starts_from=upper),
        "ends no later": _Reach(starts_until=upper),
        "ends no earlier": _Reach(ends_from=upper),
        "starts no later": _Reach(starts_until=lower),
        "starts no earlier": _Reach(starts_from=lower),
    }[relation]


class RangeKeys:
    """The keys of one range or multirange column."""

    def __init__(self, type_oid: int, *, grouped: bool) -> None:
        range_oid = range_of(type_oid) or type_oid
        self._encode = key_encoder([(range_oid, False, False)])
        self._encode_all = key_encoder([(type_oid, False, False)]) if range_of(type_oid) else None
        self._scale = _SCALES.get(kind_of(subtype_of(range_oid)))
        self._widths = self._scale.widths if grouped and self._scale is not None else ()
        self._classes = [bytes((number,)) for number in range(1, len(self._widths) + 2)] if grouped else [b""]
        self.is_in_order = not grouped
        """Whether the keys sort as the values do."""

    def key(self, value: Any) -> bytes:
        """The key that a grouped column stores for a value."""
        if self._encode_all is None:
            return self._class_of(value) + self._bytes(value)
        span = _spanning_range(value)
        return self._class_of(span) + self._bytes(span) + self._encode_all((value,))

    @staticmethod
    def group(key: bytes) -> bytes:
        """The part of a key that determines its bucket: the width class."""
        return key[:1]

    def count(self, relation: Relation) -> tuple[int, int]:
        """Estimate the number of stretches, for the planner: (those in one bucket, those that may span all buckets)."""
        return (0, 2) if self.is_in_order else (len(self._classes) + 1, 0)

    def is_narrow(self, relation: Relation) -> bool:
        """Whether the stretches are expected to be selective."""
        if relation in ("overlaps", "adjacent", "contains", "has element"):
            return bool(self._widths)
        return relation == "within"

    def between(self, low: Range | None, high: Range | None) -> Iterator[Stretch]:
        """For each class, the stretch of ranges from `low` to `high` inclusive. Each stretch is sorted by range."""
        start = _FIRST if low is None else self._bytes(low)
        end = _LAST if high is None else prefix_end(self._bytes(high))
        for head in self._classes:
            yield from _in_class(head, start, end)

    def stretches(self, relation: Relation, operand: Any) -> Iterator[Stretch]:
        """The stretches that cover all values that satisfy the operator `relation`, such as "overlaps", with `operand`.

        The operand is a range, a multirange or an element.
        """
        if relation == "has element":
            yield from self._stretches_for(_Reach(None, operand, operand))
            return
        span = operand if isinstance(operand, Range) else _spanning_range(operand)
        if relation == "within":
            yield from _in_class(self._classes[-1], _FIRST, prefix_end(self._bytes(EMPTY)))
        if not span.flags & EMPTY_FLAG:
            per_range = relation in ("overlaps", "within") and not isinstance(operand, Range)
            for part in each(operand) if per_range else (span,):
                yield from self._stretches_for(_reach(relation, part.lower, part.upper))
        elif relation == "contains":
            yield from self.between(None, None)

    def _stretches_for(self, reach: _Reach) -> Iterator[Stretch]:
        starts_from, starts_until, ends_from = reach
        start = prefix_end(self._bytes(EMPTY)) if starts_from is None else self._lowest_key(starts_from, starts_from)
        end = _LAST if starts_until is None else prefix_end(self._bytes(Range(UPPER_INF, starts_until, None)))
        scale = self._scale
        for head, width in zip(self._classes, self._widths, strict=False):
            earliest = None if ends_from is None or scale is None else scale.before(ends_from, width)
            yield from _in_class(head, start if earliest is None else self._lowest_key(earliest, earliest), end)
        if ends_from is not None:
            # Ranges with equal lower bounds sort by upper bound. Many ranges may start at minus infinity or be
            # unbounded below, so skip those of them that end too early.
            start = self._lowest_key(None, ends_from)
            if scale is not None and scale.least is not None:
                yield from _in_class(self._classes[-1], start, min(end, self._lowest_key(scale.least, scale.least)))
                start = self._lowest_key(scale.least, ends_from)
        yield from _in_class(self._classes[-1], start, end)

    def _lowest_key(self, lower: Any, upper: Any) -> bytes:
        """The lowest key that a range with these bounds can have."""
        return self._bytes(Range(LOWER_INF if lower is None else LOWER_INC, lower, upper))

    def _bytes(self, value: Range) -> bytes:
        return self._encode((value,))[1:]  # strip the not-NULL marker

    def _class_of(self, value: Range) -> bytes:
        if self._scale is None or value.lower is None or value.upper is None:
            return self._classes[-1]
        return self._classes[bisect_left(self._widths, self._scale.width(value.lower, value.upper))]


def _spanning_range(multirange: Any) -> Range:
    return spanning(multirange[0], multirange[-1]) if multirange else EMPTY


def _in_class(head: bytes, start: bytes, end: bytes) -> Iterator[Stretch]:
    if start < end:
        yield Stretch(head + start, head + end, head or None)
