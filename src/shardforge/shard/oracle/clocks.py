"""Which clocks are right: the rules by which the controller finds the cluster's time. PURE.

A clock is described by its *base*: its time minus the controller's monotonic clock, in microseconds. A base stays the
same until the clock jumps. Another node's clock is read at some moment between a question and its answer, so a reading
is a range. A stall makes the range wider, and never moves it away from the truth.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, NamedTuple

TOLERANCE_US: Final = 500_000
"""Clocks that differ by no more than this agree."""


class Reading(NamedTuple):
    """The range in which a clock's base lies."""

    low_us: int
    high_us: int
    steady: bool = False
    """Whether the clock was right when it was last judged, and has not jumped since."""


def offset_us(reading: Reading, base_us: int) -> int:
    """By how much a clock is surely ahead of a base. It is negative for a clock that is behind."""
    return min(max(base_us, reading.low_us), reading.high_us) - base_us


def is_far(offset: int) -> bool:
    """Whether a clock with such an offset is wrong."""
    return abs(offset) > TOLERANCE_US


def agree(one: Reading, other: Reading) -> bool:
    """Whether two clocks may be within the tolerance of each other."""
    return max(one.low_us - other.high_us, other.low_us - one.high_us) <= TOLERANCE_US


def has_majority(one: Reading, readings: Collection[Reading], jurors: int) -> bool:
    """Whether most of the clocks that count agree with one."""
    return 2 * sum(agree(one, other) for other in readings) > jurors


def reference(readings: Collection[Reading], jurors: int, running_us: int | None, recorded_us: int) -> Reading:
    """The clock by which the others are judged. There is always one, so that there can always be a controller.

    `readings` are those that have come, of so many `jurors`. `running_us` is the base of the cluster's time, if this
    controller has one. `recorded_us` is the base by which it would now be the last time that the cluster has recorded.
    """

    def rank(one: Reading) -> tuple[bool, int, int, bool, int]:
        group = [other for other in readings if agree(one, other)]
        steady = sum(other.steady for other in group)
        # A clock that is behind what was recorded is surely wrong. Of the others, an early one does the least harm.
        return has_majority(one, readings, jurors), steady, len(group), one.high_us >= recorded_us, -one.high_us

    best = max(readings, key=rank)
    if running_us is not None and len(readings) < jurors and not has_majority(best, readings, jurors):
        return Reading(running_us, running_us)
    return best


def offset_in_words(offset: int) -> str:
    """An offset as people say it, such as "48.0 h ahead"."""
    seconds = abs(offset) / 1e6
    size = f"{seconds / 3600:.1f} h" if seconds >= 3600 else f"{seconds:.1f} s"
    return f"{size} {'ahead' if offset > 0 else 'behind'}"
