"""The other processes, for state that all of them share, such as the catalog.

A process may die between a commit and its announcement. So its death counts only when this one has caught up.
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
"""A call that has got no answer is repeated after so long."""
_BACKOFF: Final = Backoff(0.2, 0.2)


class PeerGroup:
    """The processes of one membership. One that has left the roster counts until `catch_up` has succeeded."""

    def __init__(self, membership: Process, clock: Clock, catch_up: Callable[[], Awaitable[None]]) -> None:
        self.membership = membership
        self.clock = clock
        self.others: dict[int, None] = {}
        """The incarnations of the other processes."""
        self.on_death: list[Callable[[int], None]] = []
        """These get a dead process's incarnation, once this one has all that it has committed."""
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
        """The answer of each other process that lives. An unlisted one does not serve yet."""
        return await self.membership.calls.everywhere(method, argument, self.others)

    async def tell[A](self, method: Method[A, None], argument: A) -> None:
        """Return when each other process has obeyed or is dead, whatever fails meanwhile."""
        await self.persist(lambda: self.ask(method, argument))

    async def persist[R](self, work: Callable[[], Awaitable[R]]) -> R:
        """Repeat work until it succeeds. This is for `tasks`, which end with the membership."""
        return await retry(work, _BACKOFF, self.clock, when=any_error("work on shared state is repeated"))
