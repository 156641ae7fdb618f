"""Computes the extent (range of x coordinates) of a shape, for indexes that sort shapes by their left edge.

Geometric operators compare with a tolerance, so `least` and `greatest` widen an edge enough to miss no match.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Final

from shardforge.sql.functions.geometry.primitives import bounds
from shardforge.sql.types import oids
from shardforge.sql.types.contrib.cube import Cube, ranges
from shardforge.sql.types.geometry import EPSILON, Box, Circle, Point

Extent = tuple[float, float]
"""(minimum x, maximum x)"""
_ROUNDING: Final = 1e-12
"""An upper bound on the relative error of rounding."""


def _of_point(point: Point) -> Extent:
    return point[0], point[0]


def _of_box(box: Box) -> Extent:
    return box[1][0], box[0][0]


def _of_circle(circle: Circle) -> Extent:
    return circle[0][0] - circle[1], circle[0][0] + circle[1]


def _of_cube(cube: Cube) -> Extent:
    """Return a cube's range in its first dimension.

    A zero-dimensional cube is contained in every cube, so it has no usable extent and gets NaN.
    """
    return ranges(cube)[0] if cube[0] else (math.nan, math.nan)


EXTENTS: Final[dict[int, Callable[[Any], Extent]]] = {
    oids.POINT: _of_point,
    oids.BOX: _of_box,
    oids.CIRCLE: _of_circle,
    oids.POLYGON: lambda polygon: _of_box(bounds(polygon)),
    oids.CUBE: _of_cube,
}


def least(edge: float) -> float:
    """The least coordinate that operators treat as equal to an edge; -infinity for NaN."""
    found = edge - EPSILON - _ROUNDING * abs(edge)
    return -math.inf if math.isnan(found) else found


def greatest(edge: float) -> float:
    """The greatest coordinate that operators treat as equal to an edge. NaN stays NaN, which sorts last."""
    return edge + EPSILON + _ROUNDING * abs(edge)
