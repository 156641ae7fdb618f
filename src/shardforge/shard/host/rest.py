"""Tells when a node is idle, so that its periodic work can be left out. PURE."""

from __future__ import annotations

LULL_SECONDS = 30.0
"""The longest time between two rounds, unless a lull has its own."""
EARLY_SHARE = 0.05
"""A timer may ring by this share of its period too soon."""


def in_step(wall_us: int, period: float) -> float:
    """The seconds until the wall clock shows the next multiple of a period.

    Work after a wake-up finds the processor's caches cold. So idle nodes do their rounds at the same moments.
    """
    left = period - wall_us / 1e6 % period
    return left if left > EARLY_SHARE * period else left + period


class Rest:
    """Tells from counters of work whether any work was done recently."""

    __slots__ = ("_after_ns", "_counts", "_since_ns")

    def __init__(self, after_ns: int) -> None:
        self._after_ns = after_ns
        self._counts: tuple[int, ...] = ()
        self._since_ns = 0

    def seen(self, now_ns: int, *counts: int) -> bool:
        """Whether these counts, as of now, have been the same for `after_ns`."""
        if counts != self._counts:
            self._counts, self._since_ns = counts, now_ns
        return now_ns - self._since_ns >= self._after_ns


class Lull:
    """Lets periodic work skip its rounds while the state that it depends on stays the same, but never for long."""

    def __init__(self, after_seconds: float = 0.0, longest_seconds: float = LULL_SECONDS) -> None:
        """Rounds go on for `after_seconds` after a change."""
        self._after_seconds = after_seconds
        self._longest_seconds = longest_seconds
        self._state: object = None
        self._changed_at = self._done_at = 0.0

    def skips(self, now: float, state: object) -> bool:
        """Return whether to leave out this round. A node that is at work passes the state None, and skips nothing."""
        if state is None or state != self._state:
            self._state, self._changed_at = state, now
        elif now - self._changed_at >= self._after_seconds and now - self._done_at < self._longest_seconds:
            return True
        self._done_at = now
        return False

    @property
    def since(self) -> float | None:
        """When the state last changed, or None while the node is at work. Another `Lull` can take this as its state."""
        return None if self._state is None else self._changed_at

    def end(self) -> None:
        """Let the next round take place."""
        self._state = None
