"""Provides the wall clock for SQL, logins and logs. It never reports a time that is known to be wrong."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from shardforge.ports import Clock
from shardforge.shard.oracle.clocks import TOLERANCE_US, Reading, offset_us
from shardforge.shard.oracle.cluster_time import JUMP_US, base_of

TRUSTED_US: Final = TOLERANCE_US - JUMP_US
"""The machine's clock is used while it is within this distance of the cluster's time, as last passed to `follow`."""
UNCHECKED_US: Final = 1_000
"""A clock that was right is rechecked only after it has advanced this far. Only a smaller jump can be missed."""


class CorrectedClock:
    """A `ports.Clock` that reports the machine's time if it agrees with the cluster's, and the cluster's otherwise.

    The cluster's time is extrapolated with the monotonic clock, so each reading can detect a jump without a message.
    """

    def __init__(self, machine: Clock) -> None:
        self.machine = machine
        self.monotonic_ns: Callable[[], int] = machine.monotonic_ns
        self._wall_us: Callable[[], int] = machine.wall_us
        self._base_us: int | None = None
        """The cluster's time minus the monotonic clock, or None if only the machine's time is used."""
        self._last_verified_us = 0
        """The last reading of the machine's clock that agreed with the cluster's time."""

    def follow(self, right: Reading) -> None:
        """Adopt the cluster's time, whose base is in the range `right`.

        A current base near that range is kept, because measurement jitter would otherwise move the time back and forth.
        """
        base_us = base_of(self.machine) if self._base_us is None else self._base_us
        self._base_us = base_us if abs(offset_us(right, base_us)) <= JUMP_US else (right.low_us + right.high_us) // 2
        self._last_verified_us = 0

    def follow_machine(self) -> None:
        """Report the machine's time unconditionally, until the next `follow`."""
        self._base_us = None

    def wall_us(self) -> int:
        """Microseconds since 1970-01-01 UTC."""
        wall_us = self._wall_us()
        if 0 < wall_us - self._last_verified_us < UNCHECKED_US:  # reading a second clock would slow a point read by 3 %
            return wall_us
        now_us = self.corrected(wall_us, self.monotonic_ns())
        self._last_verified_us = wall_us if now_us == wall_us else 0
        return now_us

    def corrected(self, wall_us: int, monotonic_ns: int) -> int:
        """Return the corrected time for the given readings of the machine's two clocks."""
        base_us = self._base_us
        if base_us is None:
            return wall_us
        cluster_us = monotonic_ns // 1000 + base_us
        return wall_us if -TRUSTED_US <= wall_us - cluster_us <= TRUSTED_US else cluster_us

    def busy_ns(self) -> tuple[int, int]:
        """Delegate to the machine's clock."""
        return self.machine.busy_ns()

    def spent(self) -> tuple[int, int]:
        """Delegate to the machine's clock."""
        return self.machine.spent()

    async def sleep(self, seconds: float) -> None:
        """Delegate to the machine's clock."""
        await self.machine.sleep(seconds)
