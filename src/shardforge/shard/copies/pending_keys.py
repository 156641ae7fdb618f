"""Tracks the keys of a leader's pending commits, for a process that reads a local replica instead of that leader.

The replica may not have those commits yet, so reads of their keys must go to the leader. The leader describes the
commits with `running`, and the reading process looks up keys in `PendingKeys`.

A commit's *floor* is a lower bound on its timestamp. A large commit reports a *footprint*, a few spans that cover its
keys, instead of the keys themselves.

PURE.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import Final

from shardforge import limits
from shardforge.scheduler.yielding import unbroken
from shardforge.shard.calls.copies import Footprints, Running
from shardforge.shard.locks.footprint import overlaps
from shardforge.shard.locks.pending import Pending, PendingCommit

KEYS_MAX: Final = limits.declare(__name__, "KEYS_MAX", 1_000, small=2)
"""A commit with more keys than this reports only its footprint."""
CROWDED_KEYS: Final = limits.declare(__name__, "CROWDED_KEYS", 2_000, small=4)
CROWDED_KEYS_MAX: Final = max(1, KEYS_MAX // 10)
"""Replaces `KEYS_MAX` while a shard has over `CROWDED_KEYS` pending keys, as every reader processes all key lists."""


def listed_keys(commit: PendingCommit, pending: Pending) -> list[bytes] | None:
    """Return the keys of a pending commit, or None if other processes should get only its footprint."""
    count = len(commit.keys)
    is_large = count > CROWDED_KEYS_MAX and (count > KEYS_MAX or len(pending.by_key) > CROWDED_KEYS)
    return None if is_large or commit.spans is not None else commit.sorted_keys()


def running(commits: Iterable[PendingCommit], pending: Pending) -> tuple[list[Running], Footprints]:
    """Describe pending commits for other processes. Does not yield."""
    found: list[Running] = []
    footprints: Footprints = {}
    for commit in commits:
        keys = listed_keys(commit, pending)
        found.append((commit.txn, commit.floor, keys))
        if keys is None:
            footprints[commit.txn] = unbroken(commit.footprint)
    return found, footprints


class PendingKeys:
    """The pending commits of one shard, without their values or outcomes."""

    def __init__(self, commits: Iterable[Running], footprints: Footprints) -> None:
        self._listed: dict[int, tuple[int, Sequence[bytes]]] = {}
        """The floor and the sorted keys of each commit that lists its keys."""
        self._large: dict[int, tuple[int, Sequence[bytes] | None]] = {}
        """The floor and the footprint of each commit that does not list its keys.

        A footprint of None means all keys.
        """
        self._counts: dict[bytes, int] = {}
        """The number of commits on each key. A committed but unresolved one may share a key with a later one."""
        for txn, floor, keys in commits:
            self.add(txn, floor, keys, footprints.get(txn))

    @property
    def is_empty(self) -> bool:
        """Whether no commit is pending."""
        return not self._listed and not self._large

    @property
    def has_large(self) -> bool:
        """Whether a commit is pending that does not list its keys."""
        return len(self._large) > 0

    def add(self, txn: int, floor: int, keys: Sequence[bytes] | None, footprint: Sequence[bytes] | None) -> None:
        """Add a pending commit, replacing any earlier information about it."""
        self.remove(txn)
        if keys is None:
            self._large[txn] = floor, footprint
            return
        self._listed[txn] = floor, keys
        counts = self._counts
        for key in keys:
            counts[key] = counts.get(key, 0) + 1

    def remove(self, txn: int) -> None:
        """Forget a commit, if it is known."""
        if txn in self._large:
            del self._large[txn]
        elif txn in self._listed:
            counts = self._counts
            for key in self._listed.pop(txn)[1]:
                if counts[key] == 1:
                    del counts[key]
                else:
                    counts[key] -= 1

    def below(self, timestamp: int) -> list[int]:
        """Return the transactions whose listed keys may get a version at or before a timestamp."""
        return [txn for txn, commit in self._listed.items() if commit[0] < timestamp]

    def has_any(self, txns: Sequence[int]) -> bool:
        """Whether one of these transactions still has listed keys."""
        return any(txn in self._listed for txn in txns)

    def hides(self, key: bytes, timestamp: int) -> bool:
        """Whether a reader at `timestamp` might miss a pending commit on `key`."""
        return key in self._counts or (self.has_large and self._in_footprint(key, key + b"\x00", timestamp))

    def hides_span(self, start: bytes, end: bytes, timestamp: int) -> bool:
        """Like `hides`, for any key in a span."""
        for floor, keys in self._listed.values():
            if floor < timestamp and has_key_in(keys, start, end):
                return True
        return self._in_footprint(start, end, timestamp)

    def _in_footprint(self, start: bytes, end: bytes, timestamp: int) -> bool:
        for floor, footprint in self._large.values():
            if floor < timestamp and (footprint is None or overlaps(footprint, start, end)):
                return True
        return False


def has_key_in(keys: Sequence[bytes], start: bytes, end: bytes) -> bool:
    """Whether any of the sorted `keys` is in [start, end)."""
    at = bisect_left(keys, start)
    return at < len(keys) and keys[at] < end
