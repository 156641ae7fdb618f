"""When the replicas of a node make log entries of their queued commands: all in one turn of the event loop.

An entry costs its write, sync, messages and engine batch whatever it holds. So a turn waits while the loop still brings
commands. Its entries then share one frame to each other node, and their syncs begin together.

Invariant: a turn begins within `QUIET_ITERATIONS` of the loop after the last command came, so a lone client never waits
for a timer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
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
        self.on_turn: Callable[[], None] = lambda: None
        """It is called when a turn begins, and may still queue commands for it."""
        self._clock = clock
        self._wanted = self._releasing = False
        self._waiters: list[asyncio.Future[None]] = []
        self._since_ns = 0
        self._quiet = 0

    def note_command(self) -> None:
        """A replica has queued a command: more may be about to come."""
        self._quiet = 0

    def want(self) -> None:
        """Have a turn begin soon."""
        self._quiet = 0
        if not self._wanted:
            self._wanted, self._since_ns = True, self._clock.monotonic_ns()
            asyncio.get_running_loop().call_soon(self._look)

    def next(self) -> asyncio.Future[None]:
        """Done when the replicas make their next entries."""
        if not self._wanted and not self._releasing:
            self.want()
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        return waiter

    def release(self) -> None:
        """Let the replicas make entries without a further turn, also those that a command has only just woken."""
        if not self._releasing:
            self._releasing = True
            asyncio.get_running_loop().call_soon(self._wake_all)

    def _look(self) -> None:
        self._quiet += 1
        waited_ns = self._clock.monotonic_ns() - self._since_ns
        if self._quiet < QUIET_ITERATIONS and waited_ns < min(WAIT_NS * max(1, len(self._waiters)), WAIT_NS_MAX):
            asyncio.get_running_loop().call_soon(self._look)
            return
        self._wanted = False
        self.on_turn()
        self.release()

    def _wake_all(self) -> None:
        waiters, self._waiters, self._releasing = self._waiters, [], False
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)
