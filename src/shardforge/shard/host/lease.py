"""Implements a shard leader's lease. While the lease is held, no other replica can have become leader.

The lease lets the leader serve reads without contacting its followers: a read is linearizable if the lease is held at
some point after the read started. The expiry time is computed once and cached until it passes. Anything that may end
the lease early (a leadership transfer, a new member, a lost leadership) must call `drop`.

Source: Ongaro's thesis, section 6.4.1.
"""

from __future__ import annotations

from collections.abc import Callable

from shardforge.ports import Clock
from shardforge.shard.host.host import Host
from shardforge.shard.replica.member import FOREVER_US
from shardforge.shard.replica.replica import Replica


class Lease:
    """One replica's lease."""

    def __init__(self, host: Host, replica: Replica, clock: Clock) -> None:
        self._host = host
        self._replica = replica
        self._now_ns = clock.monotonic_ns
        self._until_us = 0
        self._never_expires = False
        self._watcher: Callable[[int], None] | None = None

    def watch(self, watcher: Callable[[int], None] | None) -> None:
        """Call `watcher` with the lease's expiry time, now and whenever it is recomputed or dropped."""
        self._watcher = watcher
        self._tell()

    def _tell(self) -> None:
        if self._watcher is not None:
            self._watcher(self._until_us)

    def drop(self) -> None:
        """Invalidate the cached expiry time, so that the next `held` recomputes it."""
        self._until_us, self._never_expires = 0, False
        self._tell()

    def held(self, upkeep: bool = False) -> bool:
        """Return whether the lease is held now.

        Background work passes `upkeep`, so that its check does not count as activity on an otherwise idle node.
        """
        if self._never_expires:
            return True
        now_us = self._now_ns() // 1000
        if now_us >= self._until_us:
            if not upkeep or self._host.slumber is None:
                self._host.leases_asked += 1
                self._host.sleep.catch_up()
            self._until_us = self._replica.lease_until_us(now_us)
            self._never_expires = self._until_us == FOREVER_US
            self._tell()
        return now_us < self._until_us
