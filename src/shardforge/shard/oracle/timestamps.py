"""The timestamp oracle: strictly growing numbers, never given twice, also across restarts.

It lives at the leader of the meta shard. Numbers below a *window* that is durable in the meta shard may be
given at once (`try_next`); above it the caller waits until a higher window is durable. A new leader, or a
restart, begins above the window that it finds, so no safety rests on a clock.

A commit that takes a while may have its number beforehand: one that the others have yet to come to, or skip to when the
commit is done (`reserve`, `reach`). Who reads meanwhile reads below it, and has nothing to wait for.

Numbers follow the wall clock in microseconds where it allows: a version's age is then its timestamp, which is all that
retention needs. The clock only ever pushes them up. No number is below the clock, or a stale read would see what was
committed later. PURE (time is an argument); `authority` makes windows durable.
"""

from __future__ import annotations

from shardforge.ids import Timestamp

WINDOW_US = 10_000_000
"""How far above the last number a new window reaches."""


class TimestampOracle:
    """Allocation inside a durable window."""

    __slots__ = ("_last", "_reserved", "_window")

    def __init__(self, window: Timestamp) -> None:
        self._last = window
        self._reserved = Timestamp(0)
        self._window = window

    @property
    def last(self) -> Timestamp:
        """The highest number given, or the bound below which none will be given again."""
        return self._last

    @property
    def window(self) -> Timestamp:
        """The durable bound: no number above it was ever given."""
        return self._window

    def try_next(self, wall_us: int) -> Timestamp | None:
        """The next number, or None when the window must grow first."""
        drawn = self._last + 1
        if wall_us > drawn:
            drawn = wall_us
        if drawn == self._reserved:
            drawn += 1
        if drawn > self._window:
            return None
        self._last = Timestamp(drawn)
        return self._last

    def reserve(self, distance_us: int) -> Timestamp | None:
        """A number so far ahead, which `try_next` leaves out; None while another one is, or beyond the window."""
        wanted = Timestamp(self._last + distance_us)
        if self._reserved > self._last or wanted > self._window:
            return None
        self._reserved = wanted
        return wanted

    def reach(self, reserved: Timestamp) -> None:
        """Numbers from here on are above that one. Of all that were reserved, only the last can still be ahead."""
        self._last = max(self._last, min(reserved, self._reserved))

    def is_low(self, wall_us: int) -> bool:
        """Whether a window should be prepared now, so that nobody has to wait for it."""
        return max(self._last, wall_us) > self._window - WINDOW_US // 2

    def proposed_window(self, wall_us: int) -> Timestamp:
        """The window to make durable next."""
        return Timestamp(max(self._last, wall_us) + WINDOW_US)

    def extend(self, window: Timestamp) -> None:
        """A higher window is durable now."""
        assert window >= self._window, "a window never shrinks"
        self._window = window
