"""When the replicas of a node make log entries of their queued commands: all in one turn of the event loop.

An entry costs its write, sync, messages and engine batch whatever it holds. So a turn waits while the loop still brings
commands. Its entries then share one frame to each other node, and their syncs begin together.

Invariant: a turn begins within `QUIET_ITERATIONS` of the loop after the last command came, so a lone client never waits
for a timer.
"""

from __future__ import annotations

import asyncio
from typing import Final

from shardforge.ports import Clock

QUIET_ITERATIONS: Final = 3
"""A client's statement may take so many iterations of the loop to become a command."""
WAIT_NS: Final = 2_000_000
"""A turn waits so long for each entry that it will make: more entries need more commands to pay for them."""
WAIT_NS_MAX: Final = 16_000_000


class Turns:
    """The turns of one node."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._waiters: list[asyncio.Future[None]] = []
        self._since_ns = 0
        self._quiet = 0

    def note_command(self) -> None:
        """A replica has queued a command: more may be about to come."""
        self._quiet = 0

    def next(self) -> asyncio.Future[None]:
        """Done when the next turn begins."""
        loop = asyncio.get_running_loop()
        if not self._waiters:
            self._since_ns, self._quiet = self._clock.monotonic_ns(), 0
            loop.call_soon(self._look)
        waiter: asyncio.Future[None] = loop.create_future()
        self._waiters.append(waiter)
        return waiter

    def _look(self) -> None:
        self._quiet += 1
        waited_ns = self._clock.monotonic_ns() - self._since_ns
        if self._quiet < QUIET_ITERATIONS and waited_ns < min(WAIT_NS * len(self._waiters), WAIT_NS_MAX):
            asyncio.get_running_loop().call_soon(self._look)
            return
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)
