"""A statement that waits for one call. A coroutine that waited for it would more than double the statement's cost.

    begin(waiter) -> the answer comes -> waiter() -> resume()       a connection, without a future
    await wait()                                                    everybody else

`wait` also takes over at any step of the first way. So errors, cancels and the end of a session have one way only.
Invariant: a statement that has begun ends by an outcome of `resume`, or by `wait`. Before that it may be dropped.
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
    """What `Session.try_run` returns in place of an outcome."""

    def __init__(self) -> None:
        self.is_sent = False
        self._is_answered = False
        self._failure: Exception | None = None
        self._waiter: Callable[[], None] | None = None
        self._outcome: Outcome | None = None

    @property
    def waits(self) -> bool:
        """This tells it from an `Outcome`, where neither class is known."""
        return True

    def begin(self, waiter: Callable[[], None] | None) -> None:
        """Make the call. `waiter` runs when it has ended, which may be at once."""
        self.is_sent, self._waiter = True, waiter
        try:
            self.send()
        except Exception as error:
            if self._is_answered:
                raise
            self.wake(error)

    def resume(self) -> Outcome | None:
        """Go on after the call, under `run_or_decline`. None, or an exception: it takes `wait`."""
        if self._failure is None:
            self._outcome = self.try_finish()
        return self._outcome

    async def wait(self) -> Outcome | None:
        """The outcome. None: nothing was changed, and the statement has to run the ordinary way."""
        self._waiter = None
        if not self.is_sent:
            self.begin(None)
        return await self.finish() if self._outcome is None else self._outcome

    # ---- for the kinds of statements -------------------------------------------------------------

    @abstractmethod
    def send(self) -> None:
        """Make the call. Its reply ends with `wake`."""

    @abstractmethod
    def give_up(self) -> None:
        """The statement is cancelled before the reply."""

    @abstractmethod
    def try_finish(self) -> Outcome | None:
        """The rest of the statement, if that needs no waiting. Unless it returns an outcome, it may run again."""

    async def finish(self) -> Outcome | None:
        """The rest of the statement, where it may wait; as `wait`."""
        await self.answered()
        try:
            return run_or_decline(self.try_finish)
        except DeclinedError:
            return None

    def wake(self, failure: Exception | None = None) -> None:
        """The call has ended. With a `failure`, so does the statement."""
        waiter, self._waiter = self._waiter, None
        self._is_answered, self._failure = True, failure
        if waiter is not None:
            waiter()

    def break_off(self, failure: Exception) -> None:
        """Its reply has ended on an internal error; see `replies.tell`."""
        if not self._is_answered:
            self.wake(failure)

    async def answered(self) -> None:
        """Return when the call has ended, or raise its failure."""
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
