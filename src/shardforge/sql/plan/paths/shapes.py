"""What conditions such as `position <@ box '(0,0),(1,1)'` say about the edges of shapes.

GiST, SP-GiST and BRIN indexes keep shapes by their widths and left edges (`keys`), so such a condition is a range of an
index. More rows than those for which it holds lie in there, and it is asked again of each.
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
    """For `shape operator value`: what the value's edges say about where the shape is.

    The shape's left edge, or its right one where `of_right` says so, does not lie before `low`; its left edge does not
    lie behind `high`.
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
    """The left or right edge of a shape, as a limit for those of others; `of_right`: for their right edges."""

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
    """(place, btree strategy, limit) of the side that has a place: a column, or an expression of an index."""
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
