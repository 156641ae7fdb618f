"""Holds recently committed versions that a mirror's engine may not have yet, as an overlay for its readers. PURE.

A *mirror* is a read-only instance of an engine that belongs to another process on this machine, and it lags behind that
engine. Batches of commits are added here in log order, and dropped once the mirror has caught up with them. A reader
looks here first, and then in the mirror.

Invariant: a key's versions are added in timestamp order, and each is at least as new as the engine's versions of that
key. So a version here that is visible to a reader supersedes all the engine's versions of that key.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Sequence

from shardforge.ids import Bounds
from shardforge.storage.engine import Write
from shardforge.storage.newest_cache import Entry

type Commits = Sequence[tuple[int, Sequence[Write]]]
"""The timestamp and the writes of each commit in a batch."""


class RecentVersions:
    """The versions of one shard's most recent batches."""

    def __init__(self) -> None:
        self.keys: list[bytes] = []
        """The keys that have versions here, in order."""
        self.count = 0
        """The number of versions."""
        self.looked = 0
        """The number of keys that scans have examined since the last `drop`."""
        self._batches: list[tuple[int, Commits]] = []
        self._versions: dict[bytes, list[Entry]] = {}

    def add(self, index: int, commits: Commits) -> None:
        """Add the batch that ends with the log entry at `index`."""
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
        """Drop the batches up to the log entry at `applied`, which the engine now has."""
        kept = [batch for batch in self._batches if batch[0] > applied]
        self.keys, self.count, self.looked, self._batches, self._versions = [], 0, 0, [], {}
        for index, commits in kept:
            self.add(index, commits)

    def version(self, key: bytes, timestamp: int) -> Entry | None:
        """Return the version of a key as of a timestamp, or None if it must be read from the engine."""
        versions = self._versions.get(key)
        if versions is not None:
            for entry in reversed(versions):
                if entry[0] <= timestamp:
                    return entry
        return None

    def narrowed(self, start: bytes, end: bytes, most: int, reverse: bool) -> Bounds:
        """Return the leading part of a span, in scan order, that contains at most `most` of these keys."""
        first, stop = bisect_left(self.keys, start), bisect_left(self.keys, end)
        if stop - first <= most:
            return start, end
        return (self.keys[stop - most], end) if reverse else (start, self.keys[first + most])

    def overlay(self, start: bytes, end: bytes, timestamp: int, reverse: bool) -> list[Write]:
        """Return the writes that overlay a span as of a timestamp, ordered so that the scan's first key is last."""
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
