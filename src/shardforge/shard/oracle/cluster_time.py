"""Provides the time from which the controller derives timestamps, and detects clock jumps before they are used.

After comparing the nodes' clocks, `timekeeper` sets the time as an offset from the monotonic clock (a *base*). Each
reading checks the wall clock against that base. If the wall clock has jumped, no time is returned until the clocks have
been compared again. A controller whose own clock is wrong uses only the base and the monotonic clock.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from shardforge.ports import Clock

JUMP_US: Final = 50_000
"""A clock has jumped if it moves by more than this relative to the monotonic clock."""
_ATTEMPTS: Final = 3


def base_of(clock: Clock) -> int:
    """Return wall time minus monotonic time, using the least interrupted of a few measurements."""
    attempts = []
    for _ in range(_ATTEMPTS):
        before_ns, wall_us, after_ns = clock.monotonic_ns(), clock.wall_us(), clock.monotonic_ns()
        attempts.append((after_ns - before_ns, wall_us - after_ns // 1000))
    return min(attempts)[1]


class ClusterTime:
    """The cluster's time during one controller's term. `timekeeper` sets it."""

    def __init__(self, clock: Clock, on_jump: Callable[[], None]) -> None:
        self.base_us: int | None = None
        """The cluster's time minus the monotonic clock, as last set."""
        self.usable = False
        self._borrowed = False
        self._monotonic_ns = clock.monotonic_ns
        self._wall_us = clock.wall_us
        self._on_jump = on_jump

    def set(self, base_us: int, *, borrowed: bool) -> None:
        """Set the time and make it usable. `borrowed` means that it comes from other nodes, as this clock is wrong."""
        self.base_us, self._borrowed, self.usable = base_us, borrowed, True

    def steady_us(self) -> int:
        """Return the time as if no clock had jumped since it was set, or 0 if it was never set."""
        base_us = self.base_us
        return 0 if base_us is None else self._monotonic_ns() // 1000 + base_us

    def now_us(self) -> int:
        """Return the current time, or 0 until the clocks have been compared."""
        if not self.usable:
            return 0
        steady_us = self.steady_us()
        if self._borrowed:
            return steady_us
        wall_us = self._wall_us()
        if -JUMP_US <= wall_us - steady_us <= JUMP_US:
            return wall_us
        self.usable = False
        self._on_jump()
        return 0
