"""Maps timestamps to wall-clock times and ages, and back. All such conversions must go through a `Timeline`.

Most timestamps equal the cluster's time in microseconds. But timestamps never decrease, and they sometimes get ahead of
the time: at an election, at the commit of a bulk load, or when all clocks are set back. Each such event starts a
*segment*, in which timestamps advance at half the speed of time until the time has caught up. A forward jump of the
time also starts a segment.

An *age* counts only the time that has passed within segments. Time that a clock jump skips, and cluster downtime, fall
between two segments, so they do not make anything older.

PURE.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from shardforge.ids import INFINITY, Timestamp

SEGMENTS_MAX: Final = 2000
"""Older segments are discarded, and their timestamps are then interpreted directly as times."""
SLOWNESS: Final = 2
"""While timestamps are ahead of the time, they advance by one per this many microseconds."""


class Segment(NamedTuple):
    """The first timestamp of a segment, and the time at which it began. Times are microseconds since 1970."""

    timestamp: Timestamp
    time_us: int


ORIGIN: Final = Segment(Timestamp(0), 0)
"""The implicit segment before all recorded ones, in which a timestamp equals its time."""


def timestamp_in(segment: Segment, time_us: int) -> Timestamp:
    """Return the timestamp that a segment has reached at a given time."""
    slow = segment.timestamp + (time_us - segment.time_us) // SLOWNESS
    return Timestamp(max(time_us, slow))


def _time_in(segment: Segment, timestamp: int) -> int:
    slow = segment.time_us + (timestamp - segment.timestamp) * SLOWNESS
    return max(segment.time_us, min(timestamp, slow))


class Timeline:
    """An immutable sequence of consecutive segments."""

    def __init__(self, segments: Iterable[Segment] = ()) -> None:
        self.segments = tuple(segments)
        self._all = (ORIGIN, *self.segments)
        self._starts = [segment.timestamp for segment in self._all]
        self.newest = self._starts[-1]
        """The first timestamp of the last segment."""
        self._uptimes = [0]
        """For each segment, the total time that had passed within earlier segments when it started."""
        for segment, following in pairwise(self._all):
            end_us = min(_time_in(segment, following.timestamp), following.time_us)
            self._uptimes.append(self._uptimes[-1] + max(0, end_us - segment.time_us))

    def extended(self, segments: Sequence[Segment]) -> Timeline:
        """Return the timeline extended by those of `segments` that are newer than its last one."""
        new = [segment for segment in segments if segment.timestamp > self.newest]
        return Timeline([*self.segments, *new][-SEGMENTS_MAX:]) if new else self

    def after(self, timestamp: Timestamp) -> Sequence[Segment]:
        """The segments that begin after a timestamp."""
        return () if timestamp >= self.newest else self.segments[self._place(timestamp) :]

    def between(self, first: Timestamp, last: Timestamp) -> tuple[Segment, ...]:
        """Return the segments that cover the timestamps from `first` to `last`."""
        return self.segments[max(0, self._place(first) - 1) : self._place(last)]

    def _place(self, timestamp: int) -> int:
        return bisect_right(self._starts, timestamp) - 1

    # ---- times -----------------------------------------------------------------------------------

    def time_of(self, timestamp: int) -> int:
        """Return the cluster's time at which a timestamp was allocated."""
        return _time_in(self._all[self._place(timestamp)], timestamp)

    def timestamp_at(self, time_us: int) -> Timestamp:
        """Return the timestamp for a time. Everything that was committed by that time is at or below it.

        If the time occurred twice, the later occurrence is used. If it was skipped, the next time that did occur is
        used.
        """
        end = INFINITY
        for segment in reversed(self.segments):
            found = timestamp_in(segment, time_us)
            if segment.time_us <= time_us and found < end:
                return found
            end = segment.timestamp
        if not self.segments or time_us < self.segments[0].time_us:
            return Timestamp(min(time_us, end))
        return min((one.time_us, one.timestamp) for one in self.segments if one.time_us > time_us)[1]

    # ---- ages ------------------------------------------------------------------------------------

    def age_us(self, timestamp: int, now: Timestamp) -> int:
        """Return the age of `timestamp` as of `now`."""
        return max(0, self._uptime(now) - self._uptime(timestamp))

    def before(self, now: Timestamp, age_us: int) -> Timestamp:
        """Return the timestamp that is `age_us` old at `now`, or 0 if there is none. All earlier ones are older."""
        uptime = self._uptime(now) - age_us
        if uptime < 0:
            return Timestamp(0)
        index = bisect_right(self._uptimes, uptime) - 1
        segment = self._all[index]
        return min(now, timestamp_in(segment, segment.time_us + uptime - self._uptimes[index]))

    def _uptime(self, timestamp: int) -> int:
        place = self._place(timestamp)
        segment = self._all[place]
        uptime = self._uptimes[place] + _time_in(segment, timestamp) - segment.time_us
        return uptime if place == len(self.segments) else min(uptime, self._uptimes[place + 1])
