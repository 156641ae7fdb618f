"""Chooses a split key that divides a shard's bytes about evenly. `forecast` accounts for its load.

A `Survey` reads the shard's keys in order and collects candidate boundaries, and `choose` picks one near the middle.
The boundary between two adjacent keys is the shortest prefix of the upper key that is greater than the lower key, so
it is never a row's own key.

Keys of hash-sharded tables start with `g/` and the hash of their shard key, and keys of range-sharded tables with `r/`
and the table number. Rows with the same shard key stay together if possible: `g/` keys are split between two hashes,
unless one shard key has grown so large that no such boundary is near the middle.

PURE. Source: the suffix truncation of B-trees (Bayer and Unterauer, Prefix B-trees, 1977), for the boundaries.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

_HASH_PREFIX_BYTES = 3
"""The length of a `g/` key up to the end of the hash (see `keys`)."""
_TABLE_PREFIX_BYTES = 5
"""The length of an `r/` key up to the end of the table number."""
NEAR = 0.25
"""How far an otherwise preferable boundary may be from the middle, as a fraction of all bytes."""
CANDIDATES = 512
AHEAD_SHARE = 0.6
"""The target fill of a shard that is split before its rows arrive. Their size is only an estimate."""
FULL_SHARE = 0.9


class Candidate(NamedTuple):
    """A boundary, and how many bytes lie below it."""

    at: bytes
    below: int

    @property
    def keeps_together(self) -> bool:
        """Whether the boundary keeps the rows of every shard key on one side."""
        return not self.at.startswith(b"g") or len(self.at) <= _HASH_PREFIX_BYTES

    @property
    def is_between_tables(self) -> bool:
        """Whether the boundary is at the start of a range-sharded table."""
        return self.at.startswith(b"r") and len(self.at) <= _TABLE_PREFIX_BYTES


def boundary(below: bytes, above: bytes) -> bytes:
    """The shortest key k with below < k <= above. `above` must be greater than `below`, and not an extension of it."""
    assert below < above, "keys in order"
    shared = next(
        (place for place, (a, b) in enumerate(zip(below, above, strict=False)) if a != b),
        len(below),
    )
    return above[: shared + 1]


class Survey:
    """Collects candidate boundaries from a shard's keys and their sizes, which are added in key order."""

    def __init__(self, expected: int) -> None:
        """`expected` is the estimated total size in bytes."""
        self.total = 0
        self.candidates: list[Candidate] = []
        self._step = max(1, expected // CANDIDATES)
        self._due = 1
        self._together_due = 1
        self._last = b""

    def add(self, key: bytes, size: int) -> None:
        """Add a key, or another version of the previous key."""
        last = self._last
        if key != last:
            if last:
                self._consider(last, key)
            self._last = key
        self.total += size

    def _consider(self, below: bytes, above: bytes) -> None:
        prefix_bytes = _TABLE_PREFIX_BYTES if above.startswith(b"r") else _HASH_PREFIX_BYTES
        together = above[:prefix_bytes] != below[:prefix_bytes]
        if self.total >= self._due or (together and self.total >= self._together_due):
            self.candidates.append(Candidate(boundary(below, above), self.total))
            self._due = self.total + self._step
            if together:
                self._together_due = self._due


def near_middle(candidates: Sequence[Candidate], total: int, start: bytes, end: bytes) -> list[Candidate]:
    """The boundaries inside (start, end) that are near the middle and keep each shard key's rows together."""
    return [
        candidate
        for candidate in candidates
        if start < candidate.at < end and candidate.keeps_together and abs(candidate.below - total / 2) <= NEAR * total
    ]


def choose(candidates: Sequence[Candidate], total: int, start: bytes, end: bytes) -> bytes | None:
    """The most balanced boundary inside (start, end). None if there is none, as in a shard with a single key."""
    eligible = near_middle(candidates, total, start, end) or [one for one in candidates if start < one.at < end]
    best = min(eligible, key=lambda candidate: (abs(candidate.below - total / 2), candidate.at), default=None)
    return None if best is None else best.at


def before_filling(marks: Sequence[tuple[bytes, int]], start: bytes, end: bytes, limit: int) -> bytes | None:
    """Choose a boundary for a shard that is about to receive more than `limit` bytes. None if the data fits.

    `marks` are keys in the order in which they will arrive, each with the cumulative bytes from the first one.
    """
    inside = []
    for (below, _), (above, size) in pairwise(marks):
        if not below < above < end:
            break
        if not above.startswith(below):  # the marks come from a client, and a boundary must not extend a key
            inside.append(Candidate(boundary(below, above), size))
    if not inside or inside[-1].below <= FULL_SHARE * limit:
        return None
    return choose(inside, int(2 * AHEAD_SHARE * limit), start, end)
