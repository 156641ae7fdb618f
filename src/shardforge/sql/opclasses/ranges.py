"""The operator class of ranges and multiranges. PURE.

Keys sort ranges by lower bound. That is of little help in finding the ranges that contain 100, because a wide range can
start arbitrarily early. A *grouped* column therefore divides ranges into classes by width, as `shapes` does for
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
from shardforge.sql.opclasses.base import Operator, OperatorClass, Strategy
from shardforge.sql.opclasses.queries import Region, Stretch
from shardforge.sql.pgdata import EQUAL, GREATER, LESS_EQUAL
from shardforge.sql.types.datetime.calendar import DATE_MINUS_INFINITY, TIMESTAMP_MINUS_INFINITY
from shardforge.sql.types.ranges import EMPTY, EMPTY_FLAG, LOWER_INC, LOWER_INF, UPPER_INF, spanning
from shardforge.sql.types.values import Range

_FIRST: Final = b"\x00"
_LAST: Final = b"\xff"
"""Every key of a range lies between these."""
_ROUNDED_UP: Final = 1 + 1e-9
_UP, _DOWN = (Context(40, way, MIN_EMIN, MAX_EMAX, traps=[]) for way in (ROUND_CEILING, ROUND_FLOOR))
_SIDES: Final = {
    "overlaps": ("overlaps", "overlaps"),
    "adjacent": ("adjacent", "adjacent"),
    "contains": ("contains", "within"),
    "contained_by": ("within", "contains"),
    "before": ("before", "after"),
    "after": ("after", "before"),
    "overleft": ("ends no later", "ends no earlier"),
    "overright": ("starts no earlier", "starts no later"),
}
_RELATIONS: Final = {
    **dict.fromkeys(("range_contains_elem", "multirange_contains_elem"), ("has element", "")),
    **dict.fromkeys(("elem_contained_by_range", "elem_contained_by_multirange"), ("", "has element")),
    **{
        form.format(name): sides
        for name, sides in _SIDES.items()
        for form in ("range_{}", "range_{}_multirange", "multirange_{}_range", "multirange_{}_multirange")
    },
}
"""How each function relates its left argument to its right one, and its right argument to its left one.

An index on an argument whose relation is "" cannot serve the function.
"""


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


def _whole(first: int, last: int, least: int | None = None) -> _Scale:
    widths = tuple([8**power for power in range(first, last + 1)])
    return _Scale(widths, lambda lower, upper: upper - lower, lambda value, width: max(value - width, -(2**63)), least)


def _float_width(lower: float, upper: float) -> float:
    return upper - lower if math.isfinite(lower) and math.isfinite(upper) else math.inf


def _numeric_width(lower: Decimal, upper: Decimal) -> Decimal:
    return _UP.subtract(upper, lower) if lower.is_finite() and upper.is_finite() else Decimal("Infinity")


_FRACTIONS: Final = tuple([8.0**power for power in range(-5, 15)])
_FLOATS: Final = _Scale(_FRACTIONS, _float_width, lambda value, width: value - width * _ROUNDED_UP, -math.inf)
_SCALES: Final = {
    "int2": _whole(0, 5),
    "int4": _whole(0, 10),
    "int8": _whole(0, 20),
    "date": _whole(0, 5, DATE_MINUS_INFINITY),
    "time": _whole(5, 12),
    "timestamp": _whole(5, 17, TIMESTAMP_MINUS_INFINITY),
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


def _reach(relation: str, lower: Any, upper: Any) -> _Reach:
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


class Ranges(OperatorClass):
    """One range or multirange column."""

    is_lossless = True
    exclusion_operators = ("=", "&&", "-|-")

    def __init__(self, type_oid: int, *, grouped: bool) -> None:
        range_oid = range_of(type_oid) or type_oid
        self._encode = key_encoder([(range_oid, False, False)])
        self._encode_all = key_encoder([(type_oid, False, False)]) if range_of(type_oid) else None
        self._scale = _SCALES.get(kind_of(subtype_of(range_oid)))
        self._widths = self._scale.widths if grouped and self._scale is not None else ()
        self._classes = [bytes((number,)) for number in range(1, len(self._widths) + 2)] if grouped else [b""]
        self.own_keys, self.is_ordered = grouped, not grouped

    def key(self, value: Any) -> bytes:
        if self._encode_all is None:
            return self._class_of(value) + self._bytes(value)
        whole = _whole_of(value)
        return self._class_of(whole) + self._bytes(whole) + self._encode_all((value,))

    def group(self, key: bytes) -> bytes:
        """Return the width class."""
        return key[:1]

    def strategy(self, operator: Operator) -> Strategy | None:
        if operator.comparison not in (0, EQUAL) and not self.is_ordered:
            return Strategy(
                lambda _context, operand: Region(tuple(self._compared(operator.comparison, operand))),
                is_wide=True,
                seeks=(len(self._classes), 0),
            )
        relation = _RELATIONS.get(operator.function, ("", ""))[operator.side]
        if not relation:
            return None
        needs_widths = relation in ("overlaps", "adjacent", "contains", "has element")
        return Strategy(
            lambda _context, operand: Region(tuple(self._stretches(relation, operand))),
            is_wide=not self._widths if needs_widths else relation != "within",
            seeks=(0, 2) if self.is_ordered else (len(self._classes) + 1, 0),
        )

    def between(self, low: Range | None, high: Range | None) -> Iterator[Stretch]:
        """For each class, the stretch of ranges from `low` to `high` inclusive. Each stretch is sorted by range."""
        start = _FIRST if low is None else self._bytes(low)
        end = _LAST if high is None else prefix_end(self._bytes(high))
        for head in self._classes:
            yield from _in_class(head, start, end)

    def _compared(self, comparison: int, operand: Any) -> Iterator[Stretch]:
        """For each class, the stretch of the values that may be on one side of the operand in btree order."""
        if isinstance(operand, Range) or not operand:
            key = self._bytes(operand or EMPTY)
            edge = prefix_end(key) if comparison in (LESS_EQUAL, GREATER) else key
        elif comparison < EQUAL:  # the keys of multiranges agree with their order only in the first lower bound
            edge = prefix_end(self._bytes(Range(UPPER_INF, operand[0].lower, None)))
        else:
            edge = self._least_from(operand[0].lower)
        for head in self._classes:
            yield from _in_class(head, _FIRST, edge) if comparison < EQUAL else _in_class(head, edge, _LAST)

    def _stretches(self, relation: str, operand: Any) -> Iterator[Stretch]:
        """Cover all values that have this relation to the operand, which is a range, a multirange or an element."""
        if relation == "has element":
            yield from self._reached(_Reach(None, operand, operand))
            return
        whole = operand if isinstance(operand, Range) else _whole_of(operand)
        if relation == "within":
            yield from _in_class(self._classes[-1], _FIRST, prefix_end(self._bytes(EMPTY)))
        if not whole.flags & EMPTY_FLAG:
            apart = relation in ("overlaps", "within") and not isinstance(operand, Range)
            for part in each(operand) if apart else (whole,):
                yield from self._reached(_reach(relation, part.lower, part.upper))
        elif relation == "contains":
            yield from self.between(None, None)

    def _reached(self, reach: _Reach) -> Iterator[Stretch]:
        starts_from, starts_until, ends_from = reach
        start = self._least_from(starts_from)
        end = _LAST if starts_until is None else prefix_end(self._bytes(Range(UPPER_INF, starts_until, None)))
        scale = self._scale
        for head, width in zip(self._classes, self._widths, strict=False):
            earliest = None if ends_from is None or scale is None else scale.before(ends_from, width)
            yield from _in_class(head, start if earliest is None else self._least_with(earliest, earliest), end)
        if ends_from is not None:
            # Ranges with equal lower bounds sort by upper bound. Many ranges may start at minus infinity or be
            # unbounded below, so skip those of them that end too early.
            start = self._least_with(None, ends_from)
            if scale is not None and scale.least is not None:
                yield from _in_class(self._classes[-1], start, min(end, self._least_with(scale.least, scale.least)))
                start = self._least_with(scale.least, ends_from)
        yield from _in_class(self._classes[-1], start, end)

    def _least_from(self, lower: Any) -> bytes:
        """The lowest key that a non-empty range with this lower bound can have."""
        return prefix_end(self._bytes(EMPTY)) if lower is None else self._least_with(lower, lower)

    def _least_with(self, lower: Any, upper: Any) -> bytes:
        """The lowest key that a range with these bounds can have."""
        return self._bytes(Range(LOWER_INF if lower is None else LOWER_INC, lower, upper))

    def _bytes(self, value: Range) -> bytes:
        return self._encode((value,))[1:]  # strip the not-NULL marker

    def _class_of(self, value: Range) -> bytes:
        if self._scale is None or value.lower is None or value.upper is None:
            return self._classes[-1]
        return self._classes[bisect_left(self._widths, self._scale.width(value.lower, value.upper))]


def _whole_of(multirange: Any) -> Range:
    return spanning(multirange[0], multirange[-1]) if multirange else EMPTY


def _in_class(head: bytes, start: bytes, end: bytes) -> Iterator[Stretch]:
    if start < end:
        yield Stretch(head + start, head + end, head or None)
