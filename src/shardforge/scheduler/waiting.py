"""Provides tasks with owners, and waiting primitives that also work outside asyncio tasks.

Client connections (`server/pgwire/flow.py`) step their coroutines without a task, so they cannot use asyncio's
timeouts.

A task belongs either to a `Tasks` group or to the caller of `spawn`. In both cases a bug that ends the task is logged
immediately. For recurring work, use `jobs`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Coroutine, Iterable
from typing import Any

from shardforge.errors import DatabaseError

log = logging.getLogger("shardforge.jobs")


def settle[T](future: asyncio.Future[T], value: T) -> None:
    """Set a future's result, unless it is already done or cancelled."""
    if not future.done():
        future.set_result(value)


async def ended(task: asyncio.Task[Any], seconds: float | None) -> None:
    """Wait until a task has ended, for at most `seconds`. Cancelling the wait does not cancel the task."""
    end = Signal()
    task.add_done_callback(end.send)
    await end.wait(seconds)


async def shielded[T](future: asyncio.Future[T]) -> T:
    """Await a future without propagating a cancellation to it.

    This replaces `asyncio.shield`, which logs the future's error after a cancellation, even an expected error whose
    message quotes a row.
    """
    if not future.done():
        await asyncio.wait([future])
    return future.result()


async def finished(tasks: Iterable[asyncio.Future[Any] | None]) -> None:
    """Wait for tasks to end, discarding their errors.

    If the caller is cancelled, the tasks are cancelled too, and this still waits for them.
    """
    await asyncio.gather(*[task for task in tasks if task is not None], return_exceptions=True)


async def cancel_all(tasks: Iterable[asyncio.Future[Any] | None]) -> None:
    """Cancel tasks and discard their errors. A commit may swallow a cancellation, so it is repeated every second."""
    started = [task for task in tasks if task is not None]
    cancelling = _Cancelling(started)
    try:
        await finished(started)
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
    """A broadcast that wakes only the waiters that are waiting when it is sent."""

    def __init__(self) -> None:
        self._waiters: dict[asyncio.Future[bool], None] = {}

    def send(self, _cause: object = None) -> None:
        """Wake all current waiters."""
        for waiter in self._waiters:
            settle(waiter, True)

    async def wait(self, seconds: float | None = None) -> bool:
        """Wait for the signal. Returns False if `seconds` elapse first."""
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
    """Start a task that the caller owns. The caller must keep it, and await or cancel it before finishing."""
    task = asyncio.get_running_loop().create_task(work if isinstance(work, Coroutine) else _awaited(work), name=name)
    task.add_done_callback(_report_unless_io)
    return task


async def _awaited[T](work: Awaitable[T]) -> T:
    return await work


def _report_unless_io(task: asyncio.Task[Any]) -> None:
    """Log the error that ended a task. An OSError does not count as a bug, because the task's owner may handle it."""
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
    """A group of background tasks that end with their owner. A DatabaseError ends a task quietly; others are logged."""

    def __init__(self) -> None:
        self._running: dict[asyncio.Task[Any], None] = {}
        self._cancelled = False

    def __len__(self) -> int:
        return len(self._running)

    def spawn[T](self, work: Coroutine[Any, Any, T], name: str | None = None) -> asyncio.Task[T]:
        """Start a task in this group."""
        task = asyncio.get_running_loop().create_task(work, name=name)
        self._running[task] = None
        task.add_done_callback(self._on_task_done)
        if self._cancelled:
            task.cancel()
        return task

    def _on_task_done(self, task: asyncio.Task[Any]) -> None:
        del self._running[task]
        _report(task)

    async def join(self) -> None:
        """Wait for the tasks started so far. Cancelling the wait does not cancel them."""
        if self._running:
            await asyncio.wait(list(self._running))

    def cancel(self) -> None:
        """Cancel all tasks, including any that are started later."""
        self._cancelled = True
        for task in self._running:
            task.cancel()

    async def stop(self) -> None:
        """Cancel all tasks and wait for them to end."""
        self._cancelled = True
        await cancel_all(self._running)
