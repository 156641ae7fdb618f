"""Functions and operators of ranges and multiranges.

Both are first converted to `Parts`, a sorted sequence of non-empty ranges, so a single function implements an operator
for all four combinations of operand types. A `Bounds` object compares the endpoints of one range type.

Source: PostgreSQL 15, section 9.20; src/backend/utils/adt/{rangetypes,multirangetypes}.c.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from functools import reduce
from itertools import chain
from typing import Any, Final

from shardforge.encoding.storedtypes import range_of
from shardforge.errors import QueryError
from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.functions.aggregates.plain import AggregateImplementation, implements_aggregate
from shardforge.sql.functions.comparison import by_sort_key, ordered
from shardforge.sql.functions.numbers.numeric import numeric_sub
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.json.long_trees import MANY, LongList
from shardforge.sql.types.ranges import (
    EMPTY,
    EMPTY_FLAG,
    LOWER_INC,
    LOWER_INF,
    UPPER_INC,
    UPPER_INF,
    Bounds,
    bounds_of,
    since,
    spanning,
    until,
)
from shardforge.sql.types.values import Array, Multirange, Range

type Parts = Sequence[Range]
type Relation = Callable[[Bounds, Parts, Parts], bool]

for _kind in ("range", "multirange"):
    for _suffix, _operator in ordered():
        implements(f"{_kind}_{_suffix}", typed=True)(by_sort_key(_operator))


def _range_parts(value: Range) -> Parts:
    return () if value.flags & EMPTY_FLAG else (value,)


def _multirange_parts(value: Multirange) -> Parts:
    return value


def parts_of(oid: int) -> Callable[[Any], Parts]:
    """Return a function that extracts the non-empty ranges of a range or multirange."""
    return _multirange_parts if range_of(oid) else _range_parts


# ---- constructors --------------------------------------------------------------------------------

_SIGNS: Final = {"[]": (True, True), "[)": (True, False), "(]": (False, True), "()": (False, False)}


@implements("range_constructor2", typed=True)
def range_constructor2(_arg_types: tuple[int, ...], result_type: int) -> Callable[..., Range]:
    """[lower, upper)"""
    make = bounds_of(result_type).make
    return lambda lower, upper: make(lower, upper, lower_inc=True, upper_inc=False)


@implements("range_constructor3", typed=True)
def range_constructor3(_arg_types: tuple[int, ...], result_type: int) -> Callable[..., Range]:
    """Construct a range whose third argument specifies which bounds are inclusive."""
    make = bounds_of(result_type).make

    def construct(lower: Any, upper: Any, signs: str | None) -> Range:
        if signs is None:
            raise QueryError("range constructor flags argument must not be null", "22000")
        if signs not in _SIGNS:
            hint = 'Valid values are "[]", "[)", "(]", and "()".'
            raise QueryError("invalid range bound flags", "42601", hint=hint)
        lower_inc, upper_inc = _SIGNS[signs]
        return make(lower, upper, lower_inc=lower_inc, upper_inc=upper_inc)

    return construct


implements("multirange_constructor0")(tuple)
implements("multirange_constructor1")(_range_parts)


@implements("multirange_constructor2", typed=True)
def multirange_constructor2(_arg_types: tuple[int, ...], result_type: int) -> Callable[..., Multirange]:
    """Construct a multirange from an array of ranges."""
    bounds = bounds_of(result_type)

    def construct(ranges: Array) -> Multirange:
        if len(ranges.dims) > 1:
            raise QueryError("multiranges cannot be constructed from multidimensional arrays", "21000")
        if None in ranges.elements:
            raise QueryError("multirange values cannot contain null members", "22004")
        return bounds.united(ranges.elements)

    return construct


implements("multirange_unnest")(lambda value: iter(value))


# ---- accessors -----------------------------------------------------------------------------------


def _end(*, lower: bool) -> Callable[..., Callable[[Any], Any]]:
    def factory(arg_types: tuple[int, ...], _result_type: int) -> Callable[[Any], Any]:
        parts = parts_of(arg_types[0])

        def end(value: Any) -> Any:
            found = parts(value)
            return None if not found else found[0].lower if lower else found[-1].upper

        return end

    return factory


def _flag(flag: int) -> Callable[..., Callable[[Any], bool]]:
    def factory(arg_types: tuple[int, ...], _result_type: int) -> Callable[[Any], bool]:
        parts = parts_of(arg_types[0])
        index = 0 if flag & (LOWER_INC | LOWER_INF) else -1

        def has(value: Any) -> bool:
            found = parts(value)
            return bool(found) and bool(found[index].flags & flag)

        return has

    return factory


def _is_empty(arg_types: tuple[int, ...], _result_type: int) -> Callable[[Any], bool]:
    parts = parts_of(arg_types[0])
    return lambda value: not parts(value)


for _kind in ("range", "multirange"):
    implements(f"{_kind}_lower", typed=True)(_end(lower=True))
    implements(f"{_kind}_upper", typed=True)(_end(lower=False))
    implements(f"{_kind}_empty", typed=True)(_is_empty)
    for _suffix, _bit in (
        ("lower_inc", LOWER_INC),
        ("upper_inc", UPPER_INC),
        ("lower_inf", LOWER_INF),
        ("upper_inf", UPPER_INF),
    ):
        implements(f"{_kind}_{_suffix}", typed=True)(_flag(_bit))


# ---- predicates ----------------------------------------------------------------------------------


def overlaps(bounds: Bounds, a: Parts, b: Parts) -> bool:
    """Whether `a` and `b` have a value in common."""
    if len(a) < len(b):
        a, b = b, a
    for part in each(b):
        found = bounds.holder(a, bounds.end(part))
        if found is not None and bounds.end(found) >= bounds.begin(part):
            return True
    return False


def contains(bounds: Bounds, a: Parts, b: Parts) -> bool:
    """Whether `a` contains every value of `b`."""
    for part in each(b):
        found = bounds.holder(a, bounds.begin(part))
        if found is None or bounds.end(found) < bounds.end(part):
            return False
    return True


def _contained_by(bounds: Bounds, a: Parts, b: Parts) -> bool:
    return contains(bounds, b, a)


def _before(bounds: Bounds, a: Parts, b: Parts) -> bool:
    return bool(a and b) and bounds.end(a[-1]) < bounds.begin(b[0])


def _after(bounds: Bounds, a: Parts, b: Parts) -> bool:
    return _before(bounds, b, a)


def _overleft(bounds: Bounds, a: Parts, b: Parts) -> bool:
    return bool(a and b) and bounds.end(a[-1]) <= bounds.end(b[-1])


def _overright(bounds: Bounds, a: Parts, b: Parts) -> bool:
    return bool(a and b) and bounds.begin(a[0]) >= bounds.begin(b[0])


def _adjacent(bounds: Bounds, a: Parts, b: Parts) -> bool:
    if not a or not b:
        return False
    touches = bounds.touches
    return touches(bounds.end(a[-1]), bounds.begin(b[0])) or touches(bounds.end(b[-1]), bounds.begin(a[0]))


def _relation_operator(relation: Relation) -> Callable[..., Callable[[Any, Any], bool]]:
    def factory(arg_types: tuple[int, ...], _result_type: int) -> Callable[[Any, Any], bool]:
        bounds, left, right = bounds_of(arg_types[0]), parts_of(arg_types[0]), parts_of(arg_types[1])
        return lambda a, b: relation(bounds, left(a), right(b))

    return factory


for _name, _relation in (
    ("overlaps", overlaps),
    ("contains", contains),
    ("contained_by", _contained_by),
    ("before", _before),
    ("after", _after),
    ("overleft", _overleft),
    ("overright", _overright),
    ("adjacent", _adjacent),
):
    implements(
        f"range_{_name}",
        f"range_{_name}_multirange",
        f"multirange_{_name}_range",
        f"multirange_{_name}_multirange",
        typed=True,
    )(_relation_operator(_relation))


def _holds(oid: int) -> Callable[[Any, Any], bool]:
    bounds, parts = bounds_of(oid), parts_of(oid)

    def holds(value: Any, element: Any) -> bool:
        point = (1, bounds.key(element), 0)
        found = bounds.holder(parts(value), point)
        return found is not None and bounds.end(found) >= point

    return holds


@implements("range_contains_elem", "multirange_contains_elem", typed=True)
def contains_elem(arg_types: tuple[int, ...], _result_type: int) -> Callable[[Any, Any], bool]:
    """Whether a value is in a range."""
    return _holds(arg_types[0])


@implements("elem_contained_by_range", "elem_contained_by_multirange", typed=True)
def elem_contained_by(arg_types: tuple[int, ...], _result_type: int) -> Callable[[Any, Any], bool]:
    """Whether a value is in a range."""
    holds = _holds(arg_types[1])
    return lambda element, value: holds(value, element)


# ---- set operations ------------------------------------------------------------------------------


def intersection(bounds: Bounds, a: Parts, b: Parts) -> Iterator[Range]:
    """The ranges that `a` and `b` have in common, in order."""
    one, other = 0, 0
    while one < len(a) and other < len(b):
        yield_point()
        left, right = a[one], b[other]
        first = left if bounds.begin(left) >= bounds.begin(right) else right
        last, one_ends = (left, True) if bounds.end(left) <= bounds.end(right) else (right, False)
        if bounds.begin(first) <= bounds.end(last):
            yield spanning(first, last)
        if one_ends:
            one += 1
        else:
            other += 1


def difference(bounds: Bounds, a: Parts, b: Parts) -> Iterator[Range]:
    """The ranges that are in `a` and not in `b`, in order."""
    at = 0
    for part in each(a):
        while at < len(b) and bounds.end(b[at]) < bounds.begin(part):
            yield_point()
            at += 1
        remainder: Range | None = part
        for removed in map(b.__getitem__, each(range(at, len(b)))):
            if remainder is None or bounds.begin(removed) > bounds.end(remainder):
                break
            if bounds.begin(remainder) < bounds.begin(removed):
                yield until(remainder, removed)
            remainder = since(remainder, removed) if bounds.end(removed) < bounds.end(remainder) else None
        if remainder is not None:
            yield remainder


def _one(found: Sequence[Range], what: str) -> Range:
    if len(found) > 1:
        raise QueryError(f"result of range {what} would not be contiguous", "22000")
    return found[0] if found else EMPTY


def _computed(
    compute: Callable[[Bounds, Any, Any], Any],
) -> Callable[[tuple[int, ...], int], Callable[[Any, Any], Any]]:
    def factory(arg_types: tuple[int, ...], _result_type: int) -> Callable[[Any, Any], Any]:
        bounds = bounds_of(arg_types[0])
        return lambda a, b: compute(bounds, a, b)

    return factory


def _union(bounds: Bounds, a: Range, b: Range) -> Range:
    _one(bounds.united((a, b)), "union")
    return bounds.merged(a, b)


def _intersected(bounds: Bounds, a: Range, b: Range) -> Range:
    return next(intersection(bounds, _range_parts(a), _range_parts(b)), EMPTY)


def _all_intersected(bounds: Bounds, a: Multirange, b: Multirange) -> Multirange:
    return frozen(intersection(bounds, a, b))


implements("range_merge", typed=True)(_computed(lambda bounds, a, b: bounds.merged(a, b)))
implements("range_union", typed=True)(_computed(_union))
implements("range_intersect", typed=True)(_computed(_intersected))
implements("range_minus", typed=True)(
    _computed(lambda bounds, a, b: _one(list(difference(bounds, _range_parts(a), _range_parts(b))), "difference"))
)
implements("multirange_union", typed=True)(_computed(lambda bounds, a, b: bounds.united(chain(a, b))))
implements("multirange_intersect", typed=True)(_computed(_all_intersected))
implements("multirange_minus", typed=True)(_computed(lambda bounds, a, b: frozen(difference(bounds, a, b))))
implements("range_merge_from_multirange")(lambda value: spanning(value[0], value[-1]) if value else EMPTY)

implements("int4range_subdiff", "int8range_subdiff", "daterange_subdiff")(lambda a, b: float(a - b))
implements("tsrange_subdiff", "tstzrange_subdiff")(lambda a, b: (a - b) / 1e6)


@implements("numrange_subdiff")
def numrange_subdiff(a: Decimal, b: Decimal) -> float:
    """a - b"""
    return float(numeric_sub(a, b))


# ---- aggregates ----------------------------------------------------------------------------------


def _one_by_one(step: Callable[[Any, Any], Any]) -> Callable[[Any, Sequence[Any]], Any]:
    return lambda state, values: reduce(step, values, state)


@implements_aggregate("range_agg")
def _range_agg(arg_types: tuple[int, ...], _result_type: int) -> AggregateImplementation:
    bounds, parts = bounds_of(arg_types[0]), parts_of(arg_types[0])

    def step(state: list[Range] | None, value: Any) -> list[Range]:
        found = [] if state is None else state
        more = parts(value)
        if len(found) <= MANY < len(found) + len(more):
            found = LongList(found)
        found += more
        return found

    return AggregateImplementation(
        lambda: None, step, lambda state: None if state is None else bounds.united(state), many=_one_by_one(step)
    )


@implements_aggregate("range_intersect_agg")
def _range_intersect_agg(arg_types: tuple[int, ...], _result_type: int) -> AggregateImplementation:
    bounds = bounds_of(arg_types[0])
    compute: Callable[[Bounds, Any, Any], Any] = _all_intersected if range_of(arg_types[0]) else _intersected

    def step(state: Any, value: Any) -> Any:
        return value if state is None else compute(bounds, state, value)

    return AggregateImplementation(lambda: None, step, lambda state: state, many=_one_by_one(step))
