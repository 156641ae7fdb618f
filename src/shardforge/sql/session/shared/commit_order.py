"""The rule by which a process releases notifications in the order of their commit timestamps. PURE.

A sender announces a commit before its timestamp is allocated. That timestamp is therefore above all that have arrived
here until then, and the highest of those is the announcement's *floor*. A commit that has arrived is held while an
announced one has a floor below its timestamp, because that one may still turn out to be earlier.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable
from heapq import heappop, heappush
from typing import Final

HOLD_SECONDS: Final = 10.0
"""The longest wait for earlier commits. A silent sender is declared dead well before it ends."""


class CommitOrder[T]:
    """The announced commits of one process, and those that have arrived and wait for them. Times are in seconds."""

    def __init__(self) -> None:
        self.newest = 0
        """The highest timestamp that has arrived."""
        self._floors: dict[Hashable, int] = {}
        self._held: list[tuple[int, int, T]] = []
        """A heap by timestamp, and then by order of arrival."""
        self._arrivals = 0
        self._deadlines: deque[tuple[float, int]] = deque()
        """When each held timestamp is released at the latest, in order of arrival."""
        self._released = 0
        """Nothing at or below this timestamp is held any longer."""

    def expect(self, key: Hashable, floor: int) -> None:
        """Note that a commit may arrive with any timestamp above `floor`."""
        self._floors[key] = floor

    def settle(self, key: Hashable) -> None:
        """Stop expecting a commit, because it has arrived or its announcement is withdrawn."""
        self._floors.pop(key, None)

    def try_pass(self, timestamp: int) -> bool:
        """Do `add` and `release` for a commit if no other is held or expected. Otherwise return False."""
        if self._held or self._floors:
            return False
        if timestamp > self.newest:
            self.newest = timestamp
        self._released = self.newest
        return True

    def add(self, timestamp: int, commit: T, now: float) -> None:
        """Hold a commit until `release` returns it."""
        self.newest = max(self.newest, timestamp)
        self._arrivals += 1
        heappush(self._held, (timestamp, self._arrivals, commit))
        self._deadlines.append((now + HOLD_SECONDS, timestamp))

    def release(self, now: float) -> list[T]:
        """Remove and return the commits that no expected one can precede, and the overdue ones, in order."""
        held, deadlines = self._held, self._deadlines
        if not held:
            return []
        while deadlines and deadlines[0][0] <= now:
            self._released = max(self._released, deadlines.popleft()[1])
        limit = max(self._released, min(self._floors.values(), default=self.newest))
        released: list[T] = []
        while held and held[0][0] <= limit:
            released.append(heappop(held)[2])
        self._released = limit
        while deadlines and deadlines[0][1] <= limit:
            deadlines.popleft()
        return released

    @property
    def deadline(self) -> float | None:
        """When `release` has to be called even if nothing happens; None while nothing is held."""
        return self._deadlines[0][0] if self._held else None
