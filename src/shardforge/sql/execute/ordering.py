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
SLOW_SORT_BATCH: Final = 1_000
"""Values sorted in one call for all other types, whose comparisons can call functions."""
_FAST: Final = frozenset({int, float, str, bytes})
_FIRST: Final = itemgetter(0)
SAMPLED: Final = 16
"""Sampled values per portion, so that the portions have similar sizes."""


def order_of(values: Sequence[Any], *, descending: bool = False) -> Sequence[int]:
    """Return the indexes of the values in stable sorted order.

    A large input is first partitioned by pivots taken from a sample. Values equal to a pivot need no further sorting.
    """
    batch_size = AT_ONCE if values and type(values[0]) in _FAST else SLOW_SORT_BATCH
    if len(values) <= batch_size:
        return sorted(range(len(values)), key=values.__getitem__, reverse=descending)
    chosen = values[:: batch_size // (2 * SAMPLED)]
    sample = [chosen[at] for at in order_of(chosen)]
    pivots: list[Any] = []
    for value in sample[SAMPLED::SAMPLED]:
        if not pivots or pivots[-1] != value:
            pivots.append(value)
    # Use arrays, because the garbage collector takes 60 ms to traverse a list of a million scattered integers.
    buckets = [array("q") for _ in range(2 * len(pivots) + 1)]
    for part in parts(range(len(values))):
        for at in part:
            value = values[at]
            pivot_index = bisect_left(pivots, value)
            equal = pivot_index < len(pivots) and pivots[pivot_index] == value
            buckets[2 * pivot_index + equal].append(at)
    order = array("q")
    for number in range(len(buckets))[:: -1 if descending else 1]:
        portion, buckets[number] = buckets[number], array("q")
        order.extend(portion if number % 2 else sorted(portion, key=values.__getitem__, reverse=descending))
        yield_point()
    return order


def put_in_order(rows: list[Any], order: Sequence[int]) -> None:
    """Reorder `rows` in place by the indexes in `order`, yielding to other sessions between portions."""
    original, start = Pile(each(rows)), 0
    for indexes in parts(order):
        rows[start : start + len(indexes)] = [original[at] for at in indexes]
        start += len(indexes)


def sort_by_first(rows: list[Any]) -> None:
    """Sort tuples by their first element. The sort is stable."""
    if len(rows) <= SLOW_SORT_BATCH:
        rows.sort(key=_FIRST)
    else:
        put_in_order(rows, order_of(Pile(row[0] for row in each(rows))))
