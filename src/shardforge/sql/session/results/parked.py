"""Defines the *parked* statement, which waits for one RPC and then continues from a callback.

A single-row read from a remote leader is an example. Waiting in a coroutine would more than double the cost of such a
statement. There are two ways to drive a parked statement:

- A client connection calls `begin(waiter)`. The response invokes `waiter`, which calls `resume`. No future is needed.
- All other callers use `await wait()`.

`wait` can also take over at any step of the first sequence, so errors, cancellation and session termination all have a
single code path.

Invariant: once a statement has begun, it must be completed by `resume` returning an outcome, or by `wait`. Before it
has begun, it may simply be dropped.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial

from shardforge.scheduler.slices import DeclinedError
from shardforge.scheduler.waiting import settle
from shardforge.scheduler.yielding import run_or_decline
from shardforge.sql.session.results.outcome import Outcome


class Parked(ABC):
    """A statement that is waiting for a call. `Session.try_run` returns it instead of an outcome."""

    def __init__(self) -> None:
        self.is_sent = False
        self._is_answered = False
        self._failure: Exception | None = None
        self._waiter: Callable[[], None] | None = None
        self._outcome: Outcome | None = None

    @property
    def waits(self) -> bool:
        """Always True. Distinguishes a parked statement from an `Outcome` in code that imports neither class."""
        return True

    def begin(self, waiter: Callable[[], None] | None) -> None:
        """Send the call. `waiter` is invoked when it completes, possibly immediately."""
        self.is_sent, self._waiter = True, waiter
        try:
            self.send()
        except Exception as error:
            if self._is_answered:
                raise
            self.wake(error)

    def resume(self) -> Outcome | None:
        """Continue after the call, under `run_or_decline`. If this returns None or raises, the caller must `wait`."""
        if self._failure is None:
            self._outcome = self.try_finish()
        return self._outcome

    async def wait(self) -> Outcome | None:
        """Return the outcome, or None if nothing was changed and the statement must take the general path."""
        self._waiter = None
        if not self.is_sent:
            self.begin(None)
        return await self.finish() if self._outcome is None else self._outcome

    # ---- for subclasses --------------------------------------------------------------------------

    @abstractmethod
    def send(self) -> None:
        """Send the call. The reply handler must end by calling `wake`."""

    @abstractmethod
    def give_up(self) -> None:
        """Called when the statement is cancelled before the reply arrives."""

    @abstractmethod
    def try_finish(self) -> Outcome | None:
        """Finish the statement if that needs no waiting. It may be called again unless it returns an outcome."""

    async def finish(self) -> Outcome | None:
        """Finish the statement, waiting if necessary. Returns the same as `wait`."""
        await self.answered()
        try:
            return run_or_decline(self.try_finish)
        except DeclinedError:
            return None

    def wake(self, failure: Exception | None = None) -> None:
        """Mark the call as complete. A `failure` makes the statement fail."""
        waiter, self._waiter = self._waiter, None
        self._is_answered, self._failure = True, failure
        if waiter is not None:
            waiter()

    def break_off(self, failure: Exception) -> None:
        """Fail the statement because its reply handler raised an internal error. See `replies.tell`."""
        if not self._is_answered:
            self.wake(failure)

    async def answered(self) -> None:
        """Wait for the call to complete, and raise its failure, if any."""
        if not self._is_answered:
            woken: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiter = partial(settle, woken, None)
            try:
                await woken
            except asyncio.CancelledError:
                if self._waiter is not None:
                    self.give_up()
                raise
        if self._failure is not None:
            raise self._failure
