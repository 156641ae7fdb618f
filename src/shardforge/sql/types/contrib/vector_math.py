"""Distances, sums and comparisons of vectors, under the names that extension vector gives its functions.

Source: pgvector 0.5.1, src/vector.c.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Final

import numpy as np

from shardforge.errors import QueryError
from shardforge.sql.types.contrib.vector import (
    DIMENSIONS_MAX,
    data_error,
    different_dimensions,
    numbers_of,
    order_of,
    vector_of,
)
from shardforge.sql.types.oids import VECTOR
from shardforge.sql.types.registry import apply_typmod
from shardforge.sql.types.values import Array


def _pair(left: bytes, right: bytes) -> tuple[Any, Any]:
    """Two vectors as NumPy arrays. Raises: 22000 when their dimensions differ."""
    if len(left) != len(right):
        raise different_dimensions(left, right)
    return numbers_of(left), numbers_of(right)


def vector_l2_squared_distance(left: bytes, right: bytes) -> float:
    """The square of the distance."""
    a, b = _pair(left, right)
    difference = a - b
    return float(np.dot(difference, difference))


def l2_distance(left: bytes, right: bytes) -> float:
    """The Euclidean distance: `<->`."""
    return math.sqrt(vector_l2_squared_distance(left, right))


def inner_product(left: bytes, right: bytes) -> float:
    """The sum of the products."""
    return float(np.dot(*_pair(left, right)))


def vector_negative_inner_product(left: bytes, right: bytes) -> float:
    """The negated inner product, which is less for more similar vectors: `<#>`."""
    return -inner_product(left, right)


def _cosine(left: bytes, right: bytes) -> float:
    a, b = _pair(left, right)
    lengths = math.sqrt(float(np.dot(a, a)) * float(np.dot(b, b)))
    return max(-1.0, min(1.0, float(np.dot(a, b)) / lengths)) if lengths else math.nan


def cosine_distance(left: bytes, right: bytes) -> float:
    """1 less the cosine of the angle: `<=>`. NaN where one has no direction."""
    return 1 - _cosine(left, right)


def vector_spherical_distance(left: bytes, right: bytes) -> float:
    """The angle between unit vectors, divided by pi."""
    return math.acos(max(-1.0, min(1.0, inner_product(left, right)))) / math.pi


def l1_distance(left: bytes, right: bytes) -> float:
    """The sum of the differences: `<+>`."""
    a, b = _pair(left, right)
    return float(np.abs(a - b).sum())


def vector_dims(value: bytes) -> int:
    """The number of dimensions."""
    return len(value) // 4


def vector_norm(value: bytes) -> float:
    """The Euclidean norm."""
    numbers = numbers_of(value).astype("f8")
    return math.sqrt(float(np.dot(numbers, numbers)))


def _elementwise(operation: Callable[[Any, Any], Any], *, underflows: bool = False) -> Callable[[bytes, bytes], bytes]:
    def apply(left: bytes, right: bytes) -> bytes:
        a, b = _pair(left, right)
        with np.errstate(all="ignore"):
            found = operation(a, b)
        if np.isinf(found).any():
            raise QueryError("value out of range: overflow", "22003")
        if underflows and ((found == 0) & (a != 0) & (b != 0)).any():
            raise QueryError("value out of range: underflow", "22003")
        return vector_of(found)

    return apply


vector_add: Final = _elementwise(np.add)
vector_sub: Final = _elementwise(np.subtract)
vector_mul: Final = _elementwise(np.multiply, underflows=True)


def _comparison(test: Callable[[tuple[float, ...], tuple[float, ...]], Any]) -> Callable[[bytes, bytes], Any]:
    def compare(left: bytes, right: bytes) -> Any:
        _pair(left, right)
        return test(order_of(left), order_of(right))

    return compare


vector_eq: Final = _comparison(lambda a, b: a == b)
vector_ne: Final = _comparison(lambda a, b: a != b)
vector_lt: Final = _comparison(lambda a, b: a < b)
vector_le: Final = _comparison(lambda a, b: a <= b)
vector_gt: Final = _comparison(lambda a, b: a > b)
vector_ge: Final = _comparison(lambda a, b: a >= b)
vector_cmp: Final = _comparison(lambda a, b: (a > b) - (a < b))


def array_to_vector(value: Array, typmod: int, explicit: bool) -> Any:
    """An array of numbers as a vector. Raises: 22000, 22004."""
    if len(value.dims) > 1:
        raise data_error("array must be 1-D")
    if None in value.elements:
        raise QueryError("array must not contain nulls", "22004")
    numbers = [float(item) for item in value.elements[: DIMENSIONS_MAX + 1]]  # one more is refused as many more are
    return apply_typmod(VECTOR, typmod, vector_of(numbers), explicit)


def vector_to_float4(value: bytes, typmod: int, explicit: bool) -> Array:
    """A vector as an array."""
    del typmod, explicit
    return Array(order_of(value), (len(value) // 4,), (1,))


def vector(value: bytes, typmod: int, explicit: bool) -> Any:
    """The vector, if it has the dimensions that are asked for. Raises: 22000."""
    return apply_typmod(VECTOR, typmod, value, explicit)


def sum_with(total: tuple[int, Any] | None, value: bytes) -> tuple[int, Any]:
    """Add a vector to a running count and a sum in double precision. Raises: 22000."""
    numbers = numbers_of(value).astype("f8")
    if total is None:
        return 1, numbers
    if len(total[1]) != len(numbers):
        raise data_error(f"expected {len(total[1])} dimensions, not {len(numbers)}")
    return total[0] + 1, total[1] + numbers


def mean(total: tuple[int, Any] | None) -> bytes | None:
    """The average."""
    return None if total is None else vector_of(total[1] / total[0])
