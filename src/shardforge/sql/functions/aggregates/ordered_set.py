"""Ordered-set (percentile_cont, percentile_disc, mode) and hypothetical-set (rank, ...) aggregates.

Input arrives sorted in WITHIN GROUP order, without NULLs. It may not fit in memory, so it is read once and not
retained. A hypothetical-set aggregate is computed from the number of rows that precede the hypothetical row.

Source: PostgreSQL 15, src/backend/utils/adt/orderedsetaggs.c.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import groupby
from typing import Any

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import each
from shardforge.sql.functions.datetime.intervals import interval_mi, interval_mul, interval_pl
from shardforge.sql.types import oids
from shardforge.sql.types.collation.values import Order, comparable
from shardforge.sql.types.registry import is_array
from shardforge.sql.types.values import Array

OrderedSet = Callable[..., Any]
"""Takes an iterator over the sorted values, their count and the direct arguments, and returns the result."""
Between = Callable[[Any, Any, float], Any]


def ordered_set(name: str, arg_types: tuple[int, ...], order: Order = "") -> OrderedSet | None:
    """The implementation of an ordered-set aggregate, or None. The types of direct arguments come first."""
    if name == "mode":
        return _mode(arg_types[0], order)
    if name == "percentile_disc":
        return _percentile(None, arg_types[0])
    if name == "percentile_cont":
        interpolate = {oids.FLOAT8: _between_floats, oids.INTERVAL: _between_intervals}.get(arg_types[1])
        return None if interpolate is None else _percentile(interpolate, arg_types[0])
    return None


def _checked(fraction: float) -> float:
    if math.isnan(fraction) or not 0 <= fraction <= 1:
        raise QueryError(f"percentile value {fraction:g} is not between 0 and 1", "22003")
    return fraction


def _values_at(values: Iterator[Any], positions: Iterable[float]) -> Mapping[int, Any]:
    """Return the values at these positions. A fractional position selects the values on both sides."""
    wanted = {rounded(position) for position in positions for rounded in (math.floor, math.ceil)}
    numbered = zip(range(max(wanted, default=-1) + 1), values, strict=False)
    return {at: value for at, value in numbered if at in wanted}


def _between_floats(low: float, high: float, proportion: float) -> float:
    return low + (proportion * (high - low))


def _between_intervals(low: Any, high: Any, proportion: float) -> Any:
    return interval_pl(low, interval_mul(interval_mi(high, low), proportion))


def _percentile(interpolate: Between | None, direct_type: int) -> OrderedSet:
    """Build percentile_cont, which interpolates with `interpolate`, or percentile_disc if `interpolate` is None."""

    def place_of(fraction: float, count: int) -> float:
        _checked(fraction)
        return max(math.ceil(fraction * count), 1) - 1 if interpolate is None else fraction * (count - 1)

    def picked(by_position: Mapping[int, Any], position: float) -> Any:
        first, second = math.floor(position), math.ceil(position)
        if interpolate is None or first == second:
            return by_position[first]
        return interpolate(by_position[first], by_position[second], position - first)

    def one(values: Iterator[Any], count: int, fraction: float | None) -> Any:
        if fraction is None:
            return None
        position = place_of(fraction, count)
        return picked(_values_at(values, [position]), position) if count else None

    def many(values: Iterator[Any], count: int, fractions: Array | None) -> Any:
        if fractions is None or not count:
            return None
        positions = [None if fraction is None else place_of(fraction, count) for fraction in each(fractions.elements)]
        by_position = _values_at(values, (position for position in each(positions) if position is not None))
        found = (None if position is None else picked(by_position, position) for position in each(positions))
        return Array(found, fractions.dims, fractions.lower)

    return many if is_array(direct_type) else one


def _mode(oid: int, order: Order) -> OrderedSet:
    key = comparable(order, oid)

    def most_frequent(values: Iterator[Any], _count: int) -> Any:
        best, best_count = None, 0
        for _, group in groupby(values, key):
            first, count = next(group), 1 + sum(1 for _ in group)  # noqa: B031 - takes the first, counts the rest
            if count > best_count:
                best, best_count = first, count
        return best

    return most_frequent


HypotheticalSet = Callable[[int, int, int, int], Any]


def hypothetical_set(name: str) -> HypotheticalSet | None:
    """Return the function for rank, dense_rank, percent_rank or cume_dist of a hypothetical row.

    It takes four counts: all rows, rows before the hypothetical row, its peers, and distinct rows before it.
    """
    return _HYPOTHETICAL.get(name)


_HYPOTHETICAL: dict[str, HypotheticalSet] = {
    "rank": lambda total, before, peers, distinct: before + 1,
    "dense_rank": lambda total, before, peers, distinct: distinct + 1,
    "percent_rank": lambda total, before, peers, distinct: before / total if total else 0.0,
    "cume_dist": lambda total, before, peers, distinct: (before + peers + 1) / (total + 1),
}
