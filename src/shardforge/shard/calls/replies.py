"""Delivers the outcome of a call to a callback. A future would cost a coroutine, and an iteration of the event loop."""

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
"""A callback that gets an answer or an error once, perhaps before the function that took it has returned."""

log = logging.getLogger("shardforge.shard")


class Awaited:
    """A call under way, as its caller sees it."""

    def __init__(self) -> None:
        self._listener: Reply[Any] | None = None
        self._worker: asyncio.Task[Any] | None = None

    def give_up(self) -> None:
        """Drop the listener, and cancel the call's task if it has one. The call may still be carried out."""
        self._listener = None
        if self._worker is not None:
            self._worker.cancel()


class Later[T](Awaited):
    """An outcome that will be known later, and is delivered to one listener."""

    def __init__(self) -> None:
        super().__init__()
        self._outcome: T | DatabaseError | None = None

    def then(self, reply: Reply[T]) -> Awaited | None:
        """Set the listener. Return None if the outcome was known already, so that the listener has got it."""
        if self._outcome is None:
            self._listener = reply
            return self
        reply(self._outcome)
        return None

    def settle(self, outcome: T | DatabaseError) -> None:
        """Give the outcome. Only the first one counts."""
        if self._outcome is None:
            reply, self._listener, self._outcome = self._listener, None, outcome
            if reply is not None:
                tell(reply, outcome)

    def break_off(self, error: DatabaseError) -> None:
        """End with an error. `tell` calls this when a callback of this object has raised an exception."""
        self.settle(error)

    def settle_by(self, task: asyncio.Task[T]) -> None:
        """Take the outcome of a task. The task's owner logs internal errors, and cancels it when the node stops."""
        self._worker = task
        task.add_done_callback(self._worker_ended)

    def _worker_ended(self, task: asyncio.Task[T]) -> None:
        error = MovedError() if task.cancelled() else task.exception()
        if error is None:
            self.settle(task.result())
        else:
            self.settle(error if isinstance(error, DatabaseError) else internal_error())

    async def wait(self) -> T:
        """Wait for the outcome, and return the answer or raise the error. If the waiter is cancelled, it gives up."""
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
    """Call a reply, and log its exception instead of raising it. Others of the same frame or entry wait behind it.

    If the failed reply is a method of an object with `break_off`, that method gets an error, so that the object's own
    caller is still answered.
    """
    try:
        reply(outcome)
    except Exception:
        log.exception("a reply has ended on an internal error")
        break_off = getattr(getattr(reply, "__self__", None), "break_off", None)
        if break_off is not None and break_off != reply:
            tell(break_off, internal_error())


def internal_error() -> DatabaseError:
    """Return the error that a caller gets in place of an exception that was logged."""
    return DatabaseError("a call to a shard failed: internal error; see error.log of its leader's node", "XX000")
