"""Functions and operators of extension cube.

A cube is a tuple of corners, each a tuple of coordinates. A point has one corner, and a box has two opposite corners.

Source: PostgreSQL 15, contrib/cube/cube.c.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from shardforge.errors import QueryError
from shardforge.sql.functions.comparison import by_sort_key, ordered
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.contrib.cube import DIMENSIONS_MAX, TOO_MANY, Corner, Cube, cube_of, ranges
from shardforge.sql.types.values import Array

for _suffix, _compare in ordered():
    implements(f"cube_{_suffix}", typed=True)(by_sort_key(_compare))


def _too_many(message: str) -> QueryError:
    return QueryError(message, "54000", detail=TOO_MANY)


def _items(array: Array) -> Sequence[float]:
    if None in array.elements:
        raise QueryError("cannot work with arrays containing NULLs", "2202E")
    return array.elements


# ---------------------------------------------------------------- constructors

implements("cube_f8")(lambda x: ((x,),))
implements("cube_f8_f8")(lambda a, b: cube_of((a,), (b,)))


@implements("cube_a_f8")
def cube_of_array(array: Array) -> Cube:
    """A point."""
    if len(_items(array)) > DIMENSIONS_MAX:
        raise _too_many("array is too long")
    return (tuple(array.elements),)


@implements("cube_a_f8_f8")
def cube_of_arrays(one: Array, other: Array) -> Cube:
    """A box between two corners."""
    a, b = tuple(_items(one)), tuple(_items(other))
    if len(a) > DIMENSIONS_MAX:
        raise _too_many("can't extend cube")
    if len(a) != len(b):
        raise QueryError("UR and LL arrays must be of same length", "2202E")
    return cube_of(a, b)


@implements("cube_c_f8_f8")
def extended(cube: Cube, a: float, b: float) -> Cube:
    """Add a dimension to a cube."""
    if len(cube[0]) >= DIMENSIONS_MAX:
        raise _too_many("can't extend cube")
    if len(cube) == 1 and a == b:
        return ((*cube[0], a),)
    return (*cube[0], a), (*cube[-1], b)


@implements("cube_c_f8")
def extended_by_one(cube: Cube, x: float) -> Cube:
    """The cube with one more dimension, in which both corners are `x`."""
    if len(cube[0]) >= DIMENSIONS_MAX:
        raise _too_many("can't extend cube")
    return tuple([(*corner, x) for corner in cube])


@implements("cube_subset")
def cube_subset(cube: Cube, places: Array) -> Cube:
    """The cube made of the given dimensions, in the given order."""
    dimensions = [int(index) for index in _items(places)]
    if len(dimensions) > DIMENSIONS_MAX:
        raise _too_many("array is too long")
    if any(not 0 < index <= len(cube[0]) for index in dimensions):
        raise QueryError("Index out of bounds", "2202E")
    return tuple([tuple([corner[index - 1] for index in dimensions]) for corner in cube])


@implements("cube_enlarge")
def cube_enlarge(cube: Cube, radius: float, dimensions: int) -> Cube:
    """Move a cube's sides outwards by `radius`, in at least `dimensions` dimensions.

    A negative radius moves them inwards, but never past each other.
    """
    count = min(dimensions, DIMENSIONS_MAX) if radius > 0 else 0
    low: list[float] = []
    high: list[float] = []
    for least, greatest in ranges(cube, count):
        a, b = least - radius, greatest + radius
        if a > b:
            a = b = (a + b) / 2
        low.append(a)
        high.append(b)
    return cube_of(tuple(low), tuple(high))


# ---------------------------------------------------------------- parts

implements("cube_dim")(lambda cube: len(cube[0]))
implements("cube_is_point")(lambda cube: len(cube) == 1)


def _limit(cube: Cube, dimension: int, side: int) -> float:
    return ranges(cube)[dimension - 1][side] if 0 < dimension <= len(cube[0]) else 0.0


implements("cube_ll_coord")(lambda cube, dimension: _limit(cube, dimension, 0))
implements("cube_ur_coord")(lambda cube, dimension: _limit(cube, dimension, 1))


@implements("cube_coord")
def cube_coord(cube: Cube, place: int) -> float:
    """Return a coordinate by position. The first corner's coordinates are numbered before the second's."""
    count = len(cube[0])
    if not 0 < place <= 2 * count:
        raise QueryError(f"cube index {place} is out of bounds", "2202E")
    return cube[0][place - 1] if place <= count else cube[-1][place - count - 1]


@implements("cube_coord_llur")
def cube_coord_llur(cube: Cube, place: int) -> float:
    """Return a dimension's lower (1, 3, ...) or upper (2, 4, ...) bound, negated if the index is negative."""
    if place == 0:
        raise QueryError("zero cube index is not defined", "2202E")
    dimension, side = divmod(abs(place) - 1, 2)
    found = _limit(cube, dimension + 1, side)
    return -found if place < 0 else found


@implements("cube_size")
def cube_size(cube: Cube) -> float:
    """The volume."""
    return 0.0 if len(cube) == 1 else math.prod([abs(b - a) for a, b in zip(cube[0], cube[1], strict=True)])


# ---------------------------------------------------------------- two cubes


def _pairs(a: Cube, b: Cube) -> list[tuple[tuple[float, float], tuple[float, float]]]:
    count = max(len(a[0]), len(b[0]))
    return list(zip(ranges(a, count), ranges(b, count), strict=True))


@implements("cube_contains")
def cube_contains(outer: Cube, inner: Cube) -> bool:
    """Whether `outer` contains `inner`. Dimensions that only `outer` has are ignored."""
    common = min(len(outer[0]), len(inner[0]))
    if any(corner[index] != 0 for corner in inner for index in range(common, len(inner[0]))):
        return False
    return all(low <= a and b <= high for (low, high), (a, b) in _pairs(outer, inner)[:common])


implements("cube_contained")(lambda inner, outer: cube_contains(outer, inner))
implements("cube_overlap")(lambda a, b: all(one[0] <= other[1] and other[0] <= one[1] for one, other in _pairs(a, b)))


def _between(low: Sequence[float], high: Sequence[float]) -> Cube:
    return cube_of(tuple(low), tuple(high))


@implements("cube_union")
def cube_union(a: Cube, b: Cube) -> Cube:
    """The smallest cube that contains both."""
    pairs = _pairs(a, b)
    return _between([min(one[0], other[0]) for one, other in pairs], [max(one[1], other[1]) for one, other in pairs])


@implements("cube_inter")
def cube_inter(a: Cube, b: Cube) -> Cube:
    """The intersection of two cubes. Its bounds are inverted in dimensions where they do not overlap."""
    pairs = _pairs(a, b)
    return _between([max(one[0], other[0]) for one, other in pairs], [min(one[1], other[1]) for one, other in pairs])


def _gaps(a: Cube, b: Cube) -> Corner:
    """The distance between two cubes in each dimension."""
    return tuple([max(other[0] - one[1], one[0] - other[1], 0.0) for one, other in _pairs(a, b)])


@implements("cube_distance")
def cube_distance(a: Cube, b: Cube) -> float:
    """The distance between two cubes."""
    total = 0.0
    for gap in _gaps(a, b):  # add one by one, because `sum` and `hypot` round differently
        total += gap * gap
    return math.sqrt(total)


@implements("distance_taxicab")
def distance_taxicab(a: Cube, b: Cube) -> float:
    """The taxicab (Manhattan) distance between two cubes."""
    total = 0.0
    for gap in _gaps(a, b):
        total += gap
    return total


implements("distance_chebyshev")(lambda a, b: max(_gaps(a, b), default=0.0))
