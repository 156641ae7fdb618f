"""Predicts what a cut would gain: the work of a shard's leader, divided by that of the busier leader afterwards. PURE.

A commit that the cut divides costs more than before. The smaller part is written as intents first, and both leaders get
further calls. So a cut through most transactions gains nothing, however evenly it divides the keys.
A gain counts only if the older and the newer half of the sample both have it. That rules out keys that only grow.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from shardforge.cluster.splitpoint import Candidate, boundary, choose, near_middle
from shardforge.scheduler.yielding import yield_point
from shardforge.shard.leader.work_sample import Piece

# The prices are rough, and their unit is a written key.
_REQUEST: Final = 2.0
"""A key that is read or locked, with its share of a call."""
_CALL: Final = 2.0
_COMMIT: Final = 4.0
_INTENTS: Final = 2
"""Writes cost this many times as much as intents."""

GAIN_MIN: Final = 1.5
"""Predictions were up to half too hopeful. So a cut that promises this at least loses nothing."""
KEYS_MIN: Final = 64
"""A sample of fewer keys says nothing of where the load lies."""
CUTS_MAX: Final = 64
ALIKE: Final = 0.95
"""Gains within this share of the best one differ only by the sample's chance."""


class Forecast(NamedTuple):
    """The best cut for a shard's load. `at` is empty if there is none."""

    at: bytes = b""
    gain: float = 1.0
    has_headroom: bool = False
    """Whether the leader could still carry more by gathering more commits in each turn."""

    def pays(self, *, is_ordered: bool) -> bool:
        """Whether to split. `is_ordered`: the shard is above `sharding.max_shard_load`, so it counts as full."""
        return self.gain >= GAIN_MIN and (is_ordered or not self.has_headroom)


def forecast(sample: Sequence[Piece], start: bytes, end: bytes, *, gathers_most: bool) -> Forecast:
    """The cut inside (start, end) that gains most. `gathers_most`: the leader's turns have their longest gap."""
    keys = sorted([key for piece in sample for key in piece.keys])
    if len(keys) < KEYS_MIN:
        return Forecast()
    between = [
        Candidate(boundary(below, above), place)
        for place, (below, above) in enumerate(pairwise(keys), start=1)
        if not above.startswith(below)
    ]
    best = _best(sample, [one for one in between if one.keeps_together and start < one.at < end])
    if not best:
        return Forecast()
    cut = min(best, key=lambda one: (not one.is_between_tables, -best[one]))  # a row stays with its entries
    commits = _work([piece for piece in sample if piece.locked is not None], b"")
    return Forecast(cut.at, best[cut], not gathers_most and 2 * commits >= _work(sample, b""))


def cut_for_size(
    sample: Sequence[Piece], candidates: Sequence[Candidate], total: int, start: bytes, end: bytes
) -> bytes | None:
    """Of the cuts near the middle of a shard's bytes, one that suits its work. None: there is no cut at all."""
    near = near_middle(candidates, total, start, end)
    if not near or sum([len(piece.keys) for piece in sample]) < KEYS_MIN:
        return choose(candidates, total, start, end)
    best = list(_best(sample, near))
    return choose([one for one in best if one.is_between_tables] or best, total, start, end)


def _best(sample: Sequence[Piece], candidates: Sequence[Candidate]) -> dict[Candidate, float]:
    """The candidates that gain about the most, with their gains. Of many it tries some, and those between tables."""
    tried = [*_thinned(candidates), *_thinned([one for one in candidates if one.is_between_tables])]
    halves = [half for half in (sample[: len(sample) // 2], sample[len(sample) // 2 :]) if _work(half, b"")]
    before = [_work(half, b"") for half in halves]
    gains: dict[Candidate, float] = {}
    for candidate in tried:
        gains[candidate] = min(work / _work(half, candidate.at) for work, half in zip(before, halves, strict=True))
        yield_point()
    least = ALIKE * max(gains.values(), default=0.0)
    return {candidate: gain for candidate, gain in gains.items() if gain >= least}


def _thinned(candidates: Sequence[Candidate]) -> Sequence[Candidate]:
    """About `CUTS_MAX` of them, evenly spread over what lies below them."""
    if len(candidates) <= CUTS_MAX:
        return candidates
    return list({one.below * CUTS_MAX // candidates[-1].below: one for one in reversed(candidates)}.values())


def _work(pieces: Iterable[Piece], at: bytes) -> float:
    """The work of the busier leader after a cut. With an empty key it is that of the whole shard."""
    left = right = 0.0
    for keys, weight, locked in pieces:
        place = bisect_left(keys, at)
        below, above = weight * place, weight * (len(keys) - place)
        if locked is None:
            left += _REQUEST * below
            right += _REQUEST * above
            continue
        # The part with most writes has the commit record, and needs no intents.
        left += below and (_COMMIT + below) * (1 if below > above else _INTENTS)
        right += above and (_COMMIT + above) * (_INTENTS if below > above else 1)
        if (below or (locked and locked[0] < at)) and (above or (locked and locked[-1] >= at)):
            left += 2 * _CALL
            right += 2 * _CALL
    return max(left, right)
