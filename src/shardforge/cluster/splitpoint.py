"""Where a shard is cut: at a key that leaves about as many bytes, or as many requests, on either side.

A boundary is the shortest prefix of the first key above it that no key below it has, so it is no row's own key. Rows
with one shard key stay together where that is possible: `g/` keys are cut between two hashes of shard keys, unless
there is none near enough to the middle, because one value has outgrown the shard.
A cut for load lies between two range-sharded tables where it can, so that a row stays with the entries of its indexes.
PURE. Source: the suffix truncation of B-trees (Bayer and Unterauer, Prefix B-trees, 1977), for the boundaries.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

SAMPLE_MIN = 64
"""A sample of fewer keys says nothing of where the load lies."""
_HASHED = 3
"""Bytes of a `g/` key up to the end of the hash (see `keys`)."""
_TABLE = 5
"""Bytes of an `r/` key up to the end of the table's number."""
_ROWS = b"\0\0\0\1"
"""What follows them in the key of a row: the number of the primary index."""
NEAR = 0.25
"""How far from the middle, as a share of all bytes or requests, a boundary between shard keys or tables may be."""
FAR = 0.35
"""How far a boundary between tables may be where there is no nearer one. A smaller part is not worth a shard."""
ROWS_SHARE = 0.1
"""A table whose rows get less of its requests is busy in its indexes, so these may be cut whatever the rows do."""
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
        together = above[:_HASHED] != below[:_HASHED]
        if self.total >= self._due or (together and self.total >= self._together_due):
            self.candidates.append(Candidate(boundary(below, above), self.total))
            self._due = self.total + self._step
            if together:
                self._together_due = self._due


def choose(candidates: Sequence[Candidate], total: int, start: bytes, end: bytes) -> bytes | None:
    """The boundary inside (start, end) that balances best; None: there is none, as of a single key."""
    inside = [candidate for candidate in candidates if start < candidate.at < end]

    def off(candidate: Candidate) -> tuple[float, bytes]:
        return abs(candidate.below - total / 2), candidate.at

    together = [
        candidate
        for candidate in inside
        if candidate.keeps_together and abs(candidate.below - total / 2) <= NEAR * total
    ]
    best = min(together or inside, key=off, default=None)
    return None if best is None else best.at


def before_filling(marks: Sequence[tuple[bytes, int]], start: bytes, end: bytes, limit: int) -> bytes | None:
    """The boundary for a shard that is about to get more than `limit` bytes; None: they fit.

    `marks` are keys in the order in which they will come, each with the bytes from the first one up to it.
    """
    inside = []
    for (below, _), (above, size) in pairwise(marks):
        if not below < above < end:
            break
        inside.append(Candidate(boundary(below, above), size))
    if not inside or inside[-1].below <= FULL_SHARE * limit:
        return None
    return choose(inside, int(2 * AHEAD_SHARE * limit), start, end)


def halving(sample: Sequence[bytes], start: bytes, end: bytes) -> bytes | None:
    """The boundary inside (start, end) that divides the requests best, of which `sample` is one, the oldest first.

    It lies between two tables if that about halves them, or else where they halve. If neither can be had, it takes
    whole tables away from the one in the middle. None where no cut helps: most requests are for one shard key's rows,
    or for a table whose keys only grow or shrink.
    """
    total = len(sample)
    if total < SAMPLE_MIN:
        return None
    appended = _appended_tables(sample)
    candidates = (
        Candidate(boundary(below, above), place)
        for place, (below, above) in enumerate(pairwise(sorted(sample)), start=1)
        if below != above and not (below[:_TABLE] == above[:_TABLE] and below[:_TABLE] in appended)
    )
    possible = [one for one in candidates if one.keeps_together and start < one.at < end]
    between = [one for one in possible if one.is_between_tables]
    for among, farthest in ((between, NEAR), (possible, NEAR), (between, FAR)):
        at = choose([one for one in among if abs(one.below - total / 2) <= farthest * total], total, start, end)
        if at is not None and _lasts(at, sample):
            return at
    return None


def _lasts(at: bytes, sample: Sequence[bytes]) -> bool:
    """Whether the latest requests still lie on both sides of a boundary."""
    latest = sample[-len(sample) // 4 :]
    return 0.1 < sum(key < at for key in latest) / len(latest) < 0.9


def _appended_tables(sample: Sequence[bytes]) -> set[bytes]:
    """The prefixes of the range-sharded tables whose requested rows move on in one direction, or are a single one.

    No cut divides such rows. One among the table's indexes would only make each of its commits cross two shards.
    """
    tables: dict[bytes, list[bytes]] = {}
    for key in sample:
        if key.startswith(b"r"):
            tables.setdefault(key[:_TABLE], []).append(key)
    found = set()
    for table, keys in tables.items():
        rows = [key for key in keys if key.startswith(_ROWS, _TABLE)]
        if len(rows) >= ROWS_SHARE * len(keys) and not _lasts(sorted(rows)[len(rows) // 2], rows):
            found.add(table)
    return found
