"""Detects when a node is idle, so that its periodic work can be skipped.

A node with many sleeping shards would otherwise visit all its replicas in every round of every background job. A job
passes `IdleSkipper` a value that changes whenever there may be new work, and skips the round if the value is unchanged.

PURE.
"""

from __future__ import annotations

SKIP_SECONDS_MAX = 30.0
"""The default for the longest time that an `IdleSkipper` lets pass between two rounds."""
EARLY_SHARE = 0.05
"""A timer may fire early by this fraction of its period."""


def aligned_delay(wall_us: int, period: float) -> float:
    """Return the seconds until the wall clock reaches the next multiple of `period`.

    CPU caches are cold after a wake-up, so idle nodes run all their periodic work at the same instants.
    """
    remaining = period - wall_us / 1e6 % period
    return remaining if remaining > EARLY_SHARE * period else remaining + period


class IdleDetector:
    """Detects from activity counters whether any work was done recently."""

    __slots__ = ("_after_ns", "_counts", "_since_ns")

    def __init__(self, after_ns: int) -> None:
        self._after_ns = after_ns
        self._counts: tuple[int, ...] = ()
        self._since_ns = 0

    def seen(self, now_ns: int, *counts: int) -> bool:
        """Record the current counts, and return whether they have been unchanged for `after_ns`."""
        if counts != self._counts:
            self._counts, self._since_ns = counts, now_ns
        return now_ns - self._since_ns >= self._after_ns


class IdleSkipper:
    """Lets periodic work skip rounds while the state that it depends on is unchanged, for up to `longest_seconds`."""

    def __init__(self, after_seconds: float = 0.0, longest_seconds: float = SKIP_SECONDS_MAX) -> None:
        """No round is skipped within `after_seconds` of a change."""
        self._after_seconds = after_seconds
        self._longest_seconds = longest_seconds
        self._state: object = None
        self._changed_at = self._done_at = 0.0

    def skips(self, now: float, state: object) -> bool:
        """Return whether to skip this round. A busy node passes None as the state, and never skips."""
        if state is None or state != self._state:
            self._state, self._changed_at = state, now
        elif now - self._changed_at >= self._after_seconds and now - self._done_at < self._longest_seconds:
            return True
        self._done_at = now
        return False

    @property
    def since(self) -> float | None:
        """When the state last changed, or None while the node is busy.

        Another `IdleSkipper` can use this value as its state.
        """
        return None if self._state is None else self._changed_at

    def end(self) -> None:
        """Force the next round to run."""
        self._state = None
