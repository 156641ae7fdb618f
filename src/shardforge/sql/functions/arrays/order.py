"""Functions that rearrange an array along its first dimension: reverse, shuffle, sample and sort.

An *item* is an entry of that dimension: an element, or a subarray if the array is multidimensional.

Source: PostgreSQL 18, section 9.19.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from math import prod
from random import Random

from shardforge.errors import QueryError
from shardforge.scheduler.chunks import Pile, frozen, in_order
from shardforge.scheduler.yielding import each
from shardforge.sql.functions.arrays.compare import element_key
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import registry as types
from shardforge.sql.types.array import EMPTY
from shardforge.sql.types.collation.values import Order, key_type, value_key
from shardforge.sql.types.values import Array


def _length(array: Array) -> int:
    return array.dims[0] if array.dims else 0


def _items_at(array: Array, positions: Iterable[int]) -> Array:
    """Return an array of the items at these 0-based positions."""
    width, elements = prod(array.dims[1:]), array.elements
    taken = frozen(elements[at] for position in positions for at in range(position * width, (position + 1) * width))
    return Array(taken, (len(taken) // width, *array.dims[1:]), array.lower) if taken else EMPTY


@implements("array_reverse")
def array_reverse(array: Array) -> Array:
    """Reverse the order of the items."""
    return _items_at(array, range(_length(array))[::-1])


def _random_positions(random: Random, length: int, count: int) -> Iterator[int]:
    """Draw `count` distinct random positions. `Random.sample` is avoided because it never yields to other tasks."""
    positions = Pile(each(range(length)))
    for done in range(count):
        chosen = random.randrange(done, length)
        yield positions[chosen]
        positions[chosen] = positions[done]


@implements("array_shuffle", context=True)
def array_shuffle(context: EvalContext, array: Array) -> Array:
    """The items in a random order."""
    return _items_at(array, _random_positions(context.random, _length(array), _length(array)))


@implements("array_sample", context=True)
def array_sample(context: EvalContext, array: Array, count: int) -> Array:
    """Return `count` randomly chosen items, with subscripts that start at 1."""
    if not 0 <= count <= _length(array):
        raise QueryError(f"sample size must be between 0 and {_length(array)}", "22023")
    sample = _items_at(array, _random_positions(context.random, _length(array), count))
    return Array(sample.elements, sample.dims, (1, *sample.lower[1:])) if count else EMPTY


def _sorted_places(array: Array, oid: int, descending: bool = False, nulls_first: bool | None = None) -> Iterator[int]:
    places = range(_length(array))
    if len(array.dims) > 1:
        of_array = types.sort_key(oid)
        assert of_array is not None, "arrays have a sort key"
        keys = frozen(of_array(_items_at(array, (place,))) for place in each(places))
    else:
        of_element = element_key(oid)
        keys = frozen(None if value is None else of_element(value) for value in each(array.elements))
    nulls = (place for place in each(places) if keys[place] is None)
    others = in_order(frozen(place for place in each(places) if keys[place] is not None), keys.__getitem__, descending)
    return chain(nulls, others) if (descending if nulls_first is None else nulls_first) else chain(others, nulls)


@implements("array_sort", "array_sort_order", "array_sort_order_nulls_first", typed=True)
def array_sort(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., Array]:
    """Sort the items."""
    return lambda array, *options: _items_at(array, _sorted_places(array, arg_types[0], *options))


def array_sort_in(order: Order, oid: int) -> Callable[..., Array]:
    """Build an `array_sort` that compares text in the sort order `order`."""
    keys_of = value_key(order, oid)
    return lambda array, *options: _items_at(array, _sorted_places(keys_of(array), key_type(oid), *options))
