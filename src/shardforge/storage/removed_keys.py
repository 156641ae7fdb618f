"""Finds the key ranges in which deletions are dense enough to justify the cost of a compaction. PURE.

It keeps a bounded sample of the keys deleted from an engine, and estimates from it how many fall into each data file. A
file is worth compacting if few bytes must be rewritten for each deleted key.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import accumulate
from typing import Final

from shardforge.ids import Bounds
from shardforge.storage.engine import DataFile

SAMPLE_MAX: Final = 4096


class RemovedKeys:
    """A uniform sample of deleted keys. Each sampled key represents the same number of deletions."""

    def __init__(self) -> None:
        self._keys: list[bytes] = []
        self._weight = 1
        self._to_skip = 0
        """The number of keys to skip before sampling the next one."""

    def add(self, keys: Sequence[bytes]) -> None:
        """Record deleted keys."""
        self._keys += keys[self._to_skip :: self._weight]
        self._to_skip = (self._to_skip - len(keys)) % self._weight
        while len(self._keys) > SAMPLE_MAX:
            self._keys, self._weight = self._keys[::2], 2 * self._weight

    def take_dense(self, files: Sequence[DataFile], bytes_a_key: int) -> tuple[list[Bounds], int]:
        """Return the spans of the files that cost at most `bytes_a_key` per deleted key, and the number of those keys.

        A file's cost is the total size of all files that overlap it, because compacting it rewrites them. The keys in
        the returned spans are removed from the sample.
        """
        keys, overlaps = sorted(self._keys), _Overlaps(files)
        spans: list[Bounds] = []
        for first, last, _, tombstones in sorted(files):
            removed = self._weight * (bisect_right(keys, last) - bisect_left(keys, first))
            # The sample is lost in a restart, but `tombstones`, the file's own tombstone count, is not.
            if overlaps.bytes_of(first, last) > bytes_a_key * max(removed, tombstones):
                continue
            if spans and first < spans[-1][1]:
                spans[-1] = spans[-1][0], max(spans[-1][1], last + b"\x00")
            else:
                spans.append((first, last + b"\x00"))
        for start, end in spans:
            del keys[bisect_left(keys, start) : bisect_left(keys, end)]
        taken, self._keys = self._weight * (len(self._keys) - len(keys)), keys
        if not keys:
            self._weight, self._to_skip = 1, 0
        return spans, taken


class _Overlaps:
    def __init__(self, files: Sequence[DataFile]) -> None:
        by_first, by_last = sorted(files), sorted(files, key=lambda file: file.last)
        self._firsts, self._lasts = [file.first for file in by_first], [file.last for file in by_last]
        self._bytes_started = [0, *accumulate([file.size for file in by_first])]
        self._ended = [0, *accumulate([file.size for file in by_last])]

    def bytes_of(self, first: bytes, last: bytes) -> int:
        """Return the total size of the files that overlap [first, last]."""
        return self._bytes_started[bisect_right(self._firsts, last)] - self._ended[bisect_left(self._lasts, first)]
