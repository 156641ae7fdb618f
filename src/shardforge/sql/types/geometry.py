"""The geometric types: point, line, lseg, box, path, polygon and circle.

Values are tuples of floats or of points, so that `p[0]` and `box[0]` mean the same as in SQL:

    point     (x, y)
    line      (a, b, c), of ax + by + c = 0
    lseg      (point, point)
    box       (upper right corner, lower left corner)
    path      (whether it is closed, points)
    polygon   points
    circle    (center, radius)

Source: PostgreSQL 15, section 8.8, and src/backend/utils/adt/geo_ops.c.
"""

from __future__ import annotations

import math
import re
import struct
from collections.abc import Callable, Sequence
from itertools import starmap
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import CHUNK, frozen
from shardforge.scheduler.yielding import each, parts
from shardforge.sql.types import oids
from shardforge.sql.types.base import (
    Codec,
    Output,
    TypeSettings,
    bad_binary,
    cut_short,
    invalid_input,
    plain,
    unpacker,
    wrong_size,
)
from shardforge.sql.types.float_arithmetic import divide, multiply, subtract
from shardforge.sql.types.floats import parse_float8
from shardforge.sql.types.registry import codec
from shardforge.sql.types.tokens import TokenPattern, group_of

type Point = tuple[float, float]
type Points = Sequence[Point]
"""A sequence of points, built by `frozen`."""
type Line = tuple[float, float, float]
type Segment = tuple[Point, Point]
type Box = tuple[Point, Point]
type Path = tuple[bool, Points]
type Circle = tuple[Point, float]

EPSILON: Final = 1e-6
"""Most operators treat numbers that differ by at most this amount as equal."""
VERTICAL: Final = math.inf
"""The slope of a vertical line."""


def same(a: float, b: float) -> bool:
    """Whether two numbers are equal within `EPSILON`."""
    return a == b or abs(a - b) <= EPSILON


def same_point(a: Point, b: Point) -> bool:
    """Whether two points are the same. NaN equals NaN, so that points containing NaN can be found."""
    if same(a[0], b[0]) and same(a[1], b[1]):
        return True
    return _equal(a[0], b[0]) and _equal(a[1], b[1])


def _equal(a: float, b: float) -> bool:
    return a == b or (a != a and b != b)


def _is_less(a: float, b: float) -> bool:
    """a < b, with NaN as the largest value."""
    return a < b or (b != b and a == a)


def box_of(a: Point, b: Point) -> Box:
    """The box with these corners."""
    low_x, high_x = (a[0], b[0]) if _is_less(a[0], b[0]) else (b[0], a[0])
    low_y, high_y = (a[1], b[1]) if _is_less(a[1], b[1]) else (b[1], a[1])
    return (high_x, high_y), (low_x, low_y)


def slope(a: Point, b: Point) -> float:
    """The slope of the line through two points, or `VERTICAL` if they have the same x coordinate."""
    if same(a[0], b[0]):
        return VERTICAL
    if same(a[1], b[1]):
        return 0.0
    return divide(subtract(a[1], b[1]), subtract(a[0], b[0]))


def line_through(point: Point, rise: float) -> Line:
    """The line through a point with this slope."""
    if math.isinf(rise):
        return -1.0, 0.0, point[0]
    if rise == 0:
        return 0.0, -1.0, point[1]
    return rise, -1.0, subtract(point[1], multiply(rise, point[0])) + 0.0  # normalize -0


# ---------------------------------------------------------------- text

_NUMBER: Final = TokenPattern(
    r"(?a)\s*+([+-]?(?:(?:[0-9]++\.?+[0-9]*+|\.[0-9]++)(?:[eE][+-]?[0-9]++)?|(?i:inf(?:inity)?|nan)))\s*+"
)
_BLANKS: Final = re.compile(r"\s*", re.ASCII)
_BLANK: Final = tuple(" \t\n\r\f\v")
_SIMPLE_POINT: Final = re.compile(r"\((-?[0-9]{1,15}(?:\.[0-9]{1,20})?),(-?[0-9]{1,15}(?:\.[0-9]{1,20})?)\)")


class _Reader:
    """Reads the text of one value from left to right, as leniently as PostgreSQL does."""

    def __init__(self, text: str, type_name: str) -> None:
        self.text = text
        self.type_name = type_name
        self.at = 0

    def failure(self) -> QueryError:
        """Build the invalid-input error (22P02)."""
        return invalid_input(self.type_name, self.text)

    def blanks(self) -> None:
        """Skip white space."""
        if self.text.startswith(_BLANK, self.at):
            self.at = sliced.run_end(_BLANKS, self.text, self.at)

    def next_is(self, mark: str) -> bool:
        """Whether `mark` is next in the text."""
        return self.text.startswith(mark, self.at)

    def take(self, mark: str) -> None:
        """Consume `mark`. Raises: 22P02 if it is not next."""
        if not self.next_is(mark):
            raise self.failure()
        self.at += 1

    def is_nested(self) -> bool:
        """Whether the text continues with two opening parentheses."""
        return self.next_is("(") and self.text.startswith("(", sliced.run_end(_BLANKS, self.text, self.at + 1))

    def is_last_opening(self) -> bool:
        """Whether the text continues with its last opening parenthesis."""
        return self.next_is("(") and self.text.find("(", self.at + 1) < 0

    def close(self, other: str) -> None:
        """Consume a closing parenthesis or the alternative delimiter `other`, and any following white space."""
        if other and self.next_is(other):
            self.at += 1
        else:
            self.take(")")
        self.blanks()

    def end(self) -> None:
        """Check that all input has been consumed. Raises: 22P02."""
        if self.at != len(self.text):
            raise self.failure()

    def number(self) -> float:
        """Read a number and the white space around it."""
        found = _NUMBER.match(self.text, self.at)
        if found is None:
            raise self.failure()
        self.at = found.end()
        word = group_of(found, 1)
        return float(word) if word[-1] in "nNfFyY" else parse_float8(word)

    def pair(self) -> Point:
        """Read two numbers, in parentheses or not."""
        self.blanks()
        if simple := _SIMPLE_POINT.match(self.text, self.at):
            self.at = simple.end()
            self.blanks()
            return float(simple[1]), float(simple[2])
        enclosed = self.next_is("(")
        if enclosed:
            self.at += 1
        x = self.number()
        self.take(",")
        y = self.number()
        if enclosed:
            self.close("")
        return x, y

    def points(self, count: int, *, may_be_open: bool) -> tuple[bool, Points]:
        """Read `count` points. Returns whether square brackets mark them as an open path, and the points."""
        self.blanks()
        is_open = self.next_is("[")
        if is_open and not may_be_open:
            raise self.failure()
        enclosed = is_open or self.is_last_opening() or self.is_nested()
        if enclosed:
            self.at += 1
        found = frozen(self._listed_pair() for _ in each(range(count)))
        if enclosed:
            self.close("]" if is_open else "")
        return is_open, found

    def _listed_pair(self) -> Point:
        found = self.pair()
        if self.next_is(","):
            self.at += 1
        return found

    def count(self) -> int:
        """Derive the number of points from the number of commas."""
        commas = self.text.count(",")
        if commas % 2 == 0:
            raise self.failure()
        return (commas + 1) // 2


def parse_point(text: str) -> Point:
    """point_in."""
    simple = _SIMPLE_POINT.fullmatch(text)
    if simple is not None:
        return float(simple[1]), float(simple[2])
    reader = _Reader(text, "point")
    point = reader.pair()
    reader.end()
    return point


def _parse_two(text: str, type_name: str, *, may_be_open: bool) -> tuple[Point, Point]:
    reader = _Reader(text, type_name)
    _, (first, second) = reader.points(2, may_be_open=may_be_open)
    reader.end()
    return first, second


def parse_box(text: str) -> Box:
    """box_in."""
    return box_of(*_parse_two(text, "box", may_be_open=False))


def parse_segment(text: str) -> Segment:
    """lseg_in."""
    return _parse_two(text, "lseg", may_be_open=True)


def parse_line(text: str) -> Line:
    """line_in: {A,B,C}, or two points."""
    reader = _Reader(text, "line")
    reader.blanks()
    if not reader.next_is("{"):
        first, second = _parse_two(text, "line", may_be_open=True)
        if same_point(first, second):
            raise QueryError("invalid line specification: must be two distinct points", "22P02")
        return line_through(first, slope(first, second))
    reader.at += 1
    a = reader.number()
    reader.take(",")
    b = reader.number()
    reader.take(",")
    c = reader.number()
    reader.take("}")
    reader.blanks()
    reader.end()
    return _checked_line((a, b, c), "22P02")


def _checked_line(line: Line, sqlstate: str) -> Line:
    if abs(line[0]) <= EPSILON and abs(line[1]) <= EPSILON:
        raise QueryError("invalid line specification: A and B cannot both be zero", sqlstate)
    return line


def parse_path(text: str) -> Path:
    """path_in."""
    reader = _Reader(text, "path")
    count = reader.count()
    reader.blanks()
    enclosed = reader.is_last_opening()
    if enclosed:
        reader.at += 1
    is_open, points = reader.points(count, may_be_open=True)
    if enclosed:
        reader.close("")
    reader.end()
    return not is_open, points


def parse_polygon(text: str) -> Points:
    """poly_in."""
    reader = _Reader(text, "polygon")
    _, points = reader.points(reader.count(), may_be_open=False)
    reader.end()
    return points


def parse_circle(text: str) -> Circle:
    """circle_in."""
    reader = _Reader(text, "circle")
    reader.blanks()
    enclosed = reader.next_is("<") or reader.is_nested()
    if enclosed:
        reader.at += 1
    center = reader.pair()
    if reader.next_is(","):
        reader.at += 1
    radius = reader.number()
    if radius < 0:
        raise reader.failure()
    if enclosed:
        reader.close(">")
    reader.end()
    return center, radius


def _writer(write: Callable[[Any, Output], str]) -> Callable[[TypeSettings], Output]:
    """Build an output function that formats floats according to the session's settings."""

    def writer(settings: TypeSettings) -> Output:
        number = codec(oids.FLOAT8).output(settings)
        return lambda value: write(value, number)

    return writer


def _pair_text(point: Point, number: Output) -> str:
    return f"({number(point[0])},{number(point[1])})"


def _points_text(points: Points, number: Output, first: str = "", last: str = "") -> str:
    texts = [",".join([_pair_text(point, number) for point in part]) for part in parts(points)]
    return sliced.enclosed(first, texts, ",", last)


def _path_text(path: Path, number: Output) -> str:
    closed, points = path
    return _points_text(points, number, *("()" if closed else "[]"))


# ---------------------------------------------------------------- binary form

_HEAD: Final = struct.Struct("!i")
_PAIR: Final = struct.Struct("!2d")
_unpack_three: Final = unpacker("!3d")
_unpack_four: Final = unpacker("!4d")
_pack_three: Final = struct.Struct("!3d").pack
_pack_four: Final = struct.Struct("!4d").pack


def _receive_two(data: bytes) -> tuple[Point, Point]:
    x, y, other_x, other_y = _unpack_four(data)
    return (x, y), (other_x, other_y)


def _receive_line(data: bytes) -> Line:
    a, b, c = _unpack_three(data)
    return _checked_line((a, b, c), "22P03")


def _receive_circle(data: bytes) -> Circle:
    x, y, radius = _unpack_three(data)
    if radius < 0:
        raise bad_binary('invalid radius in external "circle" value')
    return (x, y), radius


def _receive_points(data: bytes | memoryview, type_name: str) -> Points:
    if len(data) < _HEAD.size:
        raise cut_short()
    (count,) = _HEAD.unpack_from(data)
    if count <= 0:
        raise bad_binary(f'invalid number of points in external "{type_name}" value')
    size = _HEAD.size + count * _PAIR.size
    if len(data) != size:
        raise wrong_size(data, size)
    return frozen(_PAIR.iter_unpack(memoryview(data)[_HEAD.size :]))


def _send_points(points: Points, head: bytes = b"") -> bytes:
    pieces = [b"".join(starmap(_PAIR.pack, some)) for some in sliced.slices(points, CHUNK)]
    return sliced.joined([head, _HEAD.pack(len(points)), *pieces])


def _receive_path(data: bytes) -> Path:
    if not data:
        raise cut_short()
    return data[0] != 0, _receive_points(memoryview(data)[1:], "path")


def _without_equality(type_name: str) -> Callable[[Any], Any]:
    """Return a sort key for a type without equality. It raises only when arrays of the type are compared."""

    def refuse(_value: Any) -> Any:
        raise QueryError(f"could not identify an equality operator for type {type_name}", "42883")

    return refuse


CODECS = (
    Codec(
        oids.POINT,
        plain(parse_point),
        _writer(_pair_text),
        plain(unpacker("!2d")),
        plain(lambda value: _PAIR.pack(*value)),
        sort_key=_without_equality("point"),
    ),
    Codec(
        oids.LSEG,
        plain(parse_segment),
        _writer(lambda value, number: _points_text(value, number, "[", "]")),
        plain(_receive_two),
        plain(lambda value: _pack_four(*value[0], *value[1])),
        sort_key=_without_equality("lseg"),
    ),
    Codec(
        oids.PATH,
        plain(parse_path),
        _writer(_path_text),
        plain(_receive_path),
        plain(lambda value: _send_points(value[1], bytes((value[0],)))),
        sort_key=_without_equality("path"),
    ),
    Codec(
        oids.BOX,
        plain(parse_box),
        _writer(_points_text),
        plain(lambda data: box_of(*_receive_two(data))),
        plain(lambda value: _pack_four(*value[0], *value[1])),
        delimiter=";",
        sort_key=_without_equality("box"),
    ),
    Codec(
        oids.POLYGON,
        plain(parse_polygon),
        _writer(lambda value, number: _points_text(value, number, "(", ")")),
        plain(lambda data: _receive_points(data, "polygon")),
        plain(_send_points),
        sort_key=_without_equality("polygon"),
    ),
    Codec(
        oids.LINE,
        plain(parse_line),
        _writer(lambda value, number: "{" + ",".join(map(number, value)) + "}"),
        plain(_receive_line),
        plain(lambda value: _pack_three(*value)),
        sort_key=_without_equality("line"),
    ),
    Codec(
        oids.CIRCLE,
        plain(parse_circle),
        _writer(lambda value, number: f"<{_pair_text(value[0], number)},{number(value[1])}>"),
        plain(_receive_circle),
        plain(lambda value: _pack_three(*value[0], value[1])),
        sort_key=_without_equality("circle"),
    ),
)
