"""Array functions that compare elements: equality, order, containment and search.

Elements are compared by their type's sort key. For `=` and `<`, NULL elements equal each other and sort last. For
containment and overlap they match nothing. Source: PostgreSQL 15, sections 9.19 and 9.24.
"""

from __future__ import annotations

import operator
from bisect import bisect_right
from collections.abc import Callable, Iterator
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.hashtables import key_set
from shardforge.scheduler.yielding import each
from shardforge.sql.functions.comparison import no_comparison, ordered, three_way
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids
from shardforge.sql.types import registry as types
from shardforge.sql.types.array import EMPTY
from shardforge.sql.types.values import Array

Key = Callable[[Any], Any]

_SHORT: Final = 16
"""Up to this many elements, pairwise comparison is faster than building a set."""


def element_key(array_oid: int) -> Key:
    """The sort key of an array type's elements."""
    return types.sort_key(types.type_by_oid(array_oid).element) or _identity


def _identity(value: Any) -> Any:
    return value


def _order(key: Key, a: Array, b: Array) -> int:
    """Return -1, 0 or 1 in `array_sort_key` order, without building the keys, because arrays may be long."""
    for x, y in zip(each(a.elements), b.elements, strict=False):
        if x is y:
            continue
        if x is None or y is None:
            return 1 if x is None else -1
        x_key, y_key = key(x), key(y)
        if x_key != y_key:
            return -1 if x_key < y_key else 1
    shapes = [(len(array.elements), len(array.dims), array.dims, array.lower) for array in (a, b)]
    return three_way(*shapes)


def _compared(compare: Callable[[int, int], Any]) -> Callable[..., Callable[[Array, Array], Any]]:
    def factory(arg_types: tuple[int, ...], _result_type: int) -> Callable[[Array, Array], Any]:
        key, element = element_key(arg_types[0]), types.type_by_oid(arg_types[0]).element

        def refuse(a: Array, b: Array) -> Any:
            if compare in (operator.eq, operator.ne) and (a.dims, a.lower) != (b.dims, b.lower):
                return compare(1, 0)
            raise no_comparison(element, compare)

        return refuse if element in oids.INCOMPARABLE else lambda a, b: compare(_order(key, a, b), 0)

    return factory


for _suffix, _operator in ordered():
    implements("btarraycmp" if _suffix == "cmp" else f"array_{_suffix}", typed=True)(_compared(_operator))


@implements("array_larger", typed=True)
def array_larger(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., Array]:
    """The greater array."""
    key = element_key(arg_types[0])
    return lambda a, b: a if _order(key, a, b) > 0 else b


@implements("array_smaller", typed=True)
def array_smaller(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., Array]:
    """The lesser array."""
    key = element_key(arg_types[0])
    return lambda a, b: a if _order(key, a, b) < 0 else b


def _keys(key: Key, array: Array) -> Iterator[Any]:
    return (key(item) for item in each(array.elements) if item is not None)


def _has_all(key: Key, array: Array, wanted: Array) -> bool:
    """Whether each element of `wanted` is in the array."""
    if None in wanted.elements:
        return False
    if len(array.elements) <= _SHORT and len(wanted.elements) <= _SHORT:
        present = [key(item) for item in array.elements if item is not None]
        return all(map(present.__contains__, map(key, wanted.elements)))
    missing = key_set(_keys(key, wanted))
    remaining = len(missing)
    for found in _keys(key, array) if remaining else ():
        if found in missing:
            del missing[found]
            remaining -= 1
            if not remaining:
                break
    return not remaining


@implements("arraycontains", typed=True)
def array_contains(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., bool]:
    """a @> b."""
    key = element_key(arg_types[0])
    return lambda a, b: _has_all(key, a, b)


@implements("arraycontained", typed=True)
def array_contained(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., bool]:
    """a <@ b."""
    key = element_key(arg_types[0])
    return lambda a, b: _has_all(key, b, a)


@implements("arrayoverlap", typed=True)
def array_overlap(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., bool]:
    """a && b."""
    key = element_key(arg_types[0])

    def call(a: Array, b: Array) -> bool:
        few, many = (a, b) if len(a.elements) < len(b.elements) else (b, a)
        return any(map(key_set(_keys(key, few)).__contains__, _keys(key, many)))

    return call


# Search ---------------------------------------------------------------------------------------------


def _matcher(key: Key, wanted: Any) -> Callable[[Any], bool]:
    """Return a predicate that tests whether an element equals `wanted`. NULL matches NULL."""
    if wanted is None:
        return lambda item: item is None
    target = key(wanted)
    return lambda item: item is not None and key(item) == target


def _search_one_dimension(array: Array) -> None:
    if len(array.dims) > 1:
        raise QueryError("searching for elements in multidimensional arrays is not supported", "0A000")


@implements("array_position", typed=True)
def array_position(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., int | None]:
    """The subscript of an element's first occurrence."""
    key = element_key(arg_types[0])

    def call(array: Array | None, wanted: Any) -> int | None:
        return None if array is None else _position(key, array, wanted, None)

    return call


@implements("array_position_start", typed=True)
def array_position_start(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., int | None]:
    """Return the subscript of an element's first occurrence at or after a given subscript."""
    key = element_key(arg_types[0])

    def call(array: Array | None, wanted: Any, start: int | None) -> int | None:
        if array is None:
            return None
        _search_one_dimension(array)
        may_match = wanted is not None or None in array.elements
        if array.dims and start is None and may_match:
            raise QueryError("initial position must not be null", "22004")
        return _position(key, array, wanted, start)

    return call


def _position(key: Key, array: Array, wanted: Any, start: int | None) -> int | None:
    _search_one_dimension(array)
    if not array.dims:
        return None
    matches = _matcher(key, wanted)
    lower = array.lower[0]
    first = 0 if start is None else max(0, start - lower)
    for at, item in enumerate(each(array.elements[first:]), first):
        if matches(item):
            return lower + at
    return None


@implements("array_positions", typed=True)
def array_positions(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., Array | None]:
    """The subscripts of every occurrence of an element."""
    key = element_key(arg_types[0])

    def call(array: Array | None, wanted: Any) -> Array | None:
        if array is None:
            return None
        _search_one_dimension(array)
        if not array.dims:
            return EMPTY
        matches = _matcher(key, wanted)
        first = array.lower[0]
        return Array(at for at, item in enumerate(each(array.elements), first) if matches(item))

    return call


@implements("array_remove", typed=True)
def array_remove(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., Array | None]:
    """Remove every occurrence of an element."""
    return removing_by(element_key(arg_types[0]))


def removing_by(key: Key) -> Callable[..., Array | None]:
    """Build an `array_remove` that compares elements by `key`."""

    def call(array: Array | None, unwanted: Any) -> Array | None:
        if array is None:
            return None
        if len(array.dims) > 1:
            raise QueryError("removing elements from multidimensional arrays is not supported", "0A000")
        matches = _matcher(key, unwanted)
        kept = frozen(item for item in each(array.elements) if not matches(item))
        return Array(kept, (len(kept),), array.lower) if kept else EMPTY

    return call


@implements("array_replace", typed=True)
def array_replace(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., Array | None]:
    """Replace every occurrence of one element by another."""
    return replacing_by(element_key(arg_types[0]))


def replacing_by(key: Key) -> Callable[..., Array | None]:
    """Build an `array_replace` that compares elements by `key`."""

    def call(array: Array | None, old: Any, new: Any) -> Array | None:
        if array is None:
            return None
        matches = _matcher(key, old)
        items = (new if matches(item) else item for item in each(array.elements))
        return Array(items, array.dims, array.lower)

    return call


@implements("width_bucket_array", typed=True)
def width_bucket_array(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., int]:
    """width_bucket: count the sorted thresholds that are less than or equal to a value."""
    key = element_key(arg_types[1])

    def call(value: Any, thresholds: Array) -> int:
        if len(thresholds.dims) > 1:
            raise QueryError("thresholds must be one-dimensional array", "2202E")
        if None in thresholds.elements:
            raise QueryError("thresholds array must not contain NULLs", "22004")
        return bisect_right(thresholds.elements, key(value), key=key)

    return call
