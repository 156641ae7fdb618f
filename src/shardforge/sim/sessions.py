"""The sessions of a simulated node: those of real connections, and those that workloads use directly.

One of the latter that ends is cancelled, whatever it was doing: its client is told nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from shardforge.errors import TransactionError
from shardforge.scheduler.yielding import preemptible
from shardforge.server.pgwire.connection import Connection
from shardforge.server.sessions import Sessions
from shardforge.sql.session.instance import Instance

T = TypeVar("T")


class SimSessions:
    """The sessions of one node, from its start to its crash."""

    def __init__(self, connected: Sessions) -> None:
        self.connected = connected
        self._tasks: dict[asyncio.Task[Any], Instance | None] = {}
        self._open: set[Connection] = set()
        self._accepted: list[Connection] = []
        """The connections in an order that is the same in every run."""

    def accept(self) -> Connection:
        """A connection for a new client."""
        made = Connection(self.connected, self._open)
        self._accepted = [*(one for one in self._accepted if one in self._open), made]
        return made

    def begin(self, work: Coroutine[Any, Any, T], instance: Instance | None) -> asyncio.Task[T]:
        """Run work that ends with the sessions of an instance, or else with the node."""
        task = asyncio.create_task(preemptible(work))
        self._tasks[task] = instance
        task.add_done_callback(self._tasks.pop)
        return task

    def serve(self, instance: Instance) -> None:
        """Let the sessions of an incarnation begin."""
        self.connected.serve(instance)

    def refuse_by(self, refusal: Callable[[], str], sickness: Callable[[], str]) -> None:
        """Refuse new connections whenever `refusal` gives a reason, and be unready while `sickness` does."""
        self.connected.refuse_by(refusal, sickness)

    async def end_incarnation(self, reason: TransactionError) -> None:
        """End the sessions of the incarnation."""
        instance, self.connected.instance = self.connected.instance, None
        if instance is not None:
            await self.end_sessions(instance, reason)

    async def end_sessions(self, instance: Instance, reason: TransactionError) -> None:
        """End the sessions of an instance."""
        ended = _cancelled([task for task, its in self._tasks.items() if its is instance])
        await self.connected.end_sessions(instance, reason)
        await ended

    def kill(self) -> asyncio.Future[Any]:
        """The node is gone, and no client hears anything more. The result is done when all have cleared up."""
        self.connected.instance = None
        connections = [one for one in self._accepted if one in self._open]
        for connection in connections:
            connection.abort()
        return asyncio.gather(_cancelled(list(self._tasks)), *(one.wait_closed() for one in connections))


def _cancelled(tasks: list[asyncio.Task[Any]]) -> asyncio.Future[Any]:
    for task in tasks:
        task.cancel()
    return asyncio.gather(*tasks, return_exceptions=True)
