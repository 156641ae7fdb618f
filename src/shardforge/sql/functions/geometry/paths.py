"""Functions and operators of path and polygon.

A path is (whether it is closed, its points), and a polygon is a sequence of points.

Source: PostgreSQL 15, section 9.11, and src/backend/utils/adt/geo_ops.c.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import reduce
from itertools import chain, pairwise

from shardforge.errors import QueryError
from shardforge.scheduler.chunks import concatenated, frozen
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.functions.comparison import COMPARISONS, nan_smaller
from shardforge.sql.functions.geometry.primitives import (
    bounds,
    box_within,
    complex_quotient,
    crossing,
    distance,
    locate_in_polygon,
    middle,
    moved,
    nearest_between,
    nearest_on_segment,
    on_segment,
    overlap,
    point_difference,
    turned,
)
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.float_arithmetic import add, divide, multiply, subtract
from shardforge.sql.types.geometry import Circle, Path, Point, Points, Segment, same, same_point


def _edges(points: Points, *, closed: bool = True) -> Iterator[Segment]:
    """Yield the segments between consecutive points. For a closed path, the closing segment comes first."""
    if closed:
        yield points[-1], points[0]
    for edge in pairwise(points):
        yield_point()
        yield edge


# ---------------------------------------------------------------- path

for _suffix in ("lt", "le", "eq", "ge", "gt"):
    implements(f"path_n_{_suffix}")(lambda a, b, compare=COMPARISONS[_suffix]: compare(len(a[1]), len(b[1])))
implements("path_npoints")(lambda path: len(path[1]))
implements("path_isclosed")(lambda path: path[0])
implements("path_isopen")(lambda path: not path[0])
implements("path_close")(lambda path: (True, path[1]))
implements("path_open")(lambda path: (False, path[1]))


@implements("path_length")
def path_length(path: Path) -> float:
    """The length of all segments."""
    closed, points = path
    return reduce(add, (distance(*edge) for edge in _edges(points, closed=closed)), 0.0)


@implements("path_area")
def path_area(path: Path) -> float | None:
    """The area that a closed path encloses."""
    closed, points = path
    if not closed:
        return None
    area = 0.0
    for (x, y), (next_x, next_y) in chain(_edges(points, closed=False), [(points[-1], points[0])]):
        area = subtract(add(area, multiply(x, next_y)), multiply(y, next_x))
    return divide(abs(area), 2.0)


@implements("path_inter")
def path_inter(one: Path, other: Path) -> bool:
    """Whether two paths intersect."""
    if not overlap(bounds(one[1]), bounds(other[1])):
        return False
    return any(
        crossing(a, b) is not None for a in _edges(one[1], closed=one[0]) for b in _edges(other[1], closed=other[0])
    )


def _least(distances: Iterator[float]) -> float | None:
    """Return the minimum distance, or None if there are no distances."""
    first = next(distances, None)
    return None if first is None else reduce(lambda best, other: nan_smaller(other, best), distances, first)


@implements("path_distance")
def path_distance(one: Path, other: Path) -> float | None:
    """The distance between two paths."""
    return _least(
        nearest_between(a, b)[0] for a in _edges(one[1], closed=one[0]) for b in _edges(other[1], closed=other[0])
    )


@implements("dist_ppath")
def dist_ppath(point: Point, path: Path) -> float:
    """The distance between a point and a path; 0 for an open path of a single point."""
    closed, points = path
    return _least(nearest_on_segment(edge, point)[0] for edge in _edges(points, closed=closed)) or 0.0


implements("dist_pathp")(lambda path, point: dist_ppath(point, path))


@implements("on_ppath")
def on_ppath(point: Point, path: Path) -> bool:
    """Whether a point lies on an open path, or within a closed one."""
    closed, points = path
    if closed:
        return locate_in_polygon(point, points) != 0
    return any(
        same(add(distance(point, start), distance(point, end)), distance(start, end))
        for start, end in _edges(points, closed=False)
    )


implements("path_contain_pt(path,point)")(lambda path, point: on_ppath(point, path))


@implements("path_add")
def path_add(one: Path, other: Path) -> Path | None:
    """The concatenation of two open paths."""
    return None if one[0] or other[0] else (False, concatenated(one[1], other[1]))


def _each_point(change: Callable[[Point, Point], Point]) -> Callable[[Path, Point], Path]:
    return lambda path, by: (path[0], frozen(change(point, by) for point in each(path[1])))


implements("path_add_pt")(_each_point(moved))
implements("path_sub_pt")(_each_point(point_difference))
implements("path_mul_pt")(_each_point(turned))
implements("path_div_pt")(_each_point(complex_quotient))


@implements("path_poly")
def path_poly(path: Path) -> Points:
    """A closed path as a polygon."""
    if not path[0]:
        raise QueryError("open path cannot be converted to polygon", "22023")
    return path[1]


# ---------------------------------------------------------------- polygon

implements("poly_npoints")(len)
implements("poly_box")(bounds)
implements("poly_path")(lambda polygon: (True, polygon))
implements("poly_left")(lambda a, b: bounds(a)[0][0] < bounds(b)[1][0])
implements("poly_overleft")(lambda a, b: bounds(a)[0][0] <= bounds(b)[0][0])
implements("poly_right")(lambda a, b: bounds(a)[1][0] > bounds(b)[0][0])
implements("poly_overright")(lambda a, b: bounds(a)[1][0] >= bounds(b)[1][0])
implements("poly_below")(lambda a, b: bounds(a)[0][1] < bounds(b)[1][1])
implements("poly_overbelow")(lambda a, b: bounds(a)[0][1] <= bounds(b)[0][1])
implements("poly_above")(lambda a, b: bounds(a)[1][1] > bounds(b)[0][1])
implements("poly_overabove")(lambda a, b: bounds(a)[1][1] >= bounds(b)[1][1])


@implements("poly_circle")
def poly_circle(polygon: Points) -> Circle:
    """Return the circle centered on the average of the points, with their mean distance as its radius."""
    x, y = reduce(moved, each(polygon), (0.0, 0.0))
    count = float(len(polygon))
    center = (divide(x, count), divide(y, count))
    return center, divide(reduce(add, (distance(point, center) for point in each(polygon)), 0.0), count)


implements("poly_center")(lambda polygon: poly_circle(polygon)[0])


@implements("poly_same")
def poly_same(a: Points, b: Points) -> bool:
    """Whether two polygons have the same sequence of points, from any starting point and in either direction."""
    if len(a) != len(b):
        return False
    for start, point in enumerate(b):
        yield_point()
        if same_point(point, a[0]):
            ahead = chain(range(start, len(b)), range(start))
            back = range(start, start - len(b), -1)
            if any(all(map(same_point, map(b.__getitem__, indexes), each(a))) for indexes in (ahead, back)):
                return True
    return False


@implements("poly_overlap")
def poly_overlap(a: Points, b: Points) -> bool:
    """Whether two polygons have a point in common."""
    if not overlap(bounds(a), bounds(b)):
        return False
    if any(crossing(edge, other) is not None for edge in _edges(a) for other in _edges(b)):
        return True
    return locate_in_polygon(a[0], b) != 0 or locate_in_polygon(b[0], a) != 0


@implements("poly_distance")
def poly_distance(a: Points, b: Points) -> float | None:
    """The distance between two polygons."""
    return 0.0 if poly_overlap(a, b) else path_distance((True, a), (True, b))


@implements("poly_contain")
def poly_contain(outer: Points, inner: Points) -> bool:
    """Whether a polygon contains another one."""
    if not box_within(bounds(inner), bounds(outer)):
        return False
    return all(_is_inside(start, end, outer) for start, end in _edges(inner))


implements("poly_contained")(lambda inner, outer: poly_contain(outer, inner))


def _is_inside(start: Point, end: Point, polygon: Points) -> bool:
    """Whether a segment lies inside a polygon.

    If the segment crosses or touches an edge, its parts are checked separately against the remaining edges, and then
    the check of the whole segment resumes at the next edge. Each entry of the work list is (start, end, index of the
    next edge, whether the segment has crossed an edge).
    """
    pending = [(start, end, 0, False)]
    while pending:
        one, other, first, crossed = pending.pop()
        for edge_index in range(first, len(polygon)):
            yield_point()
            edge = (polygon[edge_index - 1], polygon[edge_index])
            subsegments: list[Segment] = []
            if on_segment(one, edge):
                if on_segment(other, edge):
                    break
                subsegments = _beyond(one, other, edge)
            elif on_segment(other, edge):
                subsegments = _beyond(other, one, edge)
            else:
                found = crossing((one, other), edge)
                if found is not None:
                    crossed, subsegments = True, [(other, found), (one, found)]
            if subsegments:
                pending.append((one, other, edge_index + 1, crossed))
                pending += [(*part, edge_index + 1, False) for part in subsegments]
                break
        else:
            if not crossed and locate_in_polygon(middle(one, other), polygon) == 0:
                return False
    return True


def _beyond(touching: Point, other: Point, edge: Segment) -> list[Segment]:
    """Return the part of a segment that extends past an edge, if it starts on that edge and runs along it."""
    if same_point(touching, edge[0]):
        ends: tuple[Point, ...] = (edge[1],)
    else:
        ends = (edge[0],) if same_point(touching, edge[1]) else edge
    return [(other, end) for end in ends if on_segment(end, (touching, other))][:1]


implements("poly_contain_pt")(lambda polygon, point: locate_in_polygon(point, polygon) != 0)
implements("pt_contained_poly")(lambda point, polygon: locate_in_polygon(point, polygon) != 0)


@implements("dist_ppoly")
def dist_ppoly(point: Point, polygon: Points) -> float:
    """The distance between a point and a polygon."""
    if locate_in_polygon(point, polygon) != 0:
        return 0.0
    edges = chain([(polygon[0], polygon[-1])], _edges(polygon, closed=False))
    found = _least(nearest_on_segment(edge, point)[0] for edge in edges)
    assert found is not None, "a polygon has a point"
    return found


implements("dist_polyp")(lambda polygon, point: dist_ppoly(point, polygon))


@implements("dist_cpoly")
def dist_cpoly(circle: Circle, polygon: Points) -> float:
    """The distance between a circle and a polygon."""
    found = subtract(dist_ppoly(circle[0], polygon), circle[1])
    return 0.0 if found < 0 else found


implements("dist_polyc")(lambda polygon, circle: dist_cpoly(circle, polygon))
