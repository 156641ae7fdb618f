"""Predicts the gain of splitting a shard at a given key (a "cut"), from a sample of its requests. PURE.

The gain is the leader's current work divided by the work of the busier leader after the split. A commit that spans the
cut costs more than before: its smaller part is first written as intents (provisional writes), and both leaders receive
extra calls. A cut that divides most transactions therefore gains nothing, however evenly it divides the keys.

A gain counts only if both the older and the newer half of the sample show it. That rules out monotonically increasing
keys, whose load would all go to the upper shard.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from shardforge.cluster.splitpoint import Candidate, boundary, choose, near_middle
from shardforge.scheduler.yielding import yield_point
from shardforge.shard.leader.work_sample import SampledRequest

# The costs are rough estimates, in units of one written key.
_REQUEST: Final = 2.0
"""The cost of reading or locking a key, including its share of a call."""
_CALL: Final = 2.0
_COMMIT: Final = 4.0
_INTENTS: Final = 2
"""The cost multiplier for writes that go through intents."""

GAIN_MIN: Final = 1.5
"""The minimum predicted gain for a split. Predictions can be 50% too high, so this at least avoids a loss."""
KEYS_MIN: Final = 64
"""The minimum sample size. Fewer keys do not show how the load is distributed."""
CUTS_MAX: Final = 64
TIE_RATIO: Final = 0.95
"""Gains of at least this fraction of the best one are treated as equal, since they differ only by sampling noise."""


class Forecast(NamedTuple):
    """The best cut for a shard's load. `at` is empty if there is none."""

    at: bytes = b""
    gain: float = 1.0
    has_headroom: bool = False
    """Whether the leader could handle more load by batching more commits into each group commit."""

    def pays(self, *, is_ordered: bool) -> bool:
        """Whether to split.

        `is_ordered` means that the shard exceeds `sharding.max_shard_load` and counts as saturated.
        """
        return self.gain >= GAIN_MIN and (is_ordered or not self.has_headroom)


def forecast(sample: Sequence[SampledRequest], start: bytes, end: bytes, *, gathers_most: bool) -> Forecast:
    """Find the best cut inside (start, end). `gathers_most` means that the group commit interval is at its maximum."""
    keys = sorted([key for piece in sample for key in piece.keys])
    if len(keys) < KEYS_MIN:
        return Forecast()
    between = [
        Candidate(boundary(below, above), place)
        for place, (below, above) in enumerate(pairwise(keys), start=1)
        if not above.startswith(below)
    ]
    best = _best_cuts(sample, [one for one in between if one.keeps_together and start < one.at < end])
    if not best:
        return Forecast()
    cut = min(best, key=lambda one: (not one.is_between_tables, -best[one]))  # keep rows with their index entries
    commits = _work([piece for piece in sample if piece.locked is not None], b"")
    return Forecast(cut.at, best[cut], not gathers_most and 2 * commits >= _work(sample, b""))


def cut_for_size(
    sample: Sequence[SampledRequest], candidates: Sequence[Candidate], total: int, start: bytes, end: bytes
) -> bytes | None:
    """Choose the best cut for the load among those near the shard's midpoint by size. None if no cut exists."""
    near = near_middle(candidates, total, start, end)
    if not near or sum([len(request.keys) for request in sample]) < KEYS_MIN:
        return choose(candidates, total, start, end)
    best = list(_best_cuts(sample, near))
    return choose([one for one in best if one.is_between_tables] or best, total, start, end)


def _best_cuts(sample: Sequence[SampledRequest], candidates: Sequence[Candidate]) -> dict[Candidate, float]:
    """Return the nearly best candidates with their gains. If there are many, try a sample plus table boundaries."""
    tried = [*_subsample(candidates), *_subsample([one for one in candidates if one.is_between_tables])]
    halves = [half for half in (sample[: len(sample) // 2], sample[len(sample) // 2 :]) if _work(half, b"")]
    before = [_work(half, b"") for half in halves]
    gains: dict[Candidate, float] = {}
    for candidate in tried:
        gains[candidate] = min(work / _work(half, candidate.at) for work, half in zip(before, halves, strict=True))
        yield_point()
    threshold = TIE_RATIO * max(gains.values(), default=0.0)
    return {candidate: gain for candidate, gain in gains.items() if gain >= threshold}


def _subsample(candidates: Sequence[Candidate]) -> Sequence[Candidate]:
    """Sample about `CUTS_MAX` candidates, evenly spaced by the amount of data below them."""
    if len(candidates) <= CUTS_MAX:
        return candidates
    return list({one.below * CUTS_MAX // candidates[-1].below: one for one in reversed(candidates)}.values())


def _work(requests: Iterable[SampledRequest], at: bytes) -> float:
    """The work of the busier leader after a cut at `at`. An empty key gives the work of the whole shard."""
    left = right = 0.0
    for keys, weight, locked in requests:
        index = bisect_left(keys, at)
        below, above = weight * index, weight * (len(keys) - index)
        if locked is None:
            left += _REQUEST * below
            right += _REQUEST * above
            continue
        # The side with more writes holds the commit record, and needs no intents.
        left += below and (_COMMIT + below) * (1 if below > above else _INTENTS)
        right += above and (_COMMIT + above) * (_INTENTS if below > above else 1)
        if (below or (locked and locked[0] < at)) and (above or (locked and locked[-1] >= at)):
            left += 2 * _CALL
            right += 2 * _CALL
    return max(left, right)
