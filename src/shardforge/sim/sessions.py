"""Tracks the client work that runs on a simulated node, so that it ends when the node crashes or stops serving.

Workloads often call a `Session` directly, without a connection that the node could close. Such work runs in a task that
is registered here. It is terminated by cancelling that task at any point, and its client gets no response.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any

from shardforge.scheduler.yielding import preemptible
from shardforge.server.sessions import Sessions
from shardforge.sql.session.instance import Instance


class SimSessions:
    """The sessions of one node, from its start to its crash."""

    def __init__(self, connected: Sessions) -> None:
        self.connected = connected
        self._tasks: dict[asyncio.Task[Any], Instance | None] = {}
        connected.end_direct_work = self.cancel

    def begin[T](self, work: Coroutine[Any, Any, T], instance: Instance | None) -> asyncio.Task[T]:
        """Run work that is cancelled along with the sessions of `instance`, or with the node if that is None."""
        task = asyncio.create_task(preemptible(work))
        self._tasks[task] = instance
        task.add_done_callback(self._tasks.pop)
        return task

    def cancel(self, instance: Instance | None = None) -> list[asyncio.Future[Any]]:
        """Cancel the work on an instance, or all work. Returns the futures to await."""
        tasks = [task for task, task_instance in self._tasks.items() if instance is None or task_instance is instance]
        for task in tasks:
            task.cancel()
        return [asyncio.gather(*tasks, return_exceptions=True)]
