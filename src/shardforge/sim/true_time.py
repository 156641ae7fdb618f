"""Provides the true time, which only the simulator knows, and checks the cluster's idea of time against it.

Workloads use it to check that now() is accurate, and that a read as of a past time sees the commits from before that
time and no later ones. The checks allow an error of `MARGIN_US`. They are suspended while a fault has made too many
clocks wrong for the cluster to know the time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import NamedTuple

from shardforge.ids import INFINITY
from shardforge.shard.oracle.clocks import TOLERANCE_US

START_US = 1_700_000_000_000_000
SKEW_US_MAX = 20_000
"""The maximum difference between a correct clock and the true time."""
MARGIN_US = TOLERANCE_US + SKEW_US_MAX


class Step(NamedTuple):
    """An acknowledged commit that set a counter to `number`, with the true times of its start and its response."""

    number: int
    began_us: int
    answered_us: int


class TrueTime:
    """The true time of one `World`."""

    def __init__(self) -> None:
        self.misled: list[tuple[int, int]] = []
        """The (start, end) intervals in which too many clocks were wrong for the cluster to know the time."""

    def now_us(self) -> int:
        """Microseconds since 1970."""
        return START_US + int(asyncio.get_running_loop().time() * 1e6)

    def mislead(self) -> None:
        """Start an interval in which the cluster cannot know the time."""
        self.misled.append((self.now_us(), INFINITY))

    def recover(self) -> None:
        """End the interval that `mislead` started."""
        self.misled[-1] = self.misled[-1][0], self.now_us()

    def check_time(self, began_us: int, reported_us: int) -> list[str]:
        """Return the violations for a time that SQL reported between `began_us` and now."""
        now_us = self.now_us()
        if any(start <= now_us and began_us <= end + MARGIN_US for start, end in self.misled):
            return []
        is_correct = began_us - MARGIN_US <= reported_us <= now_us + MARGIN_US
        return [] if is_correct else [f"now() is wrong: {reported_us} between {began_us} and {now_us}"]

    def check_state(self, steps: Iterable[Step], as_of_us: int, number: int) -> list[str]:
        """Return the violations for a read as of `as_of_us` that saw the counter at `number`."""
        if any(start - MARGIN_US <= as_of_us <= end + MARGIN_US for start, end in self.misled):
            return []
        for step in steps:
            if step.number > number and step.answered_us < as_of_us - MARGIN_US:
                return [f"the state at {as_of_us} lacks {step}"]
            if step.number <= number and step.began_us > as_of_us + MARGIN_US and not self.misled:
                return [f"the state at {as_of_us} already has {step}"]
        return []
