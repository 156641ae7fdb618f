"""The number of different values in a table, estimated from a sample. PURE.

Equal values often lie together, as the lines of an order do. A block of neighbours would then look like a table of few
values. So a value counts once in a block, and only where its run ends. This gives a sample of the table's runs.

The values that the sample has missed are estimated from those that it has once, twice and three times.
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
"""The place between the two bounds with the least worst error over Zipf, power and log-normal distributions."""
_TRUSTED: Final = 30
"""With this many values that were seen twice, the measured skew counts half."""

END: Final = object()


class Series(NamedTuple):
    """The values of a column in one block of a sample. None is NULL."""

    values: Sequence[Hashable]
    weight: float
    following: Hashable = None
    """The value behind the block: `END` where there is no row, None where it is NULL or does not count."""


def distinct_values(blocks: Sequence[Series], *, independent: bool) -> float:
    """About how many different values other than NULL the table has. `independent`: rows were chosen one by one."""
    counts: Counter[Hashable] = Counter()
    seen: set[Hashable] = set()
    population = 0.0
    for values, weight, following in blocks:
        seen.update(values)
        known = [value for value in values if value is not None]
        stretch = 1.0
        if not independent and following is None and len(known) > 1:  # the last value takes the place of the next
            following, stretch = known[-1], len(known) / (len(known) - 1)
        ended = known if independent else set(known) - {following}
        counts.update(ended)
        population += weight * stretch * len(ended)
    seen.discard(None)
    return float(round(max(len(seen), _estimate(Counter(counts.values()), population))))


def _estimate(frequencies: Counter[int], population: float) -> float:
    """`frequencies`: how many values were seen once, twice and so on. `population`: the number of all occurrences."""
    seen, sampled = frequencies.total(), sum(times * values for times, values in frequencies.items())
    once, twice, thrice = frequencies[1], frequencies[2], frequencies[3]
    if once < 2 or sampled >= population:
        return seen
    rest = population / sampled - 1
    at_least = once * (once - 1) / (2 * twice + once / rest)
    skewed = max(at_least, _unseen_in_tail(once, twice, thrice, rest))
    trust = _TAIL_WEIGHT * twice / (twice + _TRUSTED)
    return min(population, seen + at_least * math.pow(skewed / at_least, trust))


def _unseen_in_tail(once: int, twice: int, thrice: int, rest: float) -> float:
    """The new values in `rest` times as many rows again, if the rates of values follow a gamma distribution.

    That includes Zipf's law, which it continues further than real data does. So it is an upper bound.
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
