"""Functions and operators of box and circle.

A box is (upper right corner, lower left corner), and a circle is (center, radius).

Source: PostgreSQL 15, section 9.11, and src/backend/utils/adt/geo_ops.c.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Callable
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import parts
from shardforge.sql.functions.comparison import nan_larger, nan_smaller
from shardforge.sql.functions.geometry.lines import or_none
from shardforge.sql.functions.geometry.primitives import (
    box_within,
    complex_quotient,
    crossing_with_line,
    distance,
    greater,
    greater_equal,
    hypotenuse,
    in_box,
    is_zero,
    less,
    less_equal,
    meets_box,
    middle,
    moved,
    nearest,
    nearest_between,
    nearest_in_box,
    nearest_on_segment,
    overlap,
    point_difference,
    sides,
    turned,
)
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.float_arithmetic import add, divide, multiply, subtract
from shardforge.sql.types.geometry import EPSILON, Box, Circle, Line, Point, Points, Segment, box_of, same, same_point

Numbers = Callable[[float, float], bool]

# ---------------------------------------------------------------- box


def _area(box: Box) -> float:
    (high_x, high_y), (low_x, low_y) = box
    return multiply(subtract(high_x, low_x), subtract(high_y, low_y))


def _register_area_comparisons(prefix: str, size: Callable[[Any], float]) -> None:
    """Register the operators that compare shapes by area."""

    def comparison(compare: Numbers) -> Callable[..., bool]:
        return lambda a, b: compare(size(a), size(b))

    for suffix, compare in (("lt", less), ("le", less_equal), ("eq", same), ("ge", greater_equal), ("gt", greater)):
        implements(f"{prefix}_{suffix}")(comparison(compare))


_register_area_comparisons("box", _area)
implements("points_box")(box_of)
implements("point_box")(lambda point: (point, point))
implements("box_area")(_area)
implements("box_width")(lambda box: subtract(box[0][0], box[1][0]))
implements("box_height")(lambda box: subtract(box[0][1], box[1][1]))
implements("box_center")(lambda box: middle(*box))
implements("box_diagonal")(lambda box: box)
implements("box_distance")(lambda a, b: distance(middle(*a), middle(*b)))
implements("box_poly")(lambda box: (box[1], (box[1][0], box[0][1]), box[0], (box[0][0], box[1][1])))

implements("box_same")(lambda a, b: same_point(a[0], b[0]) and same_point(a[1], b[1]))
implements("box_overlap")(overlap)
implements("box_contain")(lambda a, b: box_within(b, a))
implements("box_contained")(box_within)
implements("box_left")(lambda a, b: less(a[0][0], b[1][0]))
implements("box_overleft")(lambda a, b: less_equal(a[0][0], b[0][0]))
implements("box_right")(lambda a, b: greater(a[1][0], b[0][0]))
implements("box_overright")(lambda a, b: greater_equal(a[1][0], b[1][0]))
implements("box_below")(lambda a, b: less(a[0][1], b[1][1]))
implements("box_overbelow")(lambda a, b: less_equal(a[0][1], b[0][1]))
implements("box_above")(lambda a, b: greater(a[1][1], b[0][1]))
implements("box_overabove")(lambda a, b: greater_equal(a[1][1], b[1][1]))
implements("box_below_eq")(lambda a, b: less_equal(a[0][1], b[1][1]))
implements("box_above_eq")(lambda a, b: greater_equal(a[1][1], b[0][1]))

implements("box_add")(lambda box, by: (moved(box[0], by), moved(box[1], by)))
implements("box_sub")(lambda box, by: (point_difference(box[0], by), point_difference(box[1], by)))
implements("box_mul")(lambda box, by: box_of(turned(box[0], by), turned(box[1], by)))
implements("box_div")(lambda box, by: box_of(complex_quotient(box[0], by), complex_quotient(box[1], by)))


@implements("box_intersect")
def box_intersect(a: Box, b: Box) -> Box | None:
    """The intersection of two boxes."""
    if not overlap(a, b):
        return None
    return (
        (nan_smaller(a[0][0], b[0][0]), nan_smaller(a[0][1], b[0][1])),
        (nan_larger(a[1][0], b[1][0]), nan_larger(a[1][1], b[1][1])),
    )


@implements("boxes_bound_box")
def bound_box(a: Box, b: Box) -> Box:
    """The smallest box that contains both."""
    return (
        (nan_larger(a[0][0], b[0][0]), nan_larger(a[0][1], b[0][1])),
        (nan_smaller(a[1][0], b[1][0]), nan_smaller(a[1][1], b[1][1])),
    )


implements("on_pb")(in_box)
implements("box_contain_pt")(lambda box, point: in_box(point, box))
implements("dist_pb")(lambda point, box: nearest_in_box(box, point)[0])
implements("dist_bp")(lambda box, point: nearest_in_box(box, point)[0])
implements("close_pb")(lambda point, box: or_none(nearest_in_box(box, point)))

implements("on_sb")(lambda segment, box: in_box(segment[0], box) and in_box(segment[1], box))
implements("inter_sb")(meets_box)


def _nearest_side(box: Box, segment: Segment) -> tuple[float, Point]:
    return nearest(nearest_between(side, segment) for side in sides(box))


@implements("dist_sb")
def dist_sb(segment: Segment, box: Box) -> float:
    """The distance between a segment and a box."""
    return 0.0 if meets_box(segment, box) else _nearest_side(box, segment)[0]


implements("dist_bs")(lambda box, segment: dist_sb(segment, box))


@implements("close_sb")
def close_sb(segment: Segment, box: Box) -> Point | None:
    """Return the point of the box that is closest to the segment.

    If they intersect, return the point of the segment that is closest to the box's center.
    """
    if meets_box(segment, box):
        return nearest_on_segment(segment, middle(*box))[1]
    return or_none(_nearest_side(box, segment))


@implements("inter_lb")
def inter_lb(line: Line, box: Box) -> bool:
    """Whether a line intersects a box."""
    return any(crossing_with_line(side, line) is not None for side in sides(box))


# ---------------------------------------------------------------- circle


def _circle_area(circle: Circle) -> float:
    return multiply(multiply(circle[1], circle[1]), math.pi)


_register_area_comparisons("circle", _circle_area)
implements("circle_ne")(lambda a, b: abs(_circle_area(a) - _circle_area(b)) > EPSILON)
implements("cr_circle")(lambda center, radius: (center, radius))
implements("circle_area")(_circle_area)
implements("circle_center")(operator.itemgetter(0))
implements("circle_radius")(operator.itemgetter(1))
implements("circle_diameter")(lambda circle: multiply(circle[1], 2.0))


def _edges(axis: int) -> tuple[Callable[[Circle], float], Callable[[Circle], float]]:
    """Return functions for a circle's minimum and maximum x (if `axis` is 0) or y (if it is 1)."""
    return (
        lambda circle: subtract(circle[0][axis], circle[1]),
        lambda circle: add(circle[0][axis], circle[1]),
    )


_left, _right = _edges(0)
_bottom, _top = _edges(1)
implements("circle_left")(lambda a, b: less(_right(a), _left(b)))
implements("circle_overleft")(lambda a, b: less_equal(_right(a), _right(b)))
implements("circle_right")(lambda a, b: greater(_left(a), _right(b)))
implements("circle_overright")(lambda a, b: greater_equal(_left(a), _left(b)))
implements("circle_below")(lambda a, b: less(_top(a), _bottom(b)))
implements("circle_overbelow")(lambda a, b: less_equal(_top(a), _top(b)))
implements("circle_above")(lambda a, b: greater(_bottom(a), _top(b)))
implements("circle_overabove")(lambda a, b: greater_equal(_bottom(a), _bottom(b)))


@implements("circle_same")
def circle_same(a: Circle, b: Circle) -> bool:
    """Whether two circles are the same. NaN equals NaN."""
    same_radius = same(a[1], b[1]) or (math.isnan(a[1]) and math.isnan(b[1]))
    return same_radius and same_point(a[0], b[0])


implements("circle_overlap")(lambda a, b: less_equal(distance(a[0], b[0]), add(a[1], b[1])))
implements("circle_contained")(lambda a, b: less_equal(distance(a[0], b[0]), subtract(b[1], a[1])))
implements("circle_contain")(lambda a, b: less_equal(distance(a[0], b[0]), subtract(a[1], b[1])))
implements("circle_contain_pt")(lambda circle, point: distance(circle[0], point) <= circle[1])
implements("pt_contained_circle")(lambda point, circle: distance(circle[0], point) <= circle[1])


def _not_negative(value: float) -> float:
    return 0.0 if value < 0 else value


implements("circle_distance")(lambda a, b: _not_negative(subtract(distance(a[0], b[0]), add(a[1], b[1]))))
implements("dist_pc")(lambda point, circle: _not_negative(subtract(distance(point, circle[0]), circle[1])))
implements("dist_cpoint")(lambda circle, point: _not_negative(subtract(distance(point, circle[0]), circle[1])))

implements("circle_add_pt")(lambda circle, by: (moved(circle[0], by), circle[1]))
implements("circle_sub_pt")(lambda circle, by: (point_difference(circle[0], by), circle[1]))
implements("circle_mul_pt")(lambda circle, by: (turned(circle[0], by), multiply(circle[1], hypotenuse(*by))))
implements("circle_div_pt")(lambda circle, by: (complex_quotient(circle[0], by), divide(circle[1], hypotenuse(*by))))


@implements("circle_box")
def circle_box(circle: Circle) -> Box:
    """The square inscribed in a circle."""
    (x, y), radius = circle
    half = divide(radius, math.sqrt(2.0))
    return (add(x, half), add(y, half)), (subtract(x, half), subtract(y, half))


@implements("box_circle")
def box_circle(box: Box) -> Circle:
    """The circle circumscribed around a box."""
    center = middle(*box)
    return center, distance(center, box[0])


POINTS_MAX: Final = 10_000_000
"""The maximum number of points in a polygon built from a circle. At this limit the points use a gigabyte."""


@implements("circle_poly")
def circle_poly(count: int, circle: Circle) -> Points:
    """Approximate a circle by a polygon with `count` points."""
    (x, y), radius = circle
    if is_zero(radius):
        raise QueryError("cannot convert circle with radius zero to polygon", "0A000")
    if count < 2:
        raise QueryError("must request at least 2 points", "22023")
    if count > POINTS_MAX:
        raise QueryError("too many points requested", "54000")
    step = divide(2 * math.pi, float(count))
    found: list[Point] = []
    for part in parts(range(count)):
        for index in part:
            angle = multiply(step, float(index))
            found.append((subtract(x, multiply(radius, math.cos(angle))), add(y, multiply(radius, math.sin(angle)))))
    return tuple(found)


implements("polygon(circle)")(lambda circle: circle_poly(12, circle))
