"""Measures the memory that statements take, and ends one with 53200 before its process passes the budget's limit.

Accounts count the rows of operators. Values grow in too many places for that: in aggregates, functions and variables.
But only one statement runs at a time, so what the process grows by during a statement's step is that statement's.

    result = await metered(statement)
    make_room(size)                        # before one call takes much memory

Invariant: a statement is refused only where it could be cancelled, and it cleans up as after a cancellation.
Only a server has a meter. The memory of any other process is not the node's alone, and no seed decides it.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable, Generator
from time import perf_counter
from typing import Any, Final

from shardforge import unpatched
from shardforge.errors import QueryError
from shardforge.scheduler.budget import LEAST_PART, STEP_BYTES, WAIT_SECONDS, Budget
from shardforge.scheduler.heap import trim
from shardforge.scheduler.yielding import may_wait, takes_long, wait_here

SAMPLE_SECONDS: Final = 0.001
"""While the process has less than half its limit, its memory is read only after a statement has run this long."""
SMALL_BYTES: Final = 4 << 20
"""A statement that has taken no more is never held up."""
MARGIN_PART: Final = 16
"""A sixteenth of the limit is left for small statements, and for the steps between two measurements."""
POLL_SECONDS: Final = 0.05
SETTLED_POLLS: Final = 4
"""Large work is freed little by little. After this number of polls without progress, no more is expected of that."""


class RefusedError(asyncio.CancelledError):
    """The cancellation of a statement for which there is no memory."""

    def __init__(self, budget: Budget, *, may_be_handled: bool) -> None:
        super().__init__()
        self.may_be_handled = may_be_handled
        """Whether the statement may go on in a handler. One that ignores refusals must not grow for ever."""
        self._budget = budget

    def handled(self) -> QueryError:
        """Return the error for a handler inside the statement. A later cancellation then has another cause."""
        if _meter is not None and _meter.running is not None:
            _meter.running.is_refused = False
        return self._budget.refusal()


class Meter:
    """The measured memory of one process, and the statements that have a part in it."""

    def __init__(self, budget: Budget, resident: Callable[[], int]) -> None:
        self.budget = budget
        self.resident = resident
        self.running: _Metered[Any] | None = None
        self.watched: set[_Metered[Any]] = set()
        """The statements whose every step is measured."""
        self.promised = 0
        """The bytes that threads are about to take for statements."""
        self._least = sys.maxsize
        """The least memory of the process since statements are watched."""
        self._settled = 0
        """The memory that the process kept when nothing was left to free, such as its catalog; 0 within the limit."""

    def room(self) -> int:
        """Measure the bytes that watched statements may still take, and report them to the budget."""
        limit, resident = self.budget.limit, self.resident()
        self._least = min(self._least, resident)
        self._settled = min(self._settled, resident) if resident > limit else 0
        ceiling = self._settled + limit // LEAST_PART if self._settled else limit - limit // MARGIN_PART
        self.budget.measured_room = ceiling - resident - self.promised - self.budget.arriving
        return self.budget.measured_room

    def settle(self) -> None:
        """No more memory comes back. A process that is beyond its limit still gives statements their least part."""
        self._settled = self._least if self._least > self.budget.limit else 0

    def forget(self, statement: _Metered[Any]) -> None:
        """A watched statement has ended."""
        self.watched.remove(statement)
        self.promised -= statement.promised
        if not self.watched:
            self._least = self.budget.measured_room = sys.maxsize


class _Metered[T]:
    """Steps a statement. Between two steps it may hold the statement up, or refuse it."""

    size = 0
    """The bytes by which its steps have grown the process since it is watched."""
    admitted = 0
    """Its size when its room was last checked."""
    wanted = 0
    """The room that its next step needs; 0 if it has not grown."""
    promised = 0
    is_refused = False
    is_spared = False

    def __init__(self, work: Awaitable[T], meter: Meter) -> None:
        self._work = work
        self._meter = meter

    def __await__(self) -> Generator[Any, None, T]:
        meter, steps, worked = self._meter, self._work.__await__(), 0.0
        failure: BaseException | None = None
        try:
            while True:
                before = meter.resident() if self in meter.watched else 0
                outer, meter.running, began = meter.running, self, perf_counter()
                try:
                    awaited = steps.send(None) if failure is None else steps.throw(failure)
                finally:
                    meter.running, failure = outer, None  # its traceback holds this frame
                if before:
                    self._count(meter.resident() - before)
                elif (worked := worked + perf_counter() - began) > SAMPLE_SECONDS:
                    worked = 0.0
                    self.watch_if_near(0)
                try:
                    yield awaited
                    if self.wanted and not (asyncio.isfuture(awaited) and awaited.cancelled()):
                        yield from self._admit().__await__()
                except BaseException as error:  # noqa: BLE001 - it is raised where the statement waits
                    failure = error
        except StopIteration as end:
            result: T = end.value
            return result
        except asyncio.CancelledError:
            if not self.is_refused:
                raise
        finally:
            if self in meter.watched:
                meter.forget(self)
        raise meter.budget.refusal()  # out here it has no context, whose frames would keep the values

    def watch_if_near(self, size: int) -> None:
        """Measure each step from now on, if the process has half its limit with `size` bytes more."""
        meter = self._meter
        if meter.resident() + meter.promised + size > meter.budget.limit // 2:
            meter.watched.add(self)

    def _count(self, growth: int) -> None:
        self.size = max(self.size + growth, 0)
        self.admitted = min(self.admitted, self.size)
        if self.size >= self.admitted + STEP_BYTES:
            self.wanted = max(self.wanted, growth)  # its next step may take as much again

    async def _admit(self) -> None:
        """Return when there is room for the next step. Raises: RefusedError."""
        meter = self._meter
        meter.promised -= self.promised
        self.size, self.promised = self.size + self.promised, 0
        try:
            if self.lacks(self.wanted) and not await self._gets_room():
                self.is_refused = True
                raise RefusedError(meter.budget, may_be_handled=meter.resident() <= meter.budget.limit)
        finally:
            self.admitted, self.wanted = self.size, 0

    def lacks(self, size: int) -> bool:
        """Whether it must not take `size` bytes now. It measures in any case, so that operators spill in time."""
        return self._meter.room() < size and self.size + size > SMALL_BYTES and not self.is_spared

    async def _gets_room(self) -> bool:
        """Wait while memory is being freed, or while a larger statement may still end or be refused."""
        meter, loop = self._meter, asyncio.get_running_loop()
        end, best, polls = loop.time() + WAIT_SECONDS, meter.room(), 0
        while polls < SETTLED_POLLS and loop.time() < end:
            await unpatched.sleep(POLL_SECONDS)
            waiting = [one for one in meter.watched if one.wanted]
            if self is max(waiting, key=_need):  # one trim serves all
                await asyncio.to_thread(trim)
            room = meter.room()
            if room >= self.wanted:
                return True
            polls = 0 if room > best + STEP_BYTES or self is not max(meter.watched, key=_need) else polls + 1
            best = max(best, room)
        meter.settle()
        return meter.room() >= self.wanted


def _need(statement: _Metered[Any]) -> int:
    return statement.size + statement.wanted


_meter: Meter | None = None


def use(meter: Meter | None) -> None:
    """Set the meter of this process."""
    global _meter  # functions of values have no context by which they could find it
    _meter = meter


def measured_room() -> int | None:
    """The bytes that the process can really take now; None without a meter."""
    meter = _meter
    if meter is None:
        return None
    budget = meter.budget
    return budget.limit - budget.limit // MARGIN_PART - meter.resident() - meter.promised


def metered[T](statement: Awaitable[T]) -> Awaitable[T]:
    """The statement, which raises QueryError 53200 if it outgrows the memory of the process."""
    return statement if _meter is None else _Metered(statement, _meter)


async def spared[T](cleanup: Awaitable[T]) -> T:
    """Await a part of the running statement that is never refused, because a handler would find it half done."""
    statement = None if _meter is None else _meter.running
    if statement is None or statement.is_spared:
        return await cleanup
    statement.is_spared = True
    try:
        return await cleanup
    finally:
        statement.is_spared = False


def make_room(size: int, *, for_thread: bool = False) -> None:
    """Return when the running statement may take `size` bytes at once. Raises: as `yield_point`.

    `for_thread`: they are taken during the statement's next wait, so the others must leave them free.
    """
    meter = _meter
    if meter is None:
        return
    takes_long()  # nothing measures a fast path
    if not may_wait():
        return
    if meter.running is None:
        wait_here(unpatched.sleep(0))  # a statement is metered from its first wait on
    if (statement := meter.running) is None:
        return
    if for_thread:
        meter.watched.add(statement)
    elif statement not in meter.watched:
        statement.watch_if_near(size)
    if statement in meter.watched and statement.lacks(size):
        statement.wanted = size
        wait_here(unpatched.sleep(0))
    if for_thread and statement in meter.watched:
        meter.promised += size
        statement.promised += size
        statement.wanted = size
