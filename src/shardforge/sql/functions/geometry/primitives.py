"""Distance, intersection and closest-point primitives that the geometric functions are built on.

The operations and their order match PostgreSQL's, because any other order would round differently. `types.geometry`
defines how shapes are represented. Source: PostgreSQL 15, src/backend/utils/adt/geo_ops.c.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from functools import reduce
from typing import Final

from shardforge.scheduler.yielding import parts
from shardforge.sql.functions.comparison import nan_larger, nan_lt, nan_smaller
from shardforge.sql.types.float_arithmetic import add, divide, multiply, overflow, subtract, underflow
from shardforge.sql.types.geometry import (
    EPSILON,
    VERTICAL,
    Box,
    Line,
    Point,
    Segment,
    line_through,
    same,
    same_point,
    slope,
)

ON_EDGE: Final = 2
"""The result of `locate_in_polygon` for a point on the polygon's boundary."""

# ---------------------------------------------------------------- numbers that are equal within EPSILON


def is_zero(a: float) -> bool:
    """a = 0."""
    return abs(a) <= EPSILON


def less(a: float, b: float) -> bool:
    """a < b."""
    return a + EPSILON < b


def less_equal(a: float, b: float) -> bool:
    """a <= b."""
    return a <= b + EPSILON


def greater(a: float, b: float) -> bool:
    """a > b."""
    return a > b + EPSILON


def greater_equal(a: float, b: float) -> bool:
    """a >= b."""
    return a + EPSILON >= b


# ---------------------------------------------------------------- points


def hypotenuse(x: float, y: float) -> float:
    """Compute a hypotenuse as PostgreSQL does. The C library's hypot rounds differently."""
    if math.isinf(x) or math.isinf(y):
        return math.inf
    if x != x or y != y:
        return math.nan
    x, y = abs(x), abs(y)
    if x < y:
        x, y = y, x
    if y == 0:
        return x
    ratio = y / x
    result = x * math.sqrt(1 + ratio * ratio)
    if math.isinf(result):
        raise overflow()
    if result == 0:
        raise underflow()
    return result


def distance(a: Point, b: Point) -> float:
    """The distance between two points."""
    return hypotenuse(subtract(a[0], b[0]), subtract(a[1], b[1]))


def inverse_slope(a: Point, b: Point) -> float:
    """The slope of the perpendicular to the line through two points."""
    if same(a[0], b[0]):
        return 0.0
    if same(a[1], b[1]):
        return VERTICAL
    return divide(subtract(a[0], b[0]), subtract(b[1], a[1]))


def moved(a: Point, by: Point) -> Point:
    """The sum of two points."""
    return add(a[0], by[0]), add(a[1], by[1])


def point_difference(a: Point, by: Point) -> Point:
    """The difference of two points."""
    return subtract(a[0], by[0]), subtract(a[1], by[1])


def turned(a: Point, by: Point) -> Point:
    """Multiply two points as complex numbers, which rotates and scales `a` around the origin."""
    return (
        subtract(multiply(a[0], by[0]), multiply(a[1], by[1])),
        add(multiply(a[0], by[1]), multiply(a[1], by[0])),
    )


def complex_quotient(a: Point, by: Point) -> Point:
    """Divide two points as complex numbers."""
    square = add(multiply(by[0], by[0]), multiply(by[1], by[1]))
    return (
        divide(add(multiply(a[0], by[0]), multiply(a[1], by[1])), square),
        divide(subtract(multiply(a[1], by[0]), multiply(a[0], by[1])), square),
    )


def middle(a: Point, b: Point) -> Point:
    """The midpoint of two points."""
    return divide(add(a[0], b[0]), 2.0), divide(add(a[1], b[1]), 2.0)


# ---------------------------------------------------------------- lines and segments


def crossing_of_lines(one: Line, other: Line) -> Point | None:
    """The intersection of two lines; None for parallel or identical lines."""
    if not is_zero(one[1]):
        first, second = one, other
    elif not is_zero(other[1]):
        first, second = other, one
    else:
        return None
    (a, b, c), (other_a, other_b, other_c) = first, second
    if same(other_a, multiply(a, divide(other_b, b))):
        return None
    x = divide(
        subtract(multiply(b, other_c), multiply(other_b, c)), subtract(multiply(a, other_b), multiply(other_a, b))
    )
    y = divide(-add(multiply(a, x), c), b)
    return x + 0.0, y + 0.0  # normalize -0


def line_of(segment: Segment) -> Line:
    """The line that a segment is a part of."""
    return line_through(segment[0], slope(*segment))


def on_segment(point: Point, segment: Segment) -> bool:
    """Whether a point is on a segment, meaning that its distances to the ends add up to the segment's length."""
    return same(distance(point, segment[0]) + distance(point, segment[1]), distance(*segment))


def crossing_with_line(segment: Segment, line: Line) -> Point | None:
    """The intersection of a segment and a line."""
    found = crossing_of_lines(line_of(segment), line)
    if found is None or not on_segment(found, segment):
        return None
    if same_point(segment[0], found):
        return segment[0]
    return segment[1] if same_point(segment[1], found) else found


def crossing(one: Segment, other: Segment) -> Point | None:
    """The intersection of two segments."""
    found = crossing_with_line(one, line_of(other))
    return found if found is not None and on_segment(found, other) else None


def nearest_on_line(line: Line, point: Point) -> tuple[float, Point]:
    """Return the distance to the line and its closest point. The distance is NaN if there is no such point."""
    a, b, _ = line
    rise = VERTICAL if is_zero(a) else 0.0 if is_zero(b) else divide(b, a)
    found = crossing_of_lines(line_through(point, rise), line)
    return (math.nan, point) if found is None else (distance(found, point), found)


def nearest_to_line(segment: Segment, line: Line) -> tuple[float, Point]:
    """Return the distance between a segment and a line, and the segment's closest point."""
    found = crossing_with_line(segment, line)
    if found is not None:
        return 0.0, found
    first, second = nearest_on_line(line, segment[0])[0], nearest_on_line(line, segment[1])[0]
    return (first, segment[0]) if first < second else (second, segment[1])


def nearest_on_segment(segment: Segment, point: Point) -> tuple[float, Point]:
    """Return the distance from a point to a segment, and the segment's closest point."""
    _, found = nearest_to_line(segment, line_through(point, inverse_slope(*segment)))
    return distance(found, point), found


def nearest(found: Iterable[tuple[float, Point]]) -> tuple[float, Point]:
    """Return the first (distance, point) pair with the minimum distance."""
    return reduce(lambda best, other: other if nan_lt(other[0], best[0]) else best, found)


def nearest_between(on: Segment, to: Segment) -> tuple[float, Point]:
    """Return the distance between two segments, and the point of `on` that is closest to `to`."""
    found = crossing(on, to)
    if found is not None:
        return 0.0, found
    return nearest(
        (
            nearest_on_segment(on, to[0]),
            nearest_on_segment(on, to[1]),
            (nearest_on_segment(to, on[0])[0], on[0]),
            (nearest_on_segment(to, on[1])[0], on[1]),
        )
    )


# ---------------------------------------------------------------- boxes


def bounds(points: Sequence[Point]) -> Box:
    """The bounding box of the points."""
    low_x, low_y = high_x, high_y = points[0]
    for part in parts(points):
        for x, y in part:
            low_x, high_x = nan_smaller(x, low_x), nan_larger(x, high_x)
            low_y, high_y = nan_smaller(y, low_y), nan_larger(y, high_y)
    return (high_x, high_y), (low_x, low_y)


def overlap(one: Box, other: Box) -> bool:
    """Whether two boxes have a point in common."""
    (high_x, high_y), (low_x, low_y) = one
    (other_high_x, other_high_y), (other_low_x, other_low_y) = other
    return (
        less_equal(low_x, other_high_x)
        and less_equal(other_low_x, high_x)
        and less_equal(low_y, other_high_y)
        and less_equal(other_low_y, high_y)
    )


def box_within(inner: Box, outer: Box) -> bool:
    """Whether a box lies in another one."""
    return (
        greater_equal(outer[0][0], inner[0][0])
        and less_equal(outer[1][0], inner[1][0])
        and greater_equal(outer[0][1], inner[0][1])
        and less_equal(outer[1][1], inner[1][1])
    )


def in_box(point: Point, box: Box) -> bool:
    """Whether a point lies in a box or on its edge, compared exactly without tolerance."""
    (high_x, high_y), (low_x, low_y) = box
    return high_x >= point[0] >= low_x and high_y >= point[1] >= low_y


def sides(box: Box) -> tuple[Segment, Segment, Segment, Segment]:
    """A box's sides: left, upper, lower, right."""
    high, low = box
    upper_left, lower_right = (low[0], high[1]), (high[0], low[1])
    return (low, upper_left), (high, upper_left), (low, lower_right), (high, lower_right)


def meets_box(segment: Segment, box: Box) -> bool:
    """Whether a segment and a box have a point in common."""
    if not overlap(bounds(segment), box):
        return False
    if in_box(segment[0], box) or in_box(segment[1], box):
        return True
    return any(crossing(side, segment) is not None for side in sides(box))


def nearest_in_box(box: Box, point: Point) -> tuple[float, Point]:
    """Return the distance from a point to a box, and the box's closest point."""
    return (0.0, point) if in_box(point, box) else nearest(nearest_on_segment(side, point) for side in sides(box))


# ---------------------------------------------------------------- polygons


def locate_in_polygon(point: Point, points: Sequence[Point]) -> int:
    """Return 0 if a point is outside a polygon, 1 if it is inside, or `ON_EDGE`.

    It counts the signed crossings of the polygon's edges with a ray that extends to the right from the point.
    """
    crossed = 0
    x, y = point
    previous_x, previous_y = subtract(points[-1][0], x), subtract(points[-1][1], y)
    for part in parts(points):
        for next_x, next_y in part:
            at_x, at_y = subtract(next_x, x), subtract(next_y, y)
            found = _axis_crossing(at_x, at_y, previous_x, previous_y)
            if found is None:
                return ON_EDGE
            crossed += found
            previous_x, previous_y = at_x, at_y
    return int(crossed != 0)


def _axis_crossing(x: float, y: float, previous_x: float, previous_y: float) -> int | None:
    """Return how an edge crosses the positive x axis.

    The result is 2 or -2 for a full crossing, depending on its direction, 1 or -1 if the edge ends on the axis, 0 if it
    does not cross, and None if it contains the origin.
    """
    if is_zero(y):
        if is_zero(x):
            return None
        if greater(x, 0):
            if is_zero(previous_y):
                return 0 if greater(previous_x, 0) else None
            return 1 if less(previous_y, 0) else -1
        if is_zero(previous_y):
            return 0 if less(previous_x, 0) else None
        return 0
    direction = 1 if greater(y, 0) else -1
    if is_zero(previous_y):
        return 0 if less(previous_x, 0) else direction
    if less(previous_y, 0) if direction < 0 else greater(previous_y, 0):
        return 0
    if greater_equal(x, 0) and greater(previous_x, 0):
        return 2 * direction
    if less(x, 0) and less_equal(previous_x, 0):
        return 0
    side = subtract(multiply(subtract(x, previous_x), y), multiply(subtract(y, previous_y), x))
    if is_zero(side):
        return None
    if less(side, 0) if direction < 0 else greater(side, 0):
        return 0
    return 2 * direction
