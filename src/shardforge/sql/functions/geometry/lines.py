"""Functions and operators of point, line and lseg.

A point is (x, y), a line is the coefficients (A, B, C) of Ax + By + C = 0, and a segment is a pair of points.

Source: PostgreSQL 15, section 9.11, and src/backend/utils/adt/geo_ops.c.
"""

from __future__ import annotations

import math

from shardforge.errors import QueryError
from shardforge.sql.functions.comparison import nan_eq
from shardforge.sql.functions.geometry.primitives import (
    complex_quotient,
    crossing,
    crossing_of_lines,
    crossing_with_line,
    distance,
    greater,
    greater_equal,
    hypotenuse,
    inverse_slope,
    is_zero,
    less,
    less_equal,
    middle,
    moved,
    nearest_between,
    nearest_on_line,
    nearest_on_segment,
    nearest_to_line,
    on_segment,
    point_difference,
    turned,
)
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.float_arithmetic import add, divide, multiply, subtract
from shardforge.sql.types.geometry import VERTICAL, Line, Point, Segment, line_through, same, same_point, slope


def or_none(found: tuple[float, Point]) -> Point | None:
    """Return the point of a (distance, closest point) pair, or None if the distance is NaN."""
    return None if math.isnan(found[0]) else found[1]


# ---------------------------------------------------------------- point

implements("construct_point")(lambda x, y: (x, y))
implements("point_left")(lambda a, b: less(a[0], b[0]))
implements("point_right")(lambda a, b: greater(a[0], b[0]))
implements("point_below")(lambda a, b: less(a[1], b[1]))
implements("point_above")(lambda a, b: greater(a[1], b[1]))
implements("point_vert")(lambda a, b: same(a[0], b[0]))
implements("point_horiz")(lambda a, b: same(a[1], b[1]))
implements("point_eq")(same_point)
implements("point_ne")(lambda a, b: not same_point(a, b))
implements("point_distance")(distance)
implements("point_slope")(slope)
implements("point_add")(moved)
implements("point_sub")(point_difference)
implements("point_mul")(turned)
implements("point_div")(complex_quotient)

# ---------------------------------------------------------------- line


@implements("line_construct_pp")
def line_construct_pp(a: Point, b: Point) -> Line:
    """The line through two points."""
    if same_point(a, b):
        raise QueryError("invalid line specification: must be two distinct points", "22023")
    return line_through(a, slope(a, b))


implements("line_interpt")(crossing_of_lines)
implements("line_intersect")(lambda a, b: crossing_of_lines(a, b) is not None)
implements("line_parallel")(lambda a, b: crossing_of_lines(a, b) is None)
implements("line_vertical")(lambda line: is_zero(line[1]))
implements("line_horizontal")(lambda line: is_zero(line[0]))


@implements("line_perp")
def line_perp(one: Line, other: Line) -> bool:
    """Whether two lines are perpendicular."""
    if is_zero(one[0]):
        return is_zero(other[1])
    if is_zero(other[0]):
        return is_zero(one[1])
    if is_zero(one[1]):
        return is_zero(other[0])
    if is_zero(other[1]):
        return is_zero(one[0])
    return same(divide(multiply(one[0], other[0]), multiply(one[1], other[1])), -1.0)


def _counts(value: float) -> bool:
    """Whether a line coefficient can be used to compute the ratio between two lines' coefficients."""
    return not is_zero(value) and not math.isnan(value)


@implements("line_eq")
def line_eq(one: Line, other: Line) -> bool:
    """Whether two lines are the same. Their coefficients may differ by a common factor."""
    ratio = next((divide(a, b) for a, b in zip(one, other, strict=True) if _counts(b)), 1.0)
    if all(same(a, multiply(ratio, b)) for a, b in zip(one, other, strict=True)):
        return True
    return all(nan_eq(a, b) for a, b in zip(one, other, strict=True))


@implements("line_distance")
def line_distance(one: Line, other: Line) -> float:
    """The distance between two lines: 0 unless they are parallel."""
    if crossing_of_lines(one, other) is not None:
        return 0.0
    ratio = next((divide(a, b) for a, b in zip(one[:2], other[:2], strict=True) if _counts(a) and _counts(b)), 1.0)
    return divide(abs(subtract(one[2], multiply(ratio, other[2]))), hypotenuse(one[0], one[1]))


implements("dist_pl")(lambda point, line: nearest_on_line(line, point)[0])
implements("dist_lp")(lambda line, point: nearest_on_line(line, point)[0])
implements("close_pl")(lambda point, line: or_none(nearest_on_line(line, point)))


@implements("on_pl")
def on_line(point: Point, line: Line) -> bool:
    """Whether a point satisfies the line's equation."""
    return is_zero(add(add(multiply(line[0], point[0]), multiply(line[1], point[1])), line[2]))


# ---------------------------------------------------------------- lseg

implements("lseg_construct")(lambda a, b: (a, b))
implements("lseg_length")(lambda segment: distance(*segment))
implements("lseg_center")(lambda segment: middle(*segment))
implements("lseg_vertical")(lambda segment: same(segment[0][0], segment[1][0]))
implements("lseg_horizontal")(lambda segment: same(segment[0][1], segment[1][1]))
implements("lseg_parallel")(lambda a, b: same(slope(*a), slope(*b)))
implements("lseg_perp")(lambda a, b: same(slope(*a), inverse_slope(*b)))
implements("lseg_interpt")(crossing)
implements("lseg_intersect")(lambda a, b: crossing(a, b) is not None)
implements("lseg_distance")(lambda a, b: nearest_between(a, b)[0])
implements("lseg_lt")(lambda a, b: less(distance(*a), distance(*b)))
implements("lseg_le")(lambda a, b: less_equal(distance(*a), distance(*b)))
implements("lseg_gt")(lambda a, b: greater(distance(*a), distance(*b)))
implements("lseg_ge")(lambda a, b: greater_equal(distance(*a), distance(*b)))


@implements("lseg_eq")
def lseg_eq(a: Segment, b: Segment) -> bool:
    """Whether two segments have the same ends, in the same order."""
    return same_point(a[0], b[0]) and same_point(a[1], b[1])


implements("lseg_ne")(lambda a, b: not lseg_eq(a, b))


@implements("close_lseg")
def close_lseg(to: Segment, on: Segment) -> Point | None:
    """The second segment's point that is nearest to the first; NULL for parallel ones."""
    return None if slope(*to) == slope(*on) else or_none(nearest_between(on, to))


implements("on_ps")(on_segment)
implements("dist_ps")(lambda point, segment: nearest_on_segment(segment, point)[0])
implements("dist_sp")(lambda segment, point: nearest_on_segment(segment, point)[0])
implements("close_ps")(lambda point, segment: or_none(nearest_on_segment(segment, point)))

implements("on_sl")(lambda segment, line: on_line(segment[0], line) and on_line(segment[1], line))
implements("inter_sl")(lambda segment, line: crossing_with_line(segment, line) is not None)
implements("dist_sl")(lambda segment, line: nearest_to_line(segment, line)[0])
implements("dist_ls")(lambda line, segment: nearest_to_line(segment, line)[0])


@implements("close_ls")
def close_ls(line: Line, segment: Segment) -> Point | None:
    """The segment's point that is nearest to the line; NULL for parallel ones."""
    a, b, _ = line
    rise = 0.0 if is_zero(a) else VERTICAL if is_zero(b) else divide(a, -b)
    return None if slope(*segment) == rise else or_none(nearest_to_line(segment, line))
