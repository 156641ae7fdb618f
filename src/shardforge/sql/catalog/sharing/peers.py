"""The other processes as the catalog sees them, and the catalog's work in the background."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from shardforge.errors import DatabaseError, declared_dead
from shardforge.ports import Clock
from shardforge.rpc.calls import Method
from shardforge.scheduler.waiting import Tasks
from shardforge.txn.membership import Membership

A = TypeVar("A")
R = TypeVar("R")

CALL_SECONDS: Final = 0.5
"""A call that has got no answer is repeated after so long."""
_AGAIN_SECONDS: Final = 0.2

log = logging.getLogger("shardforge.catalog")


class Peers:
    """The processes of one membership. One that has left the roster counts until its last DDL is installed here."""

    def __init__(self, membership: Membership, clock: Clock, catch_up: Callable[[], Awaitable[None]]) -> None:
        self.membership = membership
        self.clock = clock
        self.others: dict[int, None] = {}
        """The incarnations of the other processes."""
        self.on_death: list[Callable[[int], None]] = []
        """These get a dead process's incarnation, once the catalog has all that it has committed."""
        self._catch_up = catch_up
        self._dying: set[int] = set()
        self.tasks = Tasks()
        membership.listeners.append(self._roster_changed)
        self._roster_changed()

    def _roster_changed(self) -> None:
        roster = self.membership.roster
        self.others.update({start: None for start in roster if start != self.membership.start})
        for start in self.others:
            if start not in roster and start not in self._dying:
                self._dying.add(start)
                _ = self.tasks.spawn(self._forget(start))

    async def _forget(self, start: int) -> None:
        await self.persist(self._catch_up)
        del self.others[start]
        self._dying.remove(start)
        for listener in self.on_death:
            listener(start)

    async def is_alive(self, start: int) -> bool:
        """Whether a process is in the roster, which is read again for a stranger."""
        if start not in self.membership.roster:
            await self.membership.refresh()
        return start in self.membership.roster

    async def ask(self, method: Method[A, R], argument: A) -> dict[int, R]:
        """The answer of each other process that lives. An unlisted one does not serve yet (`Notes.learn`)."""
        return await self.membership.everywhere(method, argument, self.others)

    async def tell(self, method: Method[A, None], argument: A) -> None:
        """Return when each other process has obeyed or is dead, whatever fails meanwhile."""
        await self.persist(lambda: self.ask(method, argument))

    async def persist(self, work: Callable[[], Awaitable[R]]) -> R:
        """Repeat work until it succeeds. This is for `tasks`, which end with the membership."""
        while True:
            try:
                return await work()
            except DatabaseError as error:
                log.debug("the catalog's work is repeated: %s", error)
            await self.clock.sleep(_AGAIN_SECONDS)


async def outcome_of(task: asyncio.Task[R]) -> R:
    """The result of one of `Peers.tasks`, which goes on if the caller is cancelled. Raises: 57P01 if it was ended."""
    await asyncio.wait({task})
    if task.cancelled():
        raise declared_dead()
    return task.result()
