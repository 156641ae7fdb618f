"""The timestamp oracle: strictly growing numbers, never given twice, also across restarts.

It lives at the leader of the meta shard. Numbers below a *window* that is durable in the meta shard may be
given at once (`try_next`); above it the caller waits until a higher window is durable. A new leader, or a
restart, begins above the window that it finds, so no safety rests on a clock.

A commit that takes a while may have its number beforehand: one that the others have yet to come to, or skip to when the
commit is done (`reserve`, `reach`). Who reads meanwhile reads below it, and has nothing to wait for.

Numbers follow the cluster's time along a segment of the `timeline`. Whenever they skip ahead, or the time jumps,
another segment begins, and no number is given until that is durable.
PURE (time is an argument); `authority` makes windows and segments durable.
"""

from __future__ import annotations

from collections.abc import Callable

from shardforge.ids import Timestamp
from shardforge.shard.timeline.timeline import ORIGIN, Segment, timestamp_in

WINDOW_US = 10_000_000
"""How far above the last number a new window reaches."""


class TimestampOracle:
    """Allocation inside a durable window."""

    __slots__ = ("_last", "_reserved", "_segment", "_watcher", "_window", "unrecorded")

    def __init__(self, window: Timestamp) -> None:
        self.unrecorded: Segment | None = None
        """The present segment, until it is durable."""
        self._segment = ORIGIN
        self._last = window
        self._reserved = Timestamp(0)
        self._window = window
        self._watcher: Callable[[int], None] | None = None

    def watch(self, watcher: Callable[[int], None] | None) -> None:
        """Tell `watcher` the last number now, and each further one before anybody else gets it."""
        self._watcher = watcher
        self._advance(self._last)

    def _advance(self, last: int) -> None:
        self._last = Timestamp(last)
        if self._watcher is not None:
            self._watcher(last)

    @property
    def last(self) -> Timestamp:
        """The highest number given, or the bound below which none will be given again."""
        return self._last

    @property
    def window(self) -> Timestamp:
        """The durable bound: no number above it was ever given."""
        return self._window

    def position(self, time_us: int) -> Timestamp:
        """The number that a time has come to, whether or not it was given."""
        due = timestamp_in(self._segment, time_us)
        return max(self._last, due)

    def begin_segment(self, time_us: int, lowest: Timestamp) -> None:
        """Let a segment begin now, at a number that is not below `lowest`. A new cluster begins at its time."""
        self._advance(max(self._last + 1, lowest) if self._last else time_us)
        self._segment = self.unrecorded = Segment(self._last, time_us)

    def record(self, segment: Segment) -> None:
        """A segment is durable now."""
        if segment == self.unrecorded:
            self.unrecorded = None

    def try_next(self, time_us: int) -> Timestamp | None:
        """The next number, or None when a window or a segment must be made durable first."""
        allocated: int = timestamp_in(self._segment, time_us)
        if allocated <= self._last:
            allocated = self._last + 1
        if allocated == self._reserved:
            allocated += 1
        if allocated > self._window or self.unrecorded is not None:
            return None
        self._advance(allocated)
        return self._last

    def reserve(self, distance_us: int) -> Timestamp | None:
        """A number so far ahead, which `try_next` leaves out; None while another one is, or beyond the window."""
        wanted = Timestamp(self._last + distance_us)
        if self._reserved > self._last or wanted > self._window:
            return None
        self._reserved = wanted
        return wanted

    def reach(self, reserved: Timestamp, time_us: int) -> None:
        """Numbers from here on are above that one. Of all that were reserved, only the last can still be ahead."""
        wanted = min(reserved, self._reserved)
        if wanted > self.position(time_us):
            self.begin_segment(time_us, wanted)
        self._advance(max(self._last, wanted))

    def is_low(self, time_us: int) -> bool:
        """Whether a window should be prepared now, so that nobody has to wait for it."""
        return self.unrecorded is not None or self.position(time_us) > self._window - WINDOW_US // 2

    def proposed_window(self, time_us: int) -> Timestamp:
        """The window to make durable next."""
        return Timestamp(max(self._window, self.position(time_us) + WINDOW_US))

    def extend(self, window: Timestamp) -> None:
        """A higher window is durable now."""
        assert window >= self._window, "a window never shrinks"
        self._window = window
