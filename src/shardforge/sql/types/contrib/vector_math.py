"""Distances, sums and comparisons of vectors. Each function takes the type of its vectors first.

Source: pgvector 0.8.1, src/vector.c, src/halfvec.c and src/bitvec.c.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Final

import numpy as np

from shardforge.errors import QueryError
from shardforge.sql.types import oids
from shardforge.sql.types.contrib.vector import (
    BITS,
    DIMENSIONS_MAX,
    HALFVEC,
    VECTOR,
    BitVectors,
    VectorType,
    data_error,
)
from shardforge.sql.types.registry import apply_typmod
from shardforge.sql.types.values import Array

TYPES: Final = {oids.VECTOR: VECTOR, oids.HALFVEC: HALFVEC, oids.BIT: BITS}


def _pair(kind: VectorType, left: bytes, right: bytes) -> tuple[Any, Any]:
    """Two vectors as NumPy arrays. Raises: 22000 when their dimensions differ."""
    if len(left) != len(right):
        raise kind.different_dimensions(left, right)
    return kind.numbers_of(left), kind.numbers_of(right)


def l2_squared_distance(kind: VectorType, left: bytes, right: bytes) -> float:
    """The square of the distance."""
    a, b = _pair(kind, left, right)
    difference = a - b
    return float(np.dot(difference, difference))


def l2_distance(kind: VectorType, left: bytes, right: bytes) -> float:
    """The Euclidean distance: `<->`."""
    return math.sqrt(l2_squared_distance(kind, left, right))


def inner_product(kind: VectorType, left: bytes, right: bytes) -> float:
    """The inner product."""
    return float(np.dot(*_pair(kind, left, right)))


def negative_inner_product(kind: VectorType, left: bytes, right: bytes) -> float:
    """The negated inner product (`<#>`), which is smaller for more similar vectors."""
    return -inner_product(kind, left, right)


def cosine_distance(kind: VectorType, left: bytes, right: bytes) -> float:
    """1 minus the cosine of the angle (`<=>`). NaN if either vector is zero."""
    a, b = _pair(kind, left, right)
    lengths = math.sqrt(float(np.dot(a, a)) * float(np.dot(b, b)))
    return 1 - max(-1.0, min(1.0, float(np.dot(a, b)) / lengths)) if lengths else math.nan


def spherical_distance(kind: VectorType, left: bytes, right: bytes) -> float:
    """The angle between unit vectors, divided by pi."""
    return math.acos(max(-1.0, min(1.0, inner_product(kind, left, right)))) / math.pi


def l1_distance(kind: VectorType, left: bytes, right: bytes) -> float:
    """The sum of the absolute differences (`<+>`)."""
    a, b = _pair(kind, left, right)
    return float(np.abs(a - b).sum())


def _bit_pair(kind: BitVectors, left: str, right: str) -> tuple[int, int]:
    if len(left) != len(right):
        raise kind.different_dimensions(left, right)
    return int(left or "0", 2), int(right or "0", 2)


def hamming_distance(kind: BitVectors, left: str, right: str) -> float:
    """The number of bits that differ: `<~>`."""
    a, b = _bit_pair(kind, left, right)
    return float((a ^ b).bit_count())


def jaccard_distance(kind: BitVectors, left: str, right: str) -> float:
    """1 minus the ratio of bits set in both to bits set in either (`<%>`)."""
    a, b = _bit_pair(kind, left, right)
    return 1 - (a & b).bit_count() / max((a | b).bit_count(), 1)


def dims(kind: VectorType, value: bytes) -> int:
    """The number of dimensions."""
    return len(value) // kind.width


def norm(kind: VectorType, value: bytes) -> float:
    """The Euclidean norm."""
    numbers = kind.numbers_of(value).astype("f8")
    return math.sqrt(float(np.dot(numbers, numbers)))


def l2_normalize(kind: VectorType, value: bytes) -> bytes:
    """Scale a vector to length 1. A zero vector stays zero."""
    length = norm(kind, value)
    return kind.vector_of(kind.numbers_of(value).astype("f8") / length) if length else bytes(len(value))


def binary_quantize(kind: VectorType, value: bytes) -> str:
    """A bit for each number, which is 1 if the number is positive."""
    return np.where(kind.numbers_of(value) > 0, b"1", b"0").tobytes().decode()


def subvector(kind: VectorType, value: bytes, start: int, count: int) -> bytes:
    """Return a subvector, with `start` and `count` as in `substring`. Raises: 22000 if it is empty."""
    return kind.vector_of(kind.numbers_of(value)[max(start - 1, 0) : max(start - 1 + count, 0)])


def concat(kind: VectorType, left: bytes, right: bytes) -> bytes:
    """`||`. Raises: 54000."""
    return kind.vector_of(kind.numbers_of(left + right))


def _elementwise(operation: Callable[[Any, Any], Any], *, underflows: bool = False) -> Callable[..., bytes]:
    def apply(kind: VectorType, left: bytes, right: bytes) -> bytes:
        a, b = _pair(kind, left, right)
        with np.errstate(all="ignore"):
            found = operation(a, b).astype(kind.form, copy=False)
        if np.isinf(found).any():
            raise QueryError("value out of range: overflow", "22003")
        if underflows and ((found == 0) & (a != 0) & (b != 0)).any():
            raise QueryError("value out of range: underflow", "22003")
        return kind.vector_of(found)

    return apply


add: Final = _elementwise(np.add)
sub: Final = _elementwise(np.subtract)
mul: Final = _elementwise(np.multiply, underflows=True)


def _comparison(test: Callable[[tuple[float, ...], tuple[float, ...]], Any]) -> Callable[..., Any]:
    return lambda kind, left, right: test(kind.order_of(left), kind.order_of(right))


eq: Final = _comparison(lambda a, b: a == b)
ne: Final = _comparison(lambda a, b: a != b)
lt: Final = _comparison(lambda a, b: a < b)
le: Final = _comparison(lambda a, b: a <= b)
gt: Final = _comparison(lambda a, b: a > b)
ge: Final = _comparison(lambda a, b: a >= b)
cmp: Final = _comparison(lambda a, b: (a > b) - (a < b))


def from_array(kind: VectorType, value: Array, typmod: int, explicit: bool) -> Any:
    """An array of numbers as a vector. Raises: 22000, 22003, 22004."""
    if len(value.dims) > 1:
        raise data_error("array must be 1-D")
    if None in value.elements:
        raise QueryError("array must not contain nulls", "22004")
    # One extra element is enough to trigger the error.
    numbers = [float(item) for item in value.elements[: DIMENSIONS_MAX + 1]]
    return sized(kind, kind.vector_of(numbers), typmod, explicit)


def to_float4(kind: VectorType, value: bytes, typmod: int, explicit: bool) -> Array:
    """A vector as an array."""
    del typmod, explicit
    return Array(kind.order_of(value), (dims(kind, value),), (1,))


def to_other_precision(kind: VectorType, value: bytes, typmod: int, explicit: bool) -> Any:
    """A vector as a halfvec, or the reverse. Raises: 22000, 22003."""
    other = HALFVEC if kind is VECTOR else VECTOR
    return sized(other, other.vector_of(kind.numbers_of(value)), typmod, explicit)


def sized(kind: VectorType, value: bytes, typmod: int, explicit: bool) -> Any:
    """Check that a vector has the dimensions that the typmod requires, and return it. Raises: 22000."""
    return apply_typmod(kind.oid, typmod, value, explicit)


send: Final = VectorType.send


def sum_with(kind: VectorType, total: tuple[int, Any] | None, value: bytes) -> tuple[int, Any]:
    """Add a vector to a running count and a sum in double precision. Raises: 22000."""
    numbers = kind.numbers_of(value).astype("f8")
    if total is None:
        return 1, numbers
    if len(total[1]) != len(numbers):
        raise data_error(f"expected {len(total[1])} dimensions, not {len(numbers)}")
    return total[0] + 1, total[1] + numbers


def mean(kind: VectorType, total: tuple[int, Any] | None) -> bytes | None:
    """The average."""
    return None if total is None else kind.vector_of(total[1] / total[0])
