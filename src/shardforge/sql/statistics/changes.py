"""Counts the changed rows of each table, from the keys that are committed at the shard leaders.

The counts decide when a table is sampled again for statistics (`renewal.py`). They are taken at commit and not per
statement, because a statement may be rolled back, and a sample taken before its commit would not see its rows.

Each table's `Tally` also keeps *landmarks*: the key of every n-th change. They show the sampler where new rows are
dense. A *colocated* table is one whose keys start with a shard key instead of the table number.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from shardforge.ids import INFINITY, Timestamp

_PRIMARY: Final = b"\0\0\0\1"
"""The number of the primary index, as it is encoded in keys."""
_RANGE: Final = ord("r")
_HASH: Final = ord("h")
_COLOCATED: Final = ord("g")
_LANDMARKS_MAX: Final = 256


class Tally:
    """Counters of the committed changes and the samples of one table's storage."""

    __slots__ = ("alarm", "analyses", "autoanalyses", "autoanalyzed_us", "count", "landmarks", "sampled", "stride")

    def __init__(self) -> None:
        self.count = 0
        self.sampled = 0
        """The count when the last sample began."""
        self.alarm: int = INFINITY
        """The count at which `ChangeCounts.on_alarm` is called."""
        self.landmarks: list[bytes] = []
        """The key of every `stride`-th change. These show where rows that are not yet in any file are dense."""
        self.stride = 16
        self.analyses = 0
        self.autoanalyses = 0
        self.autoanalyzed_us = 0
        """The time of the last background sample, even if it was not stored."""

    def mark(self, key: bytes) -> None:
        """Record a landmark key."""
        self.landmarks.append(key)
        if len(self.landmarks) >= _LANDMARKS_MAX:
            del self.landmarks[::2]
            self.stride *= 2


class ChangeCounts:
    """A commit listener that keeps a tally for each table, indexed by the table number in its keys."""

    def __init__(self, on_alarm: Callable[[int], None]) -> None:
        self.on_alarm = on_alarm
        self.tallies: dict[int, Tally] = {}
        self.begun = asyncio.Event()
        """Set when a tally is created."""
        self.commits = 0
        self.colocated: dict[int, Callable[[bytes], bool]] = {}
        """For each colocated table, a predicate that tests whether a key is one of its rows."""

    def of(self, number: int) -> Tally:
        """Return the tally of a table, creating it if necessary."""
        found = self.tallies.get(number)
        if found is None:
            found = self.tallies[number] = Tally()
            self.begun.set()
        return found

    def add_colocated(self, number: int, owns: Callable[[bytes], bool]) -> None:
        """Register a colocated table. In its keys, the table number follows a shard key of variable length."""
        self.colocated[number] = owns

    def forget(self, number: int) -> None:
        """Drop the counters of a table storage that no longer exists."""
        self.tallies.pop(number, None)
        self.colocated.pop(number, None)

    def note(self, keys: Iterable[bytes], timestamp: Timestamp) -> None:
        """Count committed keys."""
        self.commits += 1
        for key in keys:
            kind = key[0]
            if kind == _RANGE and key[5:9] == _PRIMARY:
                number = _number_at(key, 1)
            elif kind == _HASH and key[7:11] == _PRIMARY:
                number = _number_at(key, 3)
            elif kind != _COLOCATED or not (number := self._colocated_number(key)):
                continue
            tally = self.tallies.get(number) or self.of(number)
            tally.count = count = tally.count + 1
            if not count % tally.stride:
                tally.mark(key)
            if count >= tally.alarm:
                tally.alarm = INFINITY
                self.on_alarm(number)

    def add(self, number: int, count: int, landmarks: Sequence[bytes]) -> None:
        """Add changes that another process counted. `landmarks` are keys spread evenly among them."""
        tally = self.of(number)
        for index, key in enumerate(landmarks):
            before, after = (tally.count + count * edge // len(landmarks) for edge in (index, index + 1))
            if before // tally.stride < after // tally.stride:
                tally.mark(key)
        tally.count += count
        if tally.count >= tally.alarm:
            tally.alarm = INFINITY
            self.on_alarm(number)

    def _colocated_number(self, key: bytes) -> int:
        at = key.find(_PRIMARY, 4)
        while at >= 0:  # the shard key may contain the same bytes
            number = _number_at(key, at - 4)
            owns = self.colocated.get(number)
            if owns is not None and owns(key):
                return number
            at = key.find(_PRIMARY, at + 1)
        return 0


def _number_at(key: bytes, at: int) -> int:
    return key[at] << 24 | key[at + 1] << 16 | key[at + 2] << 8 | key[at + 3]
