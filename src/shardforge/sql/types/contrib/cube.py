"""The type of extension cube: a point or a box in up to 100 dimensions.

A value is a tuple of corners: one for a point, and otherwise two opposite ones in either order. A corner is a tuple of
floats.

Source: PostgreSQL 15, contrib/cube/{cube.c,cubeparse.y,cubescan.l}.
"""

from __future__ import annotations

import re
import struct
from functools import total_ordering
from typing import Final, NoReturn

from shardforge.encoding.storedtypes import StoredForm
from shardforge.errors import QueryError, abridged
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.types import oids
from shardforge.sql.types.base import Codec, Output, TypeSettings, cut_short, plain, wrong_size
from shardforge.sql.types.floats import parse_float8
from shardforge.sql.types.registry import codec
from shardforge.sql.types.tokens import TokenPattern, group_of

type Corner = tuple[float, ...]
type Cube = tuple[Corner, ...]

DIMENSIONS_MAX: Final = 100
TOO_MANY: Final = f"A cube cannot have more than {DIMENSIONS_MAX} dimensions."
_IS_POINT: Final = 1 << 31
_HEAD: Final = struct.Struct("!I")
_TOKEN: Final = TokenPattern(
    r"[ \t\n\r\f]*([+-]?(?:(?:[0-9]++\.?+[0-9]*+|\.[0-9]++)(?:[eE][+-]?[0-9]+)?|[iI][nN][fF](?:[iI][nN][iI][tT][yY])?"
    r"|[nN][aA][nN])|.|\Z)",
    re.DOTALL,
)


def cube_of(one: Corner, other: Corner) -> Cube:
    """The cube with these corners."""
    return (one,) if all(a == b for a, b in zip(one, other, strict=True)) else (one, other)


def ranges(cube: Cube, dimensions: int = 0) -> list[tuple[float, float]]:
    """Return (minimum, maximum) for each dimension, padded with zeros to at least `dimensions`."""
    found = [(a, b) if a < b else (b, a) for a, b in zip(cube[0], cube[-1], strict=True)]
    return found + [(0.0, 0.0)] * (dimensions - len(found))


@total_ordering
class CubeOrder:
    """A sort key that orders cubes as cube_cmp does."""

    __slots__ = ("ranges",)

    def __init__(self, cube: Cube) -> None:
        self.ranges = ranges(cube)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, CubeOrder) and self.ranges == other.ranges

    def __hash__(self) -> int:
        return hash(tuple(self.ranges))

    def __lt__(self, other: CubeOrder) -> bool:
        common = min(len(self.ranges), len(other.ranges))
        for mine, theirs in (
            (self.ranges[:common], other.ranges[:common]),
            (self.ranges[common:], [(0.0, 0.0)] * (len(self.ranges) - common)),
            ([(0.0, 0.0)] * (len(other.ranges) - common), other.ranges[common:]),
        ):
            for side in (0, 1):
                one, another = [r[side] for r in mine], [r[side] for r in theirs]
                if one != another:
                    return one < another
        return len(self.ranges) < len(other.ranges)


# ---------------------------------------------------------------- text


class _Reader:
    """A tokenizer for cube literals."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.at = 0
        self.token = ""
        self.go_on()

    def go_on(self) -> None:
        """Advance to the next token, which is "" at the end."""
        yield_point()
        found = _TOKEN.match(self.text, self.at)
        assert found is not None, "any text has a next token or ends"
        self.at, self.token = found.end(), group_of(found, 1)

    def fail(self) -> NoReturn:
        """Raise a syntax error (22P02) at the current token."""
        where = f'at or near "{abridged(self.token)}"' if self.token else "at end of input"
        raise _invalid(f"syntax error {where}")

    def take(self, mark: str) -> None:
        """Consume the token `mark`, or fail."""
        if self.token != mark:
            self.fail()
        self.go_on()

    def numbers(self) -> list[str]:
        """Read a list of at least one number."""
        found: list[str] = Pile() if len(self.text) > sliced.STRETCH else []
        while True:
            if self.token in ("", *"()[],") or not (len(self.token) > 1 or self.token.isdigit()):
                self.fail()
            found.append(self.token)
            self.go_on()
            if self.token != ",":
                return found
            self.go_on()

    def corner(self) -> list[str]:
        """Read a parenthesized list of numbers, which may be empty."""
        self.take("(")
        found = [] if self.token == ")" else self.numbers()
        self.take(")")
        return found


def _invalid(detail: str) -> QueryError:
    return QueryError("invalid input syntax for cube", "22P02", detail=detail)


def parse_cube(text: str) -> Cube:
    """cube_in."""
    reader = _Reader(text)
    enclosed = reader.token == "["
    if enclosed:
        reader.go_on()
    corners = [reader.corner() if enclosed or reader.token == "(" else reader.numbers()]
    if enclosed or reader.token == ",":
        reader.take(",")
        corners.append(reader.corner())
    if enclosed:
        reader.take("]")
    if reader.token:
        reader.fail()
    if len(corners[0]) != len(corners[-1]):
        shown = " and ".join(abridged(sliced.enclosed("(", corner, ",", ")")) for corner in corners)
        raise _invalid(f"Different point dimensions in {shown}.")
    if len(corners[0]) > DIMENSIONS_MAX:
        raise _invalid(TOO_MANY)
    read = [tuple([_number(word) for word in corner]) for corner in corners]
    return cube_of(read[0], read[1]) if len(read) > 1 else (read[0],)


def _number(word: str) -> float:
    return float(word) if word[-1] in "nNfFyY" else parse_float8(word)


def _writer(settings: TypeSettings) -> Output:
    number = codec(oids.FLOAT8).output(settings)
    return lambda cube: ",".join([f"({', '.join(map(number, corner))})" for corner in cube])


# ---------------------------------------------------------------- binary form


def _receive(data: bytes) -> Cube:
    if len(data) < _HEAD.size:
        raise cut_short()
    (head,) = _HEAD.unpack_from(data)
    count = head & ~_IS_POINT
    if count > DIMENSIONS_MAX:
        raise QueryError("cube dimension is too large", "54000", detail=TOO_MANY)
    corners = 1 if head & _IS_POINT else 2
    size = _HEAD.size + 8 * count * corners
    if len(data) != size:
        raise wrong_size(data, size)
    numbers = struct.unpack_from(f"!{count * corners}d", data, _HEAD.size)
    return (numbers,) if corners == 1 else (numbers[:count], numbers[count:])


def _send(cube: Cube) -> bytes:
    head = len(cube[0]) | (_IS_POINT if len(cube) == 1 else 0)
    return _HEAD.pack(head) + b"".join([struct.pack(f"!{len(corner)}d", *corner) for corner in cube])


def _encode(corners: Cube) -> bytes:
    return bytes((len(corners),)) + b"".join([struct.pack(f"<{len(corner)}d", *corner) for corner in corners])


def _decode(data: bytes) -> Cube:
    numbers = struct.unpack_from(f"<{len(data) // 8}d", data, 1)
    return (numbers,) if data[0] == 1 else (numbers[: len(numbers) // 2], numbers[len(numbers) // 2 :])


_STORED: Final = StoredForm("cube", _encode, _decode, is_ordered=False)
"""A cube has the keys of a shape (`encoding.keys`)."""
CODECS = (
    Codec(oids.CUBE, plain(parse_cube), _writer, plain(_receive), plain(_send), sort_key=CubeOrder, stored=_STORED),
)
