"""Sorts large lists in portions, because a single call of `sorted` would block the event loop."""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Sequence
from operator import itemgetter
from typing import Any, Final

from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import each, parts, yield_point

AT_ONCE: Final = 10_000
"""Values sorted in one call, for types that Python compares quickly. This takes about 3 ms."""
SLOW_AT_ONCE: Final = 1_000
"""Values sorted in one call for all other types, whose comparisons can call functions."""
_FAST: Final = frozenset({int, float, str, bytes})
_FIRST: Final = itemgetter(0)
SAMPLED: Final = 16
"""Sampled values per portion, so that the portions have similar sizes."""


def order_of(by: Sequence[Any], *, descending: bool = False) -> Sequence[int]:
    """Return the indexes of the values in stable sorted order.

    A large input is first partitioned by pivots taken from a sample. Values equal to a pivot need no further sorting.
    """
    at_once = AT_ONCE if by and type(by[0]) in _FAST else SLOW_AT_ONCE
    if len(by) <= at_once:
        return sorted(range(len(by)), key=by.__getitem__, reverse=descending)
    chosen = by[:: at_once // (2 * SAMPLED)]
    sample = [chosen[at] for at in order_of(chosen)]
    limits: list[Any] = []
    for value in sample[SAMPLED::SAMPLED]:
        if not limits or limits[-1] != value:
            limits.append(value)
    # Use arrays, because the garbage collector takes 60 ms to traverse a list of a million scattered integers.
    divided = [array("q") for _ in range(2 * len(limits) + 1)]
    for part in parts(range(len(by))):
        for at in part:
            value = by[at]
            place = bisect_left(limits, value)
            equal = place < len(limits) and limits[place] == value
            divided[2 * place + equal].append(at)
    order = array("q")
    for number in range(len(divided))[:: -1 if descending else 1]:
        portion, divided[number] = divided[number], array("q")
        order.extend(portion if number % 2 else sorted(portion, key=by.__getitem__, reverse=descending))
        yield_point()
    return order


def put_in_order(rows: list[Any], order: Sequence[int]) -> None:
    """Reorder `rows` in place by the indexes in `order`, yielding to other sessions between portions."""
    before, place = Pile(each(rows)), 0
    for places in parts(order):
        rows[place : place + len(places)] = [before[at] for at in places]
        place += len(places)


def sort_by_first(rows: list[Any]) -> None:
    """Sort tuples by their first element. The sort is stable."""
    if len(rows) <= SLOW_AT_ONCE:
        rows.sort(key=_FIRST)
    else:
        put_in_order(rows, order_of(Pile(row[0] for row in each(rows))))
