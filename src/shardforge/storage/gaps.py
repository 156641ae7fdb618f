"""Caches *gaps*, the key spans in which scans found only deleted rows, so that later scans can skip them.

Deleted rows are retained for readers at older timestamps, and RocksDB must step over their keys until it compacts them.
In a queue table, for example, every search for the next job first passes all recently finished jobs. A scan that has
passed many deleted rows therefore records the gap here.

Invariant: no reader at or after a gap's timestamp sees a row in it. A scan may record a gap only if it has seen every
version written in that span so far, and a row written there later splits the gap. No two gaps overlap.

PURE.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Final

from shardforge import limits
from shardforge.storage.hot_rows import HotRows
from shardforge.storage.vacancies import Vacancies

GAPS_MAX: Final = limits.declare(__name__, "GAPS_MAX", 512, small=4)
"""At this many gaps, adjacent ones are merged, and the least recently used are evicted down to half this number."""
UNMERGED_NEWEST: Final = 4
"""This many of the newest gaps are never merged with their neighbours.

A merged gap takes the later timestamp, so a reader with a slightly older snapshot could use neither part.
"""


class Gap:
    """A span [start, end) that has no row as of a timestamp.

    `noted` and `used` are when the gap was recorded and last used, on a clock that advances with each recorded gap.
    """

    def __init__(self, start: bytes, end: bytes, timestamp: int, noted: int, used: int) -> None:
        self.start = start
        self.end = end
        self.timestamp = timestamp
        self.noted = noted
        self.used = used


class Gaps:
    """The gaps of one shard, in key order."""

    def __init__(self) -> None:
        self._gaps: list[Gap] = []
        self._starts: list[bytes] = []
        self._clock = 0
        self.is_paused = False
        """Whether a thread is writing to the engine. No gap is recorded meanwhile."""
        self.hot_rows = HotRows()
        """The shard's cache of rows with many versions. It is kept here because scans use both caches."""
        self.vacancies = Vacancies()
        """Where colocated indexes have no rows. It is kept here because the same writes invalidate it."""

    def after(self, start: bytes, timestamp: int) -> bytes:
        """Return the key at which a forward scan at `timestamp` can start, after skipping any gaps at `start`."""
        gaps = self._gaps
        at = bisect_right(self._starts, start) - 1 if gaps else -1
        while 0 <= at < len(gaps) and gaps[at].start <= start < gaps[at].end and gaps[at].timestamp <= timestamp:
            gaps[at].used, start = self._clock, gaps[at].end
            if not self._merge_next(at - 1):
                at += 1
        return start

    def before(self, end: bytes, timestamp: int) -> bytes:
        """Like `after`, for a reverse scan from `end`."""
        gaps = self._gaps
        at = bisect_left(self._starts, end) - 1 if gaps else -1
        while at >= 0 and end <= gaps[at].end and gaps[at].timestamp <= timestamp:
            gaps[at].used, end = self._clock, gaps[at].start
            self._merge_next(at)
            at -= 1
        return end

    def _merge_next(self, at: int) -> bool:
        """Merge the gap at index `at` with the next one, if they are adjacent and neither is among the newest."""
        if at < 0 or at + 1 >= len(self._gaps):
            return False
        first, second = self._gaps[at], self._gaps[at + 1]
        if first.end != second.start or max(first.noted, second.noted) > self._clock - UNMERGED_NEWEST:
            return False
        first.end, first.timestamp, first.used = second.end, max(first.timestamp, second.timestamp), self._clock
        del self._gaps[at + 1], self._starts[at + 1]
        return True

    def note(self, start: bytes, end: bytes, timestamp: int) -> None:
        """Record a span in which every key's newest version is a tombstone at or before `timestamp`."""
        gaps = self._gaps
        first, stop = bisect_left(self._starts, start), bisect_left(self._starts, end)
        if first:
            start = max(start, gaps[first - 1].end)
        if stop > first and gaps[stop - 1].end > end:
            stop -= 1
            end = gaps[stop].start
        if start < end and not self.is_paused:
            self._clock += 1
            self._replace(first, stop, [Gap(start, end, timestamp, self._clock, self._clock)])

    def _replace(self, first: int, behind: int, gaps: list[Gap]) -> None:
        self._gaps[first:behind] = gaps
        self._starts[first:behind] = [gap.start for gap in gaps]
        if len(self._gaps) >= GAPS_MAX:
            for at in range(len(self._gaps) - 2, -1, -1):  # merge first, or a long scan evicts its own first gaps
                self._merge_next(at)
            by_use = sorted([(gap.used, index) for index, gap in enumerate(self._gaps)])
            self._gaps = [self._gaps[index] for index in sorted([index for _, index in by_use[-GAPS_MAX // 2 :]])]
            self._starts = [gap.start for gap in self._gaps]

    def wrote(self, writes: Sequence[tuple[bytes, bytes | None]]) -> None:
        """Split the gaps around keys that have new rows. A value of None is a tombstone, which splits nothing."""
        self.vacancies.wrote(writes)
        if not self._gaps:
            return
        for key, value in writes:
            at = -1 if value is None else bisect_right(self._starts, key) - 1
            if at >= 0 and key < self._gaps[at].end:
                gap = self._gaps[at]
                parts = [(gap.start, key), (key + b"\x00", gap.end)]
                # Age the parts, so that a sequence of adjacent inserts does not evict a gap that is in use.
                left = [Gap(start, end, gap.timestamp, gap.noted, gap.used - 1) for start, end in parts if start < end]
                self._replace(at, at + 1, left)

    def clear(self) -> None:
        """Drop all gaps and vacancies, because the engine was replaced or has received keys in bulk."""
        self._gaps, self._starts = [], []
        self.vacancies = Vacancies()
