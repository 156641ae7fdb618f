"""Delivers the outcome of a call to a callback.

Callbacks are used because a future would cost a coroutine and an extra iteration of the event loop.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from shardforge.errors import DatabaseError
from shardforge.scheduler.waiting import settle
from shardforge.shard.calls.messages import MovedError

type Reply[T] = Callable[[T | DatabaseError], None]
"""A callback that is invoked once with an answer or an error, possibly before the function that received it returns."""

log = logging.getLogger("shardforge.shard")


class Awaited:
    """The caller's handle to a call in flight."""

    def __init__(self) -> None:
        self._listener: Reply[Any] | None = None
        self._worker: asyncio.Task[Any] | None = None

    def give_up(self) -> None:
        """Abandon the call: drop the listener and cancel the task, if any. The call may still be executed."""
        self._listener = None
        if self._worker is not None:
            self._worker.cancel()


class Later[T](Awaited):
    """A lightweight future, which delivers its outcome to a single listener."""

    def __init__(self) -> None:
        super().__init__()
        self._outcome: T | DatabaseError | None = None

    def then(self, reply: Reply[T]) -> Awaited | None:
        """Set the listener. If the outcome is already known, invoke the listener immediately and return None."""
        if self._outcome is None:
            self._listener = reply
            return self
        reply(self._outcome)
        return None

    def settle(self, outcome: T | DatabaseError) -> None:
        """Set the outcome. Later calls are ignored."""
        if self._outcome is None:
            reply, self._listener, self._outcome = self._listener, None, outcome
            if reply is not None:
                tell(reply, outcome)

    def break_off(self, error: DatabaseError) -> None:
        """Fail with an error. `tell` calls this if one of this object's methods raises while used as a callback."""
        self.settle(error)

    def settle_by(self, task: asyncio.Task[T]) -> None:
        """Take the outcome from a task. The task's owner logs internal errors, and cancels it when the node stops."""
        self._worker = task
        task.add_done_callback(self._on_worker_done)

    def _on_worker_done(self, task: asyncio.Task[T]) -> None:
        error = MovedError() if task.cancelled() else task.exception()
        if error is None:
            self.settle(task.result())
        else:
            self.settle(error if isinstance(error, DatabaseError) else internal_error())

    async def wait(self) -> T:
        """Wait for the outcome, and return the answer or raise the error. Cancelling the waiter abandons the call."""
        outcome = self._outcome
        if outcome is None:
            waiter: asyncio.Future[T | DatabaseError] = asyncio.get_running_loop().create_future()
            self._listener = partial(settle, waiter)
            try:
                outcome = await waiter
            except BaseException:
                self.give_up()
                raise
        if isinstance(outcome, DatabaseError):
            raise outcome
        return outcome


def tell[T](reply: Reply[T], outcome: T | DatabaseError) -> None:
    """Invoke a reply callback, and log its exception instead of raising it.

    An exception must not propagate, because other callbacks of the same frame or log entry still have to run. If the
    failed callback is a method of an object with `break_off`, that method is called with an error, so that the object's
    own caller still gets a response.
    """
    try:
        reply(outcome)
    except Exception:
        log.exception("a reply callback failed with an internal error")
        break_off = getattr(getattr(reply, "__self__", None), "break_off", None)
        if break_off is not None and break_off != reply:
            tell(break_off, internal_error())


def internal_error() -> DatabaseError:
    """Return the error that is reported to a caller after an unexpected exception was logged."""
    return DatabaseError("a call to a shard failed: internal error; see error.log of its leader's node", "XX000")
