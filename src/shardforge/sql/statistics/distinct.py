"""Estimates the number of distinct values in a table from a sample. PURE.

A sample consists of *blocks* of adjacent rows. Equal values are often adjacent too, like the order id in the lines of
one order, so counting rows would suggest that the table has few values. Instead, a value is counted once per block, and
not at all if its run continues past the end of the block. The result is a sample of the table's runs of equal values,
rather than of its rows.

The number of values that the sample missed is estimated from the numbers of values seen once, twice and three times.

Sources: Chaudhuri, Das and Srivastava, Effective use of block-level sampling in statistics estimation, 2004; Chao and
Lin, Nonparametric lower bounds for species richness under sampling without replacement, 2012; Efron and Thisted,
Estimating the number of unseen species, 1976.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Hashable, Sequence
from typing import Final, NamedTuple

_TAIL_WEIGHT: Final = 0.7
"""The estimate is a weighted geometric mean of a lower and an upper bound. This is the upper bound's full weight.

This value minimizes the worst error over Zipf, power and log-normal distributions.
"""
_TRUSTED: Final = 30
"""The upper bound gets half of its full weight when this many values were seen twice, and less with fewer."""

END: Final = object()


class Series(NamedTuple):
    """The values of a column in one block of a sample. None is NULL."""

    values: Sequence[Hashable]
    weight: float
    following: Hashable = None
    """The value after the block: `END` if there is no next row, None if it is NULL or outside a partial index."""


def distinct_values(blocks: Sequence[Series], *, independent: bool) -> float:
    """Estimate the table's distinct non-NULL values. `independent` means that rows were sampled individually."""
    counts: Counter[Hashable] = Counter()
    seen: set[Hashable] = set()
    population = 0.0
    for values, weight, following in blocks:
        seen.update(values)
        known = [value for value in values if value is not None]
        stretch = 1.0
        if not independent and following is None and len(known) > 1:  # use the last value as the following one
            following, stretch = known[-1], len(known) / (len(known) - 1)
        ended = known if independent else set(known) - {following}
        counts.update(ended)
        population += weight * stretch * len(ended)
    seen.discard(None)
    return float(round(max(len(seen), _estimate(Counter(counts.values()), population))))


def _estimate(frequencies: Counter[int], population: float) -> float:
    """Estimate the number of distinct values among `population` occurrences.

    `frequencies` counts the values that the sample saw once, twice and so on.
    """
    seen, sampled = frequencies.total(), sum(times * values for times, values in frequencies.items())
    once, twice, thrice = frequencies[1], frequencies[2], frequencies[3]
    if once < 2 or sampled >= population:
        return seen
    unsampled_ratio = population / sampled - 1
    lower_bound = once * (once - 1) / (2 * twice + once / unsampled_ratio)
    skewed = max(lower_bound, _unseen_in_tail(once, twice, thrice, unsampled_ratio))
    trust = _TAIL_WEIGHT * twice / (twice + _TRUSTED)
    return min(population, seen + lower_bound * math.pow(skewed / lower_bound, trust))


def _unseen_in_tail(once: int, twice: int, thrice: int, rest: float) -> float:
    """Estimate the new values in `rest` times as many additional rows, assuming gamma-distributed value frequencies.

    That model includes Zipf's law, but has a longer tail than real data, so the result is an upper bound.
    """
    if not twice:
        return 0.0
    first, second = 2 * twice / once, 3 * thrice / twice
    spread = min(1.0, second - first)
    if spread <= 0:
        return 0.0
    shape = first / spread - 1
    growth = math.log1p(spread * rest)
    return once / spread * (growth if abs(shape) < 1e-6 else -math.expm1(-shape * growth) / shape)
