"""Implements the timestamp oracle, which allocates strictly increasing numbers, unique even across restarts.

It runs on the meta shard's leader. The *window* is an upper bound that is durable in the meta shard. Timestamps up to
the window can be allocated immediately (`try_next`). Beyond it, the caller waits until a higher window is durable. A
new or restarted leader starts above the stored window, so safety never depends on a clock.

A slow commit can reserve its timestamp in advance (`reserve`). That timestamp is in the future: normal allocation
either reaches it eventually, or skips to it when the commit is done (`reach`). Readers in the meantime read below it,
so they do not have to wait.

Timestamps advance with the cluster's time. The `timeline` records the mapping between the two as a list of *segments*.
Whenever timestamps skip ahead or the time jumps, a new segment starts, and nothing is allocated until that segment is
durable.

PURE: the time is an argument, and `authority` persists the windows and segments.
"""

from __future__ import annotations

from collections.abc import Callable

from shardforge.ids import Timestamp
from shardforge.shard.timeline.timeline import ORIGIN, Segment, timestamp_in

WINDOW_US = 10_000_000
"""How far a new window extends beyond the last timestamp."""


class TimestampOracle:
    """Allocates timestamps within a durable window."""

    __slots__ = ("_last", "_reserved", "_segment", "_watcher", "_window", "unrecorded")

    def __init__(self, window: Timestamp) -> None:
        self.unrecorded: Segment | None = None
        """The current segment while it is not yet durable, otherwise None."""
        self._segment = ORIGIN
        self._last = window
        self._reserved = Timestamp(0)
        self._window = window
        self._watcher: Callable[[int], None] | None = None

    def watch(self, watcher: Callable[[int], None] | None) -> None:
        """Call `watcher` with the last timestamp now, and with each new one before it is returned to any caller."""
        self._watcher = watcher
        self._advance(self._last)

    def _advance(self, last: int) -> None:
        self._last = Timestamp(last)
        if self._watcher is not None:
            self._watcher(last)

    @property
    def last(self) -> Timestamp:
        """The highest allocated timestamp, or a bound below which none will be allocated again."""
        return self._last

    @property
    def window(self) -> Timestamp:
        """The durable upper bound. No timestamp above it was ever allocated."""
        return self._window

    def position(self, time_us: int) -> Timestamp:
        """Return the timestamp that corresponds to a time, without allocating it."""
        due = timestamp_in(self._segment, time_us)
        return max(self._last, due)

    def begin_segment(self, time_us: int, lowest: Timestamp) -> None:
        """Start a new segment now, at a timestamp of at least `lowest`. A new cluster starts at the current time."""
        self._advance(max(self._last + 1, lowest) if self._last else time_us)
        self._segment = self.unrecorded = Segment(self._last, time_us)

    def record(self, segment: Segment) -> None:
        """Record that a segment is durable."""
        if segment == self.unrecorded:
            self.unrecorded = None

    def try_next(self, time_us: int) -> Timestamp | None:
        """Allocate the next timestamp, or return None if a window or a segment must be made durable first."""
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
        """Reserve the timestamp `distance_us` ahead, which `try_next` will skip.

        Return None if another reservation is outstanding, or if the timestamp would be beyond the window.
        """
        target = Timestamp(self._last + distance_us)
        if self._reserved > self._last or target > self._window:
            return None
        self._reserved = target
        return target

    def reach(self, reserved: Timestamp, time_us: int) -> None:
        """Ensure that future timestamps are above `reserved`.

        Only the latest reservation can still be in the future.
        """
        wanted = min(reserved, self._reserved)
        if wanted > self.position(time_us):
            self.begin_segment(time_us, wanted)
        self._advance(max(self._last, wanted))

    def needs_new_window(self, time_us: int) -> bool:
        """Whether a new window should be proposed now, so that no allocation has to wait for it."""
        return self.unrecorded is not None or self.position(time_us) > self._window - WINDOW_US // 2

    def proposed_window(self, time_us: int) -> Timestamp:
        """Return the next window to persist."""
        return Timestamp(max(self._window, self.position(time_us) + WINDOW_US))

    def extend(self, window: Timestamp) -> None:
        """Record that a higher window is durable."""
        assert window >= self._window, "a window never shrinks"
        self._window = window
