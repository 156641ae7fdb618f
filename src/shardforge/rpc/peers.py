"""Tracks the other processes for a component that caches cluster-wide state in every process, such as the catalog.

Such a component commits a change and then announces it to its peers. A process may die between the two steps. A dead
process therefore stays in the group until this process has caught up on its commits.

Processes are identified by their *incarnation*, their number on the controller's *roster* of live processes. A process
is dead once it has left the roster.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from shardforge.ports import Clock
from shardforge.rpc.calls import Method
from shardforge.rpc.processes import Process
from shardforge.rpc.retry import Backoff, any_error, retry
from shardforge.scheduler.waiting import Tasks

CALL_SECONDS: Final = 0.5
"""The timeout after which a call is retried."""
_BACKOFF: Final = Backoff(0.2, 0.2)


class PeerGroup:
    """The peers of one incarnation. A peer that has left the roster remains until `catch_up` has succeeded."""

    def __init__(self, membership: Process, clock: Clock, catch_up: Callable[[], Awaitable[None]]) -> None:
        self.membership = membership
        self.clock = clock
        self.others: dict[int, None] = {}
        """The incarnations of the other processes."""
        self.on_death: list[Callable[[int], None]] = []
        """Callbacks that receive a dead process's incarnation, once this process has caught up on its commits."""
        self._catch_up = catch_up
        self._dying: set[int] = set()
        self.tasks = Tasks()
        membership.listeners.append(self._roster_changed)
        self._roster_changed()

    def _roster_changed(self) -> None:
        roster = self.membership.roster
        self.others.update({incarnation: None for incarnation in roster if incarnation != self.membership.incarnation})
        for incarnation in self.others:
            if incarnation not in roster and incarnation not in self._dying:
                self._dying.add(incarnation)
                _ = self.tasks.spawn(self._forget(incarnation))

    async def _forget(self, incarnation: int) -> None:
        await self.persist(self._catch_up)
        del self.others[incarnation]
        self._dying.remove(incarnation)
        for listener in self.on_death:
            listener(incarnation)

    async def ask[A, R](self, method: Method[A, R], argument: A) -> dict[int, R]:
        """Call every other live process in the group, and return the responses.

        A process that is not in the group yet can be skipped, because it is not serving yet.
        """
        return await self.membership.calls.everywhere(method, argument, self.others)

    async def tell[A](self, method: Method[A, None], argument: A) -> None:
        """Call every other process, retrying after any error, until each has succeeded or died."""
        await self.persist(lambda: self.ask(method, argument))

    async def persist[R](self, work: Callable[[], Awaitable[R]]) -> R:
        """Retry work until it succeeds. Use this within `tasks`, which are cancelled when the membership ends."""
        return await retry(work, _BACKOFF, self.clock, when=any_error("retrying work on shared state"))
