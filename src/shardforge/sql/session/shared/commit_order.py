"""Releases NOTIFY messages to listeners in the order of their commit timestamps. PURE.

Commits from different processes can arrive out of order. So a sender announces a commit (`expect`) before allocating
its timestamp. That timestamp is therefore higher than all timestamps that had arrived here by then, and the highest of
those is called the announcement's *floor*. A commit that has arrived (`add`) is held back while any announced commit
has a floor below its timestamp, because the announced commit may still turn out to be earlier. `release` returns the
commits that no longer have to wait.

For example, A is announced with floor 10, and then B arrives with timestamp 15. A could have timestamp 12, so B waits
until A arrives or is withdrawn.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable
from heapq import heappop, heappush
from typing import Final

HOLD_SECONDS: Final = 10.0
"""Maximum time to wait for earlier commits. An unresponsive sender is declared dead well before this."""


class CommitOrder[T]:
    """One process's announced commits, and the arrived commits that are waiting for them. Times are in seconds."""

    def __init__(self) -> None:
        self.newest = 0
        """The highest timestamp that has arrived."""
        self._floors: dict[Hashable, int] = {}
        self._held: list[tuple[int, int, T]] = []
        """The commits that are held back, as a heap ordered by timestamp and then by arrival."""
        self._arrivals = 0
        self._deadlines: deque[tuple[float, int]] = deque()
        """The deadline for releasing each held timestamp, in order of arrival."""
        self._released = 0
        """Commits at or below this timestamp are no longer held."""

    def expect(self, key: Hashable, floor: int) -> None:
        """Record that a commit may arrive with any timestamp above `floor`."""
        self._floors[key] = floor

    def settle(self, key: Hashable) -> None:
        """Stop expecting a commit, because it has arrived or its announcement was withdrawn."""
        self._floors.pop(key, None)

    def try_pass(self, timestamp: int) -> bool:
        """Record a commit and return True if it can be delivered at once, because no other commit is held or expected.

        Otherwise nothing changes, and the caller must use `add` and `release`.
        """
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
        """Remove and return, in order, the commits that no expected commit can precede, and those that are overdue."""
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
        """The time by which `release` must be called even if nothing else happens, or None if nothing is held."""
        return self._deadlines[0][0] if self._held else None
