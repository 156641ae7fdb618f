"""Extension intarray: list and set operations on integer arrays without NULLs.

Source: PostgreSQL 15, contrib/intarray/_int_op.c.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain, groupby
from typing import Any

from shardforge.errors import QueryError, abridged
from shardforge.scheduler.chunks import concatenated, frozen, in_order
from shardforge.scheduler.hashtables import key_set
from shardforge.scheduler.yielding import each
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.contrib.query_int import query_tree
from shardforge.sql.types.values import Array


def _null_element_error() -> QueryError:
    return QueryError("array must not contain nulls", "22004")


def _members(array: Array) -> Collection[int]:
    """Return the set of elements. Raises: 22004 if any is NULL."""
    found = array.members(None)
    if None in found:
        raise _null_element_error()
    return found


def _items(array: Array) -> Sequence[int]:
    """Return the elements. Raises: 22004 if any is NULL."""
    if None in array.elements:
        raise _null_element_error()
    return array.elements


def _sorted(numbers: Collection[int], *, descending: bool = False) -> Sequence[int]:
    return frozen(in_order(numbers, None, descending))


def _among(one: Array, other: Array, *, wanted: bool = True) -> Iterator[int]:
    """Yield the elements of `one` that are in `other`, or that are not if `wanted` is False. Raises: 22004."""
    members = _members(other)
    return (number for number in _items(one) if (number in members) is wanted)


def _is_empty(numbers: Iterator[int]) -> bool:
    return next(numbers, None) is None


def _as_set(numbers: Iterable[int]) -> Array:
    return Array(_sorted(key_set(numbers)))


implements("_int_contains")(lambda one, other: _is_empty(_among(other, one, wanted=False)))
implements("_int_contained")(lambda one, other: _is_empty(_among(one, other, wanted=False)))
implements("_int_overlap")(lambda one, other: not _is_empty(_among(one, other)))
implements("_int_same")(lambda one, other: _sorted(_items(one)) == _sorted(_items(other)))
implements("_int_different")(lambda one, other: _sorted(_items(one)) != _sorted(_items(other)))
implements("_int_union")(lambda one, other: _as_set(chain(_items(one), _items(other))))
implements("_int_inter")(lambda one, other: _as_set(_among(one, other)))
implements("intset_subtract")(lambda one, other: _as_set(_among(one, other, wanted=False)))
implements("intset_union_elem")(lambda array, number: _as_set(chain(_items(array), (number,))))
implements("intset")(lambda number: Array((number,)))
implements("icount")(len)
implements("intarray_push_elem")(lambda array, number: Array(concatenated(_items(array), (number,))))
implements("intarray_push_array")(lambda one, other: Array(concatenated(_items(one), _items(other))))


@implements("sort", "sort_asc")
def sort(array: Array, direction: str = "asc") -> Array:
    """Sort the elements, preserving the array's shape. Raises: 22023."""
    items, direction = _items(array), abridged(direction).lower()
    if len(items) > 1 and direction not in ("asc", "desc"):
        raise QueryError('second parameter must be "ASC" or "DESC"', "22023")
    return Array(_sorted(items, descending=direction == "desc"), array.dims, array.lower)


implements("sort_desc")(lambda array: sort(array, "desc"))


@implements("uniq")
def uniq(array: Array) -> Array:
    """The array without adjacent duplicates."""
    return Array(tuple(number for number, _ in groupby(each(_items(array)))))


@implements("intarray_del_elem")
def without(array: Array, number: int) -> Array:
    """The array without any occurrence of a number."""
    return Array(item for item in each(_items(array)) if item != number)


@implements("idx")
def idx(array: Array, number: int) -> int:
    """The first position of a number, from 1; 0 if it is absent."""
    return next((at for at, item in enumerate(each(_items(array)), 1) if item == number), 0)


@implements("subarray")
def subarray(array: Array, start: int, length: int = 0) -> Array:
    """Return a subarray. A negative start counts from the end, and a negative length omits trailing elements."""
    items = _items(array)
    first = start - 1 if start > 0 else start + len(items) if start < 0 else 0
    end = len(items) + length if length <= 0 else first + length
    return Array(items[max(first, 0) : max(end, 0)])


def _holds(tree: tuple[Any, ...], numbers: Collection[int]) -> bool:
    sign = tree[0]
    if sign == "word":
        return int(tree[1]) in numbers
    if sign == "!":
        return not _holds(tree[1], numbers)
    if sign == "&":
        return _holds(tree[1], numbers) and _holds(tree[2], numbers)
    return _holds(tree[1], numbers) or _holds(tree[2], numbers)


implements("boolop")(lambda array, query: _holds(query_tree(query), _members(array)))
implements("rboolop")(lambda query, array: _holds(query_tree(query), _members(array)))
