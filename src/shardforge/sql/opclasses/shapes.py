"""The operator class of points, boxes, circles, polygons and cubes. PURE.

The key of a shape starts with its width class and its left edge (`encoding.keys`). Within a class, a shape that reaches
an x coordinate starts at most the class's maximum width to the left of it. A condition therefore selects one stretch in
each class. Geometric operators compare with a tolerance, so every edge is widened enough to miss no match.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import cache
from itertools import chain
from typing import Any, Final, NamedTuple

from shardforge.encoding.keys import SHAPE_WIDTHS, key_encoder, polygon_edges, prefix_end, shape_prefix
from shardforge.sql import pgdata
from shardforge.sql.opclasses.base import Distance, Operator, OperatorClass, Radius, Strategy
from shardforge.sql.opclasses.queries import Region, Stretch
from shardforge.sql.types import oids
from shardforge.sql.types.contrib.cube import ranges
from shardforge.sql.types.geometry import EPSILON

type Extent = Callable[[Any], tuple[float, float]]
"""Computes the minimum and maximum x coordinate of a shape."""

EXTENTS: Final[dict[int, Extent]] = {
    oids.POINT: lambda point: (point[0], point[0]),
    oids.BOX: lambda box: (box[1][0], box[0][0]),
    oids.CIRCLE: lambda circle: (circle[0][0] - circle[1], circle[0][0] + circle[1]),
    oids.POLYGON: polygon_edges,
    # A cube without dimensions is contained in every cube, so it has no usable extent.
    oids.CUBE: lambda cube: ranges(cube)[0] if cube[0] else (math.nan, math.nan),
}
_ROUNDING: Final = 1e-12
"""An upper bound on the relative error of rounding."""
_ROUNDED_UP: Final = 1 + 1e-9
_LEFT, _RIGHT = 0, 1


class _Limits(NamedTuple):
    """For `shape operator operand`, the edges of the operand that bound the shape.

    The shape's left edge, or its right edge if `of_right`, is at least `low`. Its left edge is at most `high`.
    """

    low: int | None
    high: int | None
    of_right: bool = False


_LIMITS: Final = {
    "<@": _Limits(_LEFT, _RIGHT),
    "~=": _Limits(_LEFT, _LEFT),
    "&&": _Limits(_LEFT, _RIGHT, of_right=True),
    "@>": _Limits(_RIGHT, _LEFT, of_right=True),
    "<<": _Limits(None, _LEFT),
    "&<": _Limits(None, _RIGHT),
    ">>": _Limits(_RIGHT, None),
    "&>": _Limits(_LEFT, None),
}
_FLIPPED: Final = {"<@": "@>", "@>": "<@", "~=": "~=", "&&": "&&", "<<": ">>", ">>": "<<", "<->": "<->"}
_LESSER_SIDES: Final = {"cube_lt": 0, "cube_le": 0, "cube_gt": 1, "cube_ge": 1}
"""The argument that sorts first if an inequality holds."""


@cache
def _operators() -> dict[tuple[int, int], tuple[str, Extent]]:
    """Map (function, side of the column) to the operator with the column on its left, and the operand's extent."""
    found = {}
    for row in chain(pgdata.operators(), pgdata.operators("cube")):
        if row.oprleft in EXTENTS and row.oprright in EXTENTS and (row.oprname in _LIMITS or row.oprname == "<->"):
            found[row.oprcode, 0] = row.oprname, EXTENTS[row.oprright]
            found[row.oprcode, 1] = _FLIPPED.get(row.oprname, ""), EXTENTS[row.oprleft]
    return found


def _least(edge: float) -> float:
    """The least coordinate that operators treat as equal to an edge; -infinity for NaN."""
    found = edge - EPSILON - _ROUNDING * abs(edge)
    return -math.inf if math.isnan(found) else found


def _greatest(edge: float) -> float:
    """The greatest coordinate that operators treat as equal to an edge. NaN stays NaN, which sorts last."""
    return edge + EPSILON + _ROUNDING * abs(edge)


def _starting_between(width_class: int, low: float, high: float) -> Stretch:
    return Stretch(shape_prefix(width_class, low), prefix_end(shape_prefix(width_class, high)))


class Shapes(OperatorClass):
    """One column of shapes."""

    own_keys = False
    is_lossless = True

    def __init__(self, type_oid: int) -> None:
        self._type_oid = type_oid
        self._encode = key_encoder([(type_oid, False, False)])
        self._widths = (0.0,) if type_oid == oids.POINT else (0.0, *SHAPE_WIDTHS, math.inf)
        """The maximum width of each class."""
        self.exclusion_operators = ("=" if type_oid == oids.CUBE else "~=", "&&")

    def key(self, value: Any) -> bytes:
        return self._encode((value,))[1:]  # strip the not-NULL marker

    def strategy(self, operator: Operator) -> Strategy | None:
        if operator.function in _LESSER_SIDES:
            is_lesser = _LESSER_SIDES[operator.function] == operator.side
            return Strategy(
                lambda _context, operand: self._compared(operand, is_lesser=is_lesser),
                is_wide=True,
                seeks=(0, len(self._widths)),
            )
        name, extent = _operators().get((operator.proc, operator.side), ("", None))
        if extent is None or name not in _LIMITS:
            return None
        limits = _LIMITS[name]
        return Strategy(lambda _context, operand: self._region(limits, extent(operand)), seeks=(0, len(self._widths)))

    def _compared(self, cube: Any, *, is_lesser: bool) -> Region:
        """Cubes, the only shapes with a btree order, sort first by their left edges."""
        limits = _Limits(None, _LEFT) if is_lesser else _Limits(_LEFT, None)
        # If one edge is NaN, the key and the comparison disagree on which of the two is the left one.
        with_nan = (
            _starting_between(0, math.nan, math.nan),
            _starting_between(len(self._widths) - 1, -math.inf, math.nan),
        )
        return Region((*self._region(limits, EXTENTS[oids.CUBE](cube)).stretches, *with_nan))

    def _region(self, limits: _Limits, edges: tuple[float, float]) -> Region:
        low = -math.inf if limits.low is None else _least(edges[limits.low])
        high = math.nan if limits.high is None else _greatest(edges[limits.high])
        stretches = (
            _starting_between(number, low - width * _ROUNDED_UP if limits.of_right else low, high)
            for number, width in enumerate(self._widths)
        )
        return Region(tuple([stretch for stretch in stretches if stretch.start < stretch.end]))

    def distance(self, operator: Operator) -> Distance | None:
        name, extent = _operators().get((operator.proc, operator.side), ("", None))
        return _Strip(extent) if extent is not None and name == "<->" and self._type_oid == oids.POINT else None

    def extent(self, value: Any) -> tuple[float, float]:
        left, right = EXTENTS[self._type_oid](value)
        return _least(left), _greatest(right)


class _Strip(Radius):
    """Finds the points near a shape in the vertical strip that extends to its left and right."""

    def __init__(self, extent: Extent) -> None:
        self._extent = extent

    def around(self, operand: Any) -> list[tuple[Stretch, bool]]:
        left, right = self._extent(operand)
        if not math.isfinite(left) or not math.isfinite(right):
            return []
        edge = shape_prefix(0, left)
        return [(Stretch(edge, b"\x01"), False), (Stretch(b"\x00", edge), True)]

    def within(self, operand: Any, radius: float) -> Region:
        left, right = self._extent(operand)
        return Region((_starting_between(0, _least(left - radius), _greatest(right + radius)),))
