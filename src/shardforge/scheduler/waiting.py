"""Tasks with owners, and ways to wait that also work in flows, which are no tasks and so lack asyncio's timeouts.

A task belongs to a `Tasks`, or to the caller of `spawn`. In both cases a bug that ends it is logged at once.
Work that repeats is a job (`jobs`).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Coroutine, Iterable
from typing import Any

from shardforge.errors import DatabaseError

log = logging.getLogger("shardforge.jobs")


def settle[T](future: asyncio.Future[T], value: T) -> None:
    """Give a future its result, unless its waiter has gone."""
    if not future.done():
        future.set_result(value)


async def ended(task: asyncio.Task[Any], seconds: float | None) -> None:
    """Return when a task has ended, or after so long. A cancellation leaves the task alone."""
    end = Signal()
    task.add_done_callback(end.send)
    await end.wait(seconds)


async def shielded[T](future: asyncio.Future[T]) -> T:
    """The result of a future that a cancellation leaves alone.

    After a cancellation `asyncio.shield` would log the future's error, even an expected one that quotes a row.
    """
    if not future.done():
        await asyncio.wait([future])
    return future.result()


async def finished(tasks: Iterable[asyncio.Future[Any] | None]) -> None:
    """Return when tasks have ended, and drop their errors. A cancellation is passed on to them, and waits for them."""
    await asyncio.gather(*[task for task in tasks if task is not None], return_exceptions=True)


async def cancel_all(tasks: Iterable[asyncio.Future[Any] | None]) -> None:
    """End tasks, and drop their errors. A commit may swallow a cancellation, so it is repeated each second."""
    begun = [task for task in tasks if task is not None]
    cancelling = _Cancelling(begun)
    try:
        await finished(begun)
    finally:
        cancelling.timer.cancel()


class _Cancelling:
    def __init__(self, tasks: list[asyncio.Future[Any]]) -> None:
        self._tasks = tasks
        self._cancel()

    def _cancel(self) -> None:
        for task in self._tasks:
            task.cancel()
        self.timer = asyncio.get_running_loop().call_later(1, self._cancel)


class Signal:
    """Wakes all who wait at the moment when it is sent."""

    def __init__(self) -> None:
        self._waiters: dict[asyncio.Future[bool], None] = {}

    def send(self, _cause: object = None) -> None:
        """Wake them."""
        for waiter in self._waiters:
            settle(waiter, True)

    async def wait(self, seconds: float | None = None) -> bool:
        """Whether it was sent within `seconds`."""
        loop = asyncio.get_running_loop()
        waiter: asyncio.Future[bool] = loop.create_future()
        timer = None if seconds is None else loop.call_later(seconds, settle, waiter, False)
        self._waiters[waiter] = None
        try:
            return await waiter
        finally:
            del self._waiters[waiter]
            if timer is not None:
                timer.cancel()


def spawn[T](work: Awaitable[T], name: str | None = None) -> asyncio.Task[T]:
    """Begin a task that the caller owns: it keeps the task, and awaits or cancels it before it ends itself."""
    task = asyncio.get_running_loop().create_task(work if isinstance(work, Coroutine) else _awaited(work), name=name)
    task.add_done_callback(_report_unless_io)
    return task


async def _awaited[T](work: Awaitable[T]) -> T:
    return await work


def _report_unless_io(task: asyncio.Task[Any]) -> None:
    """An OSError is no bug here, because the caller may be waiting to handle it."""
    if not task.cancelled() and isinstance(task.exception(), OSError):
        log.info('the task "%s" has ended: %s', task.get_name(), task.exception())
    else:
        _report(task)


def _report(task: asyncio.Task[Any]) -> None:
    error = None if task.cancelled() else task.exception()
    if isinstance(error, DatabaseError):
        log.debug('the task "%s" has ended: SQLSTATE %s', task.get_name(), error.sqlstate)  # a message may quote a row
    elif error is not None:
        log.error("work in the background has ended on an internal error", exc_info=error)


class Tasks:
    """Work in the background that ends with its owner. A DatabaseError ends a task quietly; others are logged."""

    def __init__(self) -> None:
        self._running: dict[asyncio.Task[Any], None] = {}
        self._cancelled = False

    def __len__(self) -> int:
        return len(self._running)

    def spawn[T](self, work: Coroutine[Any, Any, T], name: str | None = None) -> asyncio.Task[T]:
        """Begin work."""
        task = asyncio.get_running_loop().create_task(work, name=name)
        self._running[task] = None
        task.add_done_callback(self._ended)
        if self._cancelled:
            task.cancel()
        return task

    def _ended(self, task: asyncio.Task[Any]) -> None:
        del self._running[task]
        _report(task)

    async def join(self) -> None:
        """Return when the work that was begun so far has ended. A cancellation leaves it alone."""
        if self._running:
            await asyncio.wait(list(self._running))

    def cancel(self) -> None:
        """End all work, and what is begun from now on."""
        self._cancelled = True
        for task in self._running:
            task.cancel()

    async def stop(self) -> None:
        """Cancel, and return when all has ended."""
        self._cancelled = True
        await cancel_all(self._running)
