"""Committed versions that a reader knows of, and that its engine may not have yet. PURE.

Invariant: the versions of a key are added in the order of their timestamps, and none is older than the engine's. So a
version here that a reader may see hides all that the engine has of its key.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Sequence

from shardforge.ids import Bounds
from shardforge.storage.engine import Write
from shardforge.storage.newest_cache import Entry

type Commits = Sequence[tuple[int, Sequence[Write]]]
"""The timestamp and the writes of each commit of a batch."""


class RecentVersions:
    """The versions of the last batches of one shard."""

    def __init__(self) -> None:
        self.keys: list[bytes] = []
        """The keys that have versions here, in order."""
        self.count = 0
        """The number of versions."""
        self.looked = 0
        """The keys that scans have looked at since the last `drop`."""
        self._batches: list[tuple[int, Commits]] = []
        self._versions: dict[bytes, list[Entry]] = {}

    def add(self, index: int, commits: Commits) -> None:
        """Add the batch that ends with the entry at `index`."""
        self._batches.append((index, commits))
        for timestamp, writes in commits:
            self.count += len(writes)
            for key, value in writes:
                versions = self._versions.get(key)
                if versions is None:
                    self._versions[key] = [(timestamp, value)]
                    insort(self.keys, key)
                else:
                    versions.append((timestamp, value))

    def drop(self, applied: int) -> None:
        """Forget the batches that the engine has, which are those up to the entry at `applied`."""
        kept = [batch for batch in self._batches if batch[0] > applied]
        self.keys, self.count, self.looked, self._batches, self._versions = [], 0, 0, [], {}
        for index, commits in kept:
            self.add(index, commits)

    def version(self, key: bytes, timestamp: int) -> Entry | None:
        """The version of a key as of a timestamp, or None if the engine has that one."""
        versions = self._versions.get(key)
        if versions is not None:
            for entry in reversed(versions):
                if entry[0] <= timestamp:
                    return entry
        return None

    def narrowed(self, start: bytes, end: bytes, most: int, reverse: bool) -> Bounds:
        """The part of a span that a scan reads first, with `most` keys from here at most."""
        first, behind = bisect_left(self.keys, start), bisect_left(self.keys, end)
        if behind - first <= most:
            return start, end
        return (self.keys[behind - most], end) if reverse else (start, self.keys[first + most])

    def overlay(self, start: bytes, end: bytes, timestamp: int, reverse: bool) -> list[Write]:
        """What lies over the engine's rows of a span as of a timestamp. The key that a scan meets first comes last."""
        keys = self.keys[bisect_left(self.keys, start) : bisect_left(self.keys, end)]
        self.looked += len(keys)
        found: list[Write] = []
        for key in keys:
            entry = self.version(key, timestamp)
            if entry is not None:
                found.append((key, entry[1]))
        if not reverse:
            found.reverse()
        return found
