"""Derives bounds on the edges of geometric shapes from conditions such as `position <@ box '(0,0),(1,1)'`.

GiST, SP-GiST and BRIN indexes order shapes by width and left edge (see `keys`), so such a condition becomes an index
range. The range is lossy, so the condition is rechecked on each row.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from itertools import chain
from typing import Final, NamedTuple

from shardforge.encoding.keys import is_shape
from shardforge.sql import pgdata
from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import Expression
from shardforge.sql.plan.comparisons import GREATER_EQUAL, LESS_EQUAL, without_relabel
from shardforge.sql.types import oids

LEFT, RIGHT = 0, 1


class _Limits(NamedTuple):
    """For `shape operator value`, the edges of the value (LEFT or RIGHT) that bound the shape.

    The shape's left edge, or its right edge if `of_right`, is at least `low`. Its left edge is at most `high`.
    """

    low: int | None
    high: int | None
    of_right: bool = False


_LIMITS: Final = {
    "<@": _Limits(LEFT, RIGHT),
    "~=": _Limits(LEFT, LEFT),
    "&&": _Limits(LEFT, RIGHT, of_right=True),
    "@>": _Limits(RIGHT, LEFT, of_right=True),
    "<<": _Limits(None, LEFT),
    "&<": _Limits(None, RIGHT),
    ">>": _Limits(RIGHT, None),
    "&>": _Limits(LEFT, None),
}
_FLIPPED: Final = {"<@": "@>", "@>": "<@", "~=": "~=", "&&": "&&", "<<": ">>", ">>": "<<"}


@dataclass(frozen=True, slots=True)
class Edge:
    """The left or right edge of a shape, used as a bound on other shapes' left edges, or right edges if `of_right`."""

    arg: Expression
    side: int
    is_lower: bool
    of_right: bool = False
    type: int = oids.FLOAT8
    typmod: int = -1


@cache
def _operators() -> dict[int, str]:
    """The operators between shapes, by their functions."""
    return {
        row.oprcode: row.oprname
        for row in chain(pgdata.operators(), pgdata.operators("cube"))
        if row.oprname in _LIMITS and is_shape(row.oprleft) and is_shape(row.oprright)
    }


def edge_limits(condition: Expression, place_of: Callable[[Expression], int | None]) -> Iterator[tuple[int, int, Edge]]:
    """Yield (key column, btree strategy, bound) for the operand that is a column or an index expression."""
    if not isinstance(condition, tree.Call) or condition.proc not in _operators():
        return
    name = _operators()[condition.proc]
    left, right = condition.args
    for shape, other, operator in ((left, right, name), (right, left, _FLIPPED.get(name, ""))):
        place = place_of(without_relabel(shape))
        if place is None or operator not in _LIMITS:
            continue
        limits = _LIMITS[operator]
        if limits.low is not None:
            yield place, GREATER_EQUAL, Edge(other, limits.low, is_lower=True, of_right=limits.of_right)
        if limits.high is not None:
            yield place, LESS_EQUAL, Edge(other, limits.high, is_lower=False)
        return
