"""Where a shard is cut: at a key that leaves about as many bytes on either side. `forecast` weighs its work.

A boundary is the shortest prefix of the first key above it that no key below it has, so it is no row's own key. Rows
with one shard key stay together where that is possible: `g/` keys are cut between two hashes of shard keys, unless
there is none near enough to the middle, because one value has outgrown the shard.
PURE. Source: the suffix truncation of B-trees (Bayer and Unterauer, Prefix B-trees, 1977), for the boundaries.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

_HASHED = 3
"""Bytes of a `g/` key up to the end of the hash (see `keys`)."""
_TABLE = 5
"""Bytes of an `r/` key up to the end of the table's number."""
NEAR = 0.25
"""How far from the middle, as a share of all bytes, a boundary may be that is better in another way."""
CANDIDATES = 512
AHEAD_SHARE = 0.6
"""A shard that is cut before its rows come is to be this full with them. Their size is only an estimate."""
FULL_SHARE = 0.9


class Candidate(NamedTuple):
    """A boundary, and how many bytes lie below it."""

    at: bytes
    below: int

    @property
    def keeps_together(self) -> bool:
        """Whether no shard key's rows are on both sides."""
        return not self.at.startswith(b"g") or len(self.at) <= _HASHED

    @property
    def is_between_tables(self) -> bool:
        """Whether it is where a range-sharded table begins."""
        return self.at.startswith(b"r") and len(self.at) <= _TABLE


def boundary(below: bytes, above: bytes) -> bytes:
    """The shortest key that is above `below` and not above `above`, which is the greater one and no longer version."""
    assert below < above, "keys in order"
    shared = next(
        (place for place, (a, b) in enumerate(zip(below, above, strict=False)) if a != b),
        len(below),
    )
    return above[: shared + 1]


class Survey:
    """The keys of a shard, seen in order, with the bytes that each takes."""

    def __init__(self, expected: int) -> None:
        """`expected`: about how many bytes there are."""
        self.total = 0
        self.candidates: list[Candidate] = []
        self._step = max(1, expected // CANDIDATES)
        self._due = 1
        self._together_due = 1
        self._last = b""

    def add(self, key: bytes, size: int) -> None:
        """A key, or another version of the last one."""
        last = self._last
        if key != last:
            if last:
                self._consider(last, key)
            self._last = key
        self.total += size

    def _consider(self, below: bytes, above: bytes) -> None:
        whole = _TABLE if above.startswith(b"r") else _HASHED
        together = above[:whole] != below[:whole]
        if self.total >= self._due or (together and self.total >= self._together_due):
            self.candidates.append(Candidate(boundary(below, above), self.total))
            self._due = self.total + self._step
            if together:
                self._together_due = self._due


def near_middle(candidates: Sequence[Candidate], total: int, start: bytes, end: bytes) -> list[Candidate]:
    """The boundaries inside (start, end) that balance well enough, and part no shard key's rows."""
    return [
        candidate
        for candidate in candidates
        if start < candidate.at < end and candidate.keeps_together and abs(candidate.below - total / 2) <= NEAR * total
    ]


def choose(candidates: Sequence[Candidate], total: int, start: bytes, end: bytes) -> bytes | None:
    """The boundary inside (start, end) that balances best; None: there is none, as of a single key."""
    among = near_middle(candidates, total, start, end) or [one for one in candidates if start < one.at < end]
    best = min(among, key=lambda candidate: (abs(candidate.below - total / 2), candidate.at), default=None)
    return None if best is None else best.at


def before_filling(marks: Sequence[tuple[bytes, int]], start: bytes, end: bytes, limit: int) -> bytes | None:
    """The boundary for a shard that is about to get more than `limit` bytes; None: they fit.

    `marks` are keys in the order in which they will come, each with the bytes from the first one up to it.
    """
    inside = []
    for (below, _), (above, size) in pairwise(marks):
        if not below < above < end:
            break
        if not above.startswith(below):  # the marks come from a client, and no boundary may continue a key
            inside.append(Candidate(boundary(below, above), size))
    if not inside or inside[-1].below <= FULL_SHARE * limit:
        return None
    return choose(inside, int(2 * AHEAD_SHARE * limit), start, end)
