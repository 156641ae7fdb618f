"""Implements a deterministic event loop that runs in virtual time and never sleeps.

Time does not advance while any callback is ready, and jumps to the next timer otherwise. Tasks hash by creation order,
so that sets of tasks iterate in the same order under every PYTHONHASHSEED.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context, copy_context
from heapq import heappop, heappush
from itertools import count
from typing import Any, TypeVarTuple

Ts = TypeVarTuple("Ts")


class SimTask(asyncio.Task[Any]):
    """A task that hashes by its number."""

    def __init__(self, work: Coroutine[Any, Any, Any], number: int, **options: Any) -> None:
        self._number = number
        super().__init__(work, **options)

    def __hash__(self) -> int:
        return self._number


class _Handle:
    """A ready or scheduled callback. asyncio's own handles would take a fifth of a simulation's run time."""

    __slots__ = ("arguments", "callback", "context")

    def __init__(self, callback: Callable[..., object], arguments: tuple[Any, ...], context: Context | None) -> None:
        self.callback: Callable[..., object] | None = callback
        self.arguments = arguments
        self.context = copy_context() if context is None else context

    def cancel(self) -> None:
        """Cancel the callback."""
        self.callback, self.arguments = None, ()


class DeadlockError(Exception):
    """The simulated program is waiting for something that can never happen."""


class SimLoop(asyncio.BaseEventLoop):
    """An event loop in virtual time, in seconds from 0. Timers with equal deadlines fire in the order they were set."""

    def __init__(self) -> None:
        super().__init__()
        self._now = 0.0
        self._due: deque[_Handle] = deque()
        self._timers: list[tuple[float, int, _Handle]] = []
        self._numbers = count(1)
        self.failures: list[dict[str, Any]] = []
        self.set_task_factory(self._make_task)
        self.set_exception_handler(lambda _, context: self.failures.append(context))

    def _make_task(self, loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, Any], **options: Any) -> SimTask:
        return SimTask(work, next(self._numbers), loop=loop, **options)

    def time(self) -> float:
        """The virtual time."""
        return self._now

    def call_soon(self, callback: Callable[[*Ts], object], *arguments: *Ts, context: Context | None = None) -> Any:
        """Schedule the callback for the next iteration."""
        handle = _Handle(callback, arguments, context)
        self._due.append(handle)
        return handle

    call_soon_threadsafe = call_soon  # there is only one thread

    def call_later(
        self, delay: float, callback: Callable[[*Ts], object], *arguments: *Ts, context: Context | None = None
    ) -> Any:
        """Schedule the callback after a delay in virtual seconds."""
        return self.call_at(self._now + delay, callback, *arguments, context=context)

    def call_at(
        self, when: float, callback: Callable[[*Ts], object], *arguments: *Ts, context: Context | None = None
    ) -> Any:
        """Schedule the callback at a virtual time."""
        handle = _Handle(callback, arguments, context)
        heappush(self._timers, (when, next(self._numbers), handle))
        return handle

    def _run_once(self) -> None:
        due, timers = self._due, self._timers
        if not due:
            while timers and timers[0][2].callback is None:
                heappop(timers)
            if not timers:
                raise DeadlockError("no callback is ready and no timer is pending")
            self._now = max(self._now, timers[0][0])
        while timers and timers[0][0] <= self._now:
            due.append(heappop(timers)[2])
        for _ in range(len(due)):
            handle = due.popleft()
            if (callback := handle.callback) is not None:
                try:
                    handle.context.run(callback, *handle.arguments)
                except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - the run reports it
                    self.call_exception_handler({"message": f"Exception in callback {callback!r}", "exception": error})
