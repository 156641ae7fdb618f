"""Defines the rules by which the controller decides which clocks are right, and so the cluster's time.

`timekeeper` reads the nodes' clocks and applies these rules. The nodes whose clocks vote on the time are the *jurors*.
A clock that agrees with a majority of them becomes the reference, and a clock that is far from the reference is wrong.

A clock is described by its *base*: its time minus the controller's monotonic clock, in microseconds. A base is constant
until the clock jumps. Another node's clock is read at some point between a request and its response, so a reading is a
range. A stall widens the range, but the range always contains the true value.

PURE.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, NamedTuple

TOLERANCE_US: Final = 500_000
"""Clocks that differ by no more than this agree."""


class Reading(NamedTuple):
    """The range that contains a clock's base."""

    low_us: int
    high_us: int
    steady: bool = False
    """Whether the clock was right when it was last compared, and has not jumped since."""


def offset_us(reading: Reading, base_us: int) -> int:
    """Return the minimum amount by which a clock is ahead of a base. It is negative if the clock is behind."""
    return min(max(base_us, reading.low_us), reading.high_us) - base_us


def is_far(offset: int) -> bool:
    """Whether a clock with this offset counts as wrong."""
    return abs(offset) > TOLERANCE_US


def agree(one: Reading, other: Reading) -> bool:
    """Whether two clocks may be within the tolerance of each other."""
    return max(one.low_us - other.high_us, other.low_us - one.high_us) <= TOLERANCE_US


def has_majority(one: Reading, readings: Collection[Reading], jurors: int) -> bool:
    """Whether a majority of the jurors' clocks agree with `one`."""
    return 2 * sum(agree(one, other) for other in readings) > jurors


def reference(readings: Collection[Reading], jurors: int, running_us: int | None, recorded_us: int) -> Reading:
    """Choose the reference clock for judging the others. There is always one, so a controller can always serve.

    `readings` are the readings received, out of `jurors` in total. `running_us` is the base of the cluster's current
    time, if this controller has one. `recorded_us` is the base of a clock that now shows the last time that the cluster
    recorded.
    """

    def rank(one: Reading) -> tuple[bool, int, int, bool, int]:
        group = [other for other in readings if agree(one, other)]
        steady = sum(other.steady for other in group)
        # A clock behind the recorded time is certainly wrong. Among the others, the earliest does the least harm.
        return has_majority(one, readings, jurors), steady, len(group), one.high_us >= recorded_us, -one.high_us

    best = max(readings, key=rank)
    if running_us is not None and len(readings) < jurors and not has_majority(best, readings, jurors):
        return Reading(running_us, running_us)
    return best


def format_offset(offset: int) -> str:
    """Format an offset for people, such as "48.0 h ahead"."""
    seconds = abs(offset) / 1e6
    size = f"{seconds / 3600:.1f} h" if seconds >= 3600 else f"{seconds:.1f} s"
    return f"{size} {'ahead' if offset > 0 else 'behind'}"
