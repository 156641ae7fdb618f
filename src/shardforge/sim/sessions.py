"""The sessions of a simulated node: those of real connections (`cables`), and those that workloads use directly.

One of the latter that ends is cancelled, whatever it was doing: its client is told nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

from shardforge.errors import TransactionError
from shardforge.scheduler.yielding import preemptible
from shardforge.server.sessions import Sessions
from shardforge.sql.session.instance import Instance

T = TypeVar("T")


class SimSessions:
    """The sessions of one node, from its start to its crash."""

    def __init__(self, connected: Sessions) -> None:
        self.connected = connected
        self.remote = connected.remote
        """The instance for sessions whose leading node is another node."""
        self._clients: set[asyncio.Task[Any]] = set()
        self._readers: set[asyncio.Task[Any]] = set()

    @property
    def instance(self) -> Instance | None:
        """The instance that the sessions of the leader term belong to, while there is one."""
        return self.connected.instance

    def begin(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Work that ends with the leader term."""
        return _among(self._clients, work)

    def begin_reading(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Work that need not end with it: a follower's."""
        return _among(self._readers, work)

    def serve(self, instance: Instance) -> None:
        """Let sessions of a leader term begin."""
        self.connected.serve(instance)

    async def end_term(self, reason: TransactionError, patience: float = 0.0) -> None:
        """End the sessions of the leader term."""
        await self.connected.end_term(reason, patience)
        await _cancelled(self._clients)

    async def end_sessions(self, _instance: Instance, _reason: TransactionError) -> None:
        """End the readers of the past."""
        await _cancelled(self._readers)

    async def claims_made(self, term: int) -> None:
        """Return when no client has anything to claim in a leader term."""
        await self.connected.claims_made(term)

    async def end(self) -> None:
        """End all: the node is gone."""
        await _cancelled(self._clients)
        await _cancelled(self._readers)


def _among(tasks: set[asyncio.Task[Any]], work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """A task that is in the set for as long as it runs."""
    task = asyncio.create_task(preemptible(work))
    tasks.add(task)
    task.add_done_callback(tasks.discard)
    return task


async def _cancelled(tasks: set[asyncio.Task[Any]]) -> None:
    """Cancel tasks, and wait for their ends."""
    ended = sorted(tasks, key=hash)
    for task in ended:
        task.cancel()
    await asyncio.gather(*ended, return_exceptions=True)
