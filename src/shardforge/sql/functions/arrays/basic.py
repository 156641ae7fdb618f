"""Array functions that need no element comparison: shape, concatenation, subscripts and assignment.

The expression compiler calls `subscript`, `slice_array`, `assign_element`, `assign_slice` and `build_nested`. The
others are SQL functions. Functions that compare elements are in `compare`, and text conversions are in `text`.

Source: PostgreSQL 15, sections 8.15 and 9.19, and src/backend/utils/adt/arrayfuncs.c.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain
from math import prod
from typing import Any

from shardforge.errors import QueryError
from shardforge.scheduler.chunks import concatenated, repeated
from shardforge.scheduler.yielding import each
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.array import (
    EMPTY,
    MAX_DIMENSIONS,
    MAX_ELEMENTS,
    check_size,
    dimensions_text,
    subscript_error,
    too_many_dimensions,
)
from shardforge.sql.types.values import Array

_INCOMPATIBLE = "cannot concatenate incompatible arrays"
_MISMATCH = "multidimensional arrays must have array expressions with matching dimensions"
Bound = int | None


# Construction -------------------------------------------------------------------------------------


def build_nested(arrays: Sequence[Array | None]) -> Array:
    """Evaluate ARRAY[a, b, ...] where the elements are arrays."""
    full = [a for a in arrays if a is not None and a.dims]
    if not full:
        return EMPTY
    first = full[0]
    if len(full) != len(arrays) or any(a.dims != first.dims or a.lower != first.lower for a in full):
        raise subscript_error(_MISMATCH)
    if len(first.dims) >= MAX_DIMENSIONS:
        raise too_many_dimensions(len(first.dims) + 1)
    return Array(chain.from_iterable(a.elements for a in each(full)), (len(full), *first.dims), (1, *first.lower))


# Subscripts -----------------------------------------------------------------------------------------


def subscript(value: Any, indices: Sequence[Any]) -> Any:
    """Evaluate array[i][j].... Returns NULL if out of bounds or if the number of subscripts is wrong."""
    if value is None or None in indices:
        return None
    if not isinstance(value, Array):  # vectors and geometric values are subscripted from 0
        return value[indices[0]] if len(indices) == 1 and 0 <= indices[0] < len(value) else None
    if len(indices) != len(value.dims):
        return None
    position = 0
    for index, lower, size in zip(indices, value.lower, value.dims, strict=True):
        if not lower <= index < lower + size:
            return None
        position = position * size + index - lower
    return value.elements[position]


def slice_array(array: Array | None, bounds: Sequence[tuple[Bound, Bound]]) -> Array | None:
    """Evaluate array[l:u].... An omitted bound is None."""
    if array is None:
        return None
    if not array.dims or len(bounds) > len(array.dims):
        return EMPTY
    ranges: list[range] = []
    for position, (lower, size) in enumerate(zip(array.lower, array.dims, strict=True)):
        low, high = bounds[position] if position < len(bounds) else (None, None)
        start = lower if low is None else max(low, lower)
        stop = lower + size if high is None else min(high + 1, lower + size)
        if start >= stop:
            return EMPTY
        ranges.append(range(start - lower, stop - lower))
    dims = tuple(map(len, ranges))
    if len(ranges) == 1:
        return Array(array.elements[ranges[0].start : ranges[0].stop], dims)
    return Array(map(array.elements.__getitem__, _offsets(ranges, array.dims)), dims)


def _offset(subscripts: Sequence[int], dims: Sequence[int]) -> int:
    position = 0
    for index, size in zip(subscripts, dims, strict=True):
        position = position * size + index
    return position


def _offsets(ranges: Sequence[range], dims: Sequence[int], outer: int = 0) -> Iterator[int]:
    """Yield the offsets of a slice's elements in order. `outer` is the offset within the outer dimensions."""
    for index in each(ranges[0]):
        if len(ranges) == 1:
            yield outer * dims[0] + index
        else:
            yield from _offsets(ranges[1:], dims[1:], outer * dims[0] + index)


def assign_element(array: Array | None, indices: Sequence[int | None], value: Any) -> Array:
    """Return the array after array[i]... = value. A one-dimensional array is extended with NULLs if needed."""
    if any(index is None for index in indices):
        raise QueryError("array subscript in assignment must not be null", "22004")
    subscripts = [index for index in indices if index is not None]
    if array is None or not array.dims:
        return Array((value,), (1,) * len(subscripts), tuple(subscripts))
    if len(subscripts) != len(array.dims):
        raise subscript_error("wrong number of array subscripts")
    if len(subscripts) == 1:
        return _with_run(array, subscripts[0], (value,))
    local = [index - lower for index, lower in zip(subscripts, array.lower, strict=True)]
    if any(not 0 <= i < size for i, size in zip(local, array.dims, strict=True)):
        raise subscript_error("array subscript out of range")
    return Array(_overwritten(array.elements, _offset(local, array.dims), (value,)), array.dims, array.lower)


def _overwritten(elements: Sequence[Any], start: int, run: Sequence[Any]) -> Sequence[Any]:
    """Overwrite the elements from `start` with `run`, which may extend beyond either end."""
    return concatenated(elements[: max(start, 0)], run, elements[max(start + len(run), 0) :])


def _with_run(array: Array, low: int, run: Sequence[Any]) -> Array:
    """Write `run` into a one-dimensional array at subscript `low`, filling any gap with NULLs."""
    lower, size = array.lower[0], len(array.elements)
    start, stop = min(low, lower), max(low + len(run), lower + size)
    check_size((stop - start,))
    if low > lower + size:
        run, low = concatenated(repeated(None, low - lower - size), run), lower + size
    elif low + len(run) < lower:
        run = concatenated(run, repeated(None, lower - low - len(run)))
    return Array(_overwritten(array.elements, low - lower, run), (stop - start,), (start,))


def assign_slice(array: Array | None, bounds: Sequence[tuple[Bound, Bound]], source: Array) -> Array:
    """The array after array[l:u]... = source; source's elements are taken in order."""
    if array is None or not array.dims:
        return _new_slice(bounds, source)
    if len(bounds) > len(array.dims):
        raise subscript_error("wrong number of array subscripts")
    ranges = []
    for position, (lower, size) in enumerate(zip(array.lower, array.dims, strict=True)):
        low, high = bounds[position] if position < len(bounds) else (None, None)
        low = lower if low is None else low
        high = lower + size - 1 if high is None else high
        if low > high:
            raise subscript_error("upper bound cannot be less than lower bound")
        if len(array.dims) > 1 and not (lower <= low and high < lower + size):
            raise subscript_error("array subscript out of range")
        ranges.append((low, high))
    count = prod(high - low + 1 for low, high in ranges)
    check_size((count,))
    if count > len(source.elements):
        raise subscript_error("source array too small")
    if len(ranges) == 1:
        return _with_run(array, ranges[0][0], source.elements[:count])
    spans = [range(low - lower, high - lower + 1) for (low, high), lower in zip(ranges, array.lower, strict=True)]
    changes = zip(_offsets(spans, array.dims), source.elements, strict=False)
    return Array(_changed(array.elements, changes), array.dims, array.lower)


def _changed(elements: Sequence[Any], changes: Iterator[tuple[int, Any]]) -> Iterator[Any]:
    """Yield the elements with `changes` applied. The changes are (offset, value) pairs in offset order."""
    offset, value = next(changes)
    for at, element in enumerate(elements):
        if at == offset:
            yield value
            offset, value = next(changes, (-1, None))
        else:
            yield element


def _new_slice(bounds: Sequence[tuple[Bound, Bound]], source: Array) -> Array:
    dims, lowers = [], []
    for low, high in bounds:
        if low is None or high is None:
            raise subscript_error(
                "array slice subscript must provide both boundaries",
                "When assigning to a slice of an empty array value, slice boundaries must be fully specified.",
            )
        if low > high + 1:
            raise QueryError(f"array size exceeds the maximum allowed ({MAX_ELEMENTS})", "54000")
        dims.append(high - low + 1)
        lowers.append(low)
    if 0 in dims:
        return EMPTY
    check_size(dims)
    if prod(dims) > len(source.elements):
        raise subscript_error("source array too small")
    return Array(source.elements[: prod(dims)], tuple(dims), tuple(lowers))


# Shape ----------------------------------------------------------------------------------------------


@implements("array_ndims")
def array_ndims(array: Array) -> int | None:
    """The number of dimensions; NULL for an empty array."""
    return len(array.dims) or None


@implements("array_dims")
def array_dims(array: Array) -> str | None:
    """The bounds as text; NULL when empty."""
    return dimensions_text(array) or None


@implements("array_length")
def array_length(array: Array, dimension: int) -> int | None:
    """The length of a dimension."""
    return array.dims[dimension - 1] if 0 < dimension <= len(array.dims) else None


@implements("array_lower")
def array_lower(array: Array, dimension: int) -> int | None:
    """The first subscript of a dimension."""
    return array.lower[dimension - 1] if 0 < dimension <= len(array.dims) else None


@implements("array_upper")
def array_upper(array: Array, dimension: int) -> int | None:
    """The last subscript of a dimension."""
    if not 0 < dimension <= len(array.dims):
        return None
    return array.lower[dimension - 1] + array.dims[dimension - 1] - 1


@implements("array_cardinality")
def cardinality(array: Array) -> int:
    """The number of elements."""
    return len(array.elements)


# Concatenation --------------------------------------------------------------------------------------


def _one_dimensional(array: Array) -> None:
    if len(array.dims) > 1:
        raise QueryError("argument must be empty or one-dimensional array", "22000")


@implements("array_append")
def array_append(array: Array | None, value: Any) -> Array:
    """Append an element."""
    if array is None or not array.dims:
        return Array((value,))
    _one_dimensional(array)
    return Array(concatenated(array.elements, (value,)), (array.dims[0] + 1,), array.lower)


@implements("array_prepend")
def array_prepend(value: Any, array: Array | None) -> Array:
    """Prepend an element."""
    if array is None or not array.dims:
        return Array((value,))
    _one_dimensional(array)
    return Array(concatenated((value,), array.elements), (array.dims[0] + 1,), array.lower)


@implements("array_cat")
def array_cat(a: Array | None, b: Array | None) -> Array | None:
    """Concatenate two arrays, or add a row to an array."""
    if a is None or b is None:
        return b if a is None else a
    if not b.dims:
        return a
    if not a.dims:
        return b
    return _concatenate(a, b)


def _concatenate(a: Array, b: Array) -> Array:
    difference = len(a.dims) - len(b.dims)
    if abs(difference) > 1:
        raise subscript_error(
            _INCOMPATIBLE,
            f"Arrays of {len(a.dims)} and {len(b.dims)} dimensions are not compatible for concatenation.",
        )
    if difference == 0:
        if (a.dims[1:], a.lower[1:]) != (b.dims[1:], b.lower[1:]):
            raise subscript_error(
                _INCOMPATIBLE,
                "Arrays with differing element dimensions are not compatible for concatenation.",
            )
        dims, lower = (a.dims[0] + b.dims[0], *a.dims[1:]), a.lower
    else:
        outer, inner = (a, b) if difference > 0 else (b, a)
        if (outer.dims[1:], outer.lower[1:]) != (inner.dims, inner.lower):
            raise subscript_error(
                _INCOMPATIBLE,
                "Arrays with differing dimensions are not compatible for concatenation.",
            )
        dims, lower = (outer.dims[0] + 1, *outer.dims[1:]), outer.lower
    check_size(dims)
    return Array(concatenated(a.elements, b.elements), dims, lower)


@implements("array_fill")
def array_fill(value: Any, dims: Array | None) -> Array:
    """Return an array filled with one value."""
    return array_fill_with_lower_bounds(value, dims, Array(repeated(1, _count(dims))))


def _count(array: Array | None) -> int:
    return 0 if array is None else len(array.elements)


@implements("array_fill_with_lower_bounds")
def array_fill_with_lower_bounds(value: Any, dims: Array | None, lower: Array | None) -> Array:
    """Return an array filled with one value, with the given lower bounds."""
    if dims is None or lower is None:
        raise QueryError("dimension array or low bound array cannot be null", "22004")
    for given in (dims, lower):
        if len(given.dims) > 1:
            raise subscript_error("wrong number of array subscripts", "Dimension array must be one dimensional.")
        if None in given.elements:
            raise QueryError("dimension values cannot be null", "22004")
    if len(dims.elements) > MAX_DIMENSIONS:
        raise too_many_dimensions(len(dims.elements))
    if len(lower.elements) != len(dims.elements):
        raise subscript_error(
            "wrong number of array subscripts",
            "Low bound array has different size than dimensions array.",
        )
    check_size(dims.elements)
    count = prod(dims.elements) if dims.elements else 0
    return Array(repeated(value, count), tuple(dims.elements), tuple(lower.elements)) if count else EMPTY


@implements("trim_array")
def trim_array(array: Array, count: int) -> Array:
    """The array without its last elements (or rows)."""
    size = array.dims[0] if array.dims else 0
    if not 0 <= count <= size:
        raise subscript_error(f"number of elements to trim must be between 0 and {size}")
    if not array.dims:
        return EMPTY
    sliced = slice_array(array, [(None, array.lower[0] + size - count - 1)])
    assert sliced is not None, "the array is not NULL"
    return sliced


@implements("array_unnest")
def unnest(array: Array) -> Iterator[Any]:
    """The elements in storage order."""
    return iter(array.elements)


@implements("generate_subscripts", "generate_subscripts_nodir")
def generate_subscripts(array: Array, dimension: int, backward: bool = False) -> Iterator[int]:
    """Return the subscripts of a dimension, optionally in reverse order."""
    if not 0 < dimension <= len(array.dims):
        return iter(())
    lower = array.lower[dimension - 1]
    subscripts = range(lower, lower + array.dims[dimension - 1])
    return iter(reversed(subscripts) if backward else subscripts)
