"""The keys of a leader's pending commits, as another process knows them. Only the leader reads them. PURE."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import Final

from shardforge.shard.calls.copy_messages import Running
from shardforge.shard.locks.pending import PendingCommit

KEYS_MAX: Final = 1_000
"""A commit with more keys does not list them."""


def running(commit: PendingCommit) -> Running:
    """What other processes are told of a pending commit."""
    is_large = commit.spans is not None or len(commit.keys) > KEYS_MAX
    return commit.txn, commit.floor, None if is_large else commit.sorted_keys()


class PendingKeys:
    """The pending commits of one shard, without their values or outcomes."""

    def __init__(self, commits: Iterable[Running]) -> None:
        self._listed: dict[int, tuple[int, Sequence[bytes]]] = {}
        """The floor and the sorted keys of each commit."""
        self._large: dict[int, int] = {}
        """The floor of each commit that hides all keys."""
        self._counts: dict[bytes, int] = {}
        """How many commits have each key. One that is committed may lie below another."""
        for txn, floor, keys in commits:
            self.add(txn, floor, keys)

    @property
    def is_empty(self) -> bool:
        """Whether no commit is pending."""
        return not self._listed and not self._large

    def add(self, txn: int, floor: int, keys: Sequence[bytes] | None) -> None:
        """Note a pending commit, in place of what was known of it."""
        self.remove(txn)
        if keys is None:
            self._large[txn] = floor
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
        """Whether a commit on a key may be missing for a reader at a timestamp."""
        return key in self._counts or self._hides_all(timestamp)

    def hides_span(self, start: bytes, end: bytes, timestamp: int) -> bool:
        """As `hides`, for any key of a span."""
        for floor, keys in self._listed.values():
            if floor < timestamp and has_key_in(keys, start, end):
                return True
        return self._hides_all(timestamp)

    def _hides_all(self, timestamp: int) -> bool:
        return len(self._large) > 0 and min(self._large.values()) < timestamp


def has_key_in(keys: Sequence[bytes], start: bytes, end: bytes) -> bool:
    """Whether one of some sorted keys lies in a span."""
    at = bisect_left(keys, start)
    return at < len(keys) and keys[at] < end
