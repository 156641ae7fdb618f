"""Approximates any number of keys by a bounded set of spans, and defines locks on such spans. PURE.

This bounds the memory needed to track the keys and locks of a very large transaction. When there are too many spans,
the closest ones are merged.

Invariant: the spans cover every key that was added. They may cover other keys too.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from itertools import islice
from operator import itemgetter
from typing import Final, NamedTuple

from shardforge import limits
from shardforge.encoding.keys import prefix_end
from shardforge.ids import Bounds
from shardforge.scheduler.yielding import yield_point
from shardforge.shard.locks.locks import LockStrength

INDEX_PREFIX_BYTES: Final = 11
"""The length of the prefix that is shared by all keys of one bucket, table and index (see `keys`)."""
SPANS_MAX: Final = limits.declare(__name__, "SPANS_MAX", 4096, small=4)
BOUND_BYTES: Final = 48
"""Bounds are truncated to this length, so that long keys take no more memory than short ones."""
KEYS_A_STEP: Final = limits.declare(__name__, "KEYS_A_STEP", 2048, small=3)

_START: Final = itemgetter(0)
_END: Final = itemgetter(1)
_INDEX_PREFIX: Final = itemgetter(slice(INDEX_PREFIX_BYTES))


class KeySpans:
    """A sorted list of non-overlapping spans."""

    def __init__(self, bounds: Iterable[Bounds] = ()) -> None:
        self.bounds = list(bounds)

    def add(self, keys: Iterable[bytes]) -> None:
        """Widen the spans to cover these keys too. May yield."""
        remaining = iter(keys)
        while batch := sorted(islice(remaining, KEYS_A_STEP)):
            self.widen(bounds_of(batch))
            yield_point()

    def widen(self, new: Iterable[Bounds]) -> None:
        """Add spans. The cost is proportional to their number, unless the result has to be coarsened."""
        bounds = self.bounds
        for start, end in new:
            low, high = bisect_left(bounds, start, key=_END), bisect_right(bounds, end, key=_START)
            bounds[low:high] = [
                (min(start, bounds[low][0]), max(end, bounds[high - 1][1])) if low < high else (start, end)
            ]
        self.coarsen(SPANS_MAX)

    def coarsen(self, count: int) -> None:
        """Merge the closest spans until at most `count` are left."""
        while len(self.bounds) > count:
            self.bounds = _halved(self.bounds)

    def covers(self, key: bytes) -> bool:
        """Whether the key lies in one of the spans."""
        at = bisect_right(self.bounds, key, key=_END)
        return at < len(self.bounds) and self.bounds[at][0] <= key

    def first_in(self, start: bytes, end: bytes) -> bytes | None:
        """Return the first covered key in [start, end), or None."""
        at = bisect_right(self.bounds, start, key=_END)
        return max(start, self.bounds[at][0]) if at < len(self.bounds) and self.bounds[at][0] < end else None

    def within(self, start: bytes, end: bytes) -> list[Bounds]:
        """The parts of the spans that lie in [start, end)."""
        return [(max(low, start), min(high, end)) for low, high in self.bounds if low < end and start < high]

    def drop_below(self, key: bytes) -> None:
        """Remove all coverage below `key`."""
        del self.bounds[: bisect_right(self.bounds, key, key=_END)]
        if self.bounds:
            self.bounds[0] = max(key, self.bounds[0][0]), self.bounds[0][1]


class SpanLock(NamedTuple):
    """Row locks of one strength, tracked as spans instead of individual keys."""

    strength: LockStrength
    only_written: bool
    """If true, the lock applies only to keys with an intent of its transaction. Otherwise, to every key with a row."""
    bounds: Sequence[Bounds]


def bounds_of(keys: Sequence[bytes]) -> list[Bounds]:
    """Return one span for each bucket, table and index among the sorted `keys`. It uses binary search."""
    found: list[Bounds] = []
    at = 0
    while at < len(keys):
        first = keys[at]
        at = bisect_right(keys, first[:INDEX_PREFIX_BYTES], at, key=_INDEX_PREFIX)
        found.append(bounds_around(first, keys[at - 1]))
    return found


def bounds_around(first: bytes, last: bytes) -> Bounds:
    """Return a span with short bounds that contains both keys and every key that they are a prefix of."""
    return first[:BOUND_BYTES], prefix_end(last[:BOUND_BYTES])


def _gap(end: bytes, start: bytes) -> int:
    return int.from_bytes(start.ljust(BOUND_BYTES, b"\x00")) - int.from_bytes(end.ljust(BOUND_BYTES, b"\x00"))


def _joined(spans: Sequence[Bounds], gap_max: int) -> list[Bounds]:
    """Merge the sorted spans that overlap or are separated by a gap of at most `gap_max`."""
    found = [spans[0]]
    for span in spans:
        start, end = found[-1]
        if span[0] <= end or (gap_max and _gap(end, span[0]) <= gap_max):
            found[-1] = start, max(end, span[1])
        else:
            found.append(span)
    return found


def _halved(spans: Sequence[Bounds]) -> list[Bounds]:
    """Close the narrower half of the gaps. Gaps within a table are narrower than gaps between tables."""
    gaps = sorted(_gap(spans[at - 1][1], spans[at][0]) for at in range(1, len(spans)))
    return _joined(spans, max(1, gaps[len(gaps) // 2]))
