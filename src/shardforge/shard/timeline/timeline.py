"""Which timestamp belongs to which time. Whoever turns a timestamp into a time or an age, or back, asks a `Timeline`.

Most timestamps are the cluster's time in microseconds. But they never go back, and at times they skip ahead: at an
election, at the commit of a load, or because all clocks were set back. So each such event begins a *segment*, in which
timestamps advance at half the speed of time until they have lost their lead.

An *age* counts only the time that has passed within segments. So no jump of a clock makes anything old, and neither
does a time in which the cluster was down.
PURE.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from shardforge.ids import INFINITY, Timestamp

SEGMENTS_MAX: Final = 2000
"""Older segments are forgotten, and their timestamps are taken for times."""
SLOWNESS: Final = 2
"""While timestamps are ahead of the time, each one lasts this many microseconds."""


class Segment(NamedTuple):
    """The first timestamp of a segment, and the time at which it began. Times are microseconds since 1970."""

    timestamp: Timestamp
    time_us: int


ORIGIN: Final = Segment(Timestamp(0), 0)
"""The segment before all that are recorded. In it a timestamp is its time."""


def timestamp_in(segment: Segment, time_us: int) -> Timestamp:
    """The timestamp that a segment has come to at a time."""
    slow = segment.timestamp + (time_us - segment.time_us) // SLOWNESS
    return Timestamp(max(time_us, slow))


def _time_in(segment: Segment, timestamp: int) -> int:
    slow = segment.time_us + (timestamp - segment.timestamp) * SLOWNESS
    return max(segment.time_us, min(timestamp, slow))


class Timeline:
    """Some consecutive segments. It never changes."""

    def __init__(self, segments: Iterable[Segment] = ()) -> None:
        self.segments = tuple(segments)
        self._all = (ORIGIN, *self.segments)
        self._starts = [segment.timestamp for segment in self._all]
        self.newest = self._starts[-1]
        """The first timestamp of the last segment."""
        self._uptimes = [0]
        """How much time had passed within segments when each one began."""
        for segment, following in pairwise(self._all):
            end_us = min(_time_in(segment, following.timestamp), following.time_us)
            self._uptimes.append(self._uptimes[-1] + max(0, end_us - segment.time_us))

    def extended(self, segments: Sequence[Segment]) -> Timeline:
        """The timeline with those of some segments that it lacks at its end."""
        new = [segment for segment in segments if segment.timestamp > self.newest]
        return Timeline([*self.segments, *new][-SEGMENTS_MAX:]) if new else self

    def after(self, timestamp: Timestamp) -> Sequence[Segment]:
        """The segments that begin after a timestamp."""
        return () if timestamp >= self.newest else self.segments[self._place(timestamp) :]

    def between(self, first: Timestamp, last: Timestamp) -> tuple[Segment, ...]:
        """The segments that date the timestamps from one to another."""
        return self.segments[max(0, self._place(first) - 1) : self._place(last)]

    def _place(self, timestamp: int) -> int:
        return bisect_right(self._starts, timestamp) - 1

    # ---- times -----------------------------------------------------------------------------------

    def time_of(self, timestamp: int) -> int:
        """The cluster's time when a timestamp was given."""
        return _time_in(self._all[self._place(timestamp)], timestamp)

    def timestamp_at(self, time_us: int) -> Timestamp:
        """The timestamp of a time: all that was committed by then is at or below it.

        A time that came twice means the later one. A time that never came means the next one that did.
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
        """How old a timestamp is at another one."""
        return max(0, self._uptime(now) - self._uptime(timestamp))

    def before(self, now: Timestamp, age_us: int) -> Timestamp:
        """Return a timestamp at and below which all are at least `age_us` old at `now`, or 0 if there is none."""
        uptime = self._uptime(now) - age_us
        if uptime < 0:
            return Timestamp(0)
        place = bisect_right(self._uptimes, uptime) - 1
        segment = self._all[place]
        return min(now, timestamp_in(segment, segment.time_us + uptime - self._uptimes[place]))

    def _uptime(self, timestamp: int) -> int:
        place = self._place(timestamp)
        segment = self._all[place]
        uptime = self._uptimes[place] + _time_in(segment, timestamp) - segment.time_us
        return uptime if place == len(self.segments) else min(uptime, self._uptimes[place + 1])
