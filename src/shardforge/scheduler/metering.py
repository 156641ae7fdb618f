"""Measures the memory that statements use, and aborts one with 53200 before the process exceeds its limit.

Operators report the memory of their rows to the budget (`budget`). Large values cannot be tracked that way, because too
much different code creates them: aggregates, functions and variables. However, only one statement runs at a time, so
any growth of the process during a statement's *step* (from one wait or yield to the next) can be attributed to that
statement.

Once the process is above half its limit, the meter *watches* a statement: it reads the resident size before and after
every step. If a statement has grown and there is no room for it to grow as much again, it waits for memory to be freed.
It is aborted if that does not help.

    result = await metered(statement)
    make_room(size)                        # before a single large allocation

Invariant: a statement is aborted only at points where it could be cancelled, and it cleans up as it would after a
cancellation.

Only a server has a meter. In any other process the memory does not belong to the node alone, and its size is not
deterministic.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable, Generator
from time import perf_counter
from typing import Any, Final

from shardforge import unpatched
from shardforge.errors import QueryError
from shardforge.scheduler.budget import STATEMENT_SHARE_DIVISOR, STEP_BYTES, WAIT_SECONDS, Budget
from shardforge.scheduler.heap import trim
from shardforge.scheduler.yielding import may_wait, takes_long, wait_here

SAMPLE_SECONDS: Final = 0.001
"""While the process is below half its limit, its memory is sampled only after a statement has run this long."""
SMALL_BYTES: Final = 4 << 20
"""A statement that has allocated no more than this is never delayed."""
MARGIN_PART: Final = 16
"""A sixteenth of the limit is reserved for small statements, and for growth between two measurements."""
POLL_SECONDS: Final = 0.05
SETTLED_POLLS: Final = 4
"""Memory is freed incrementally. After this many polls without progress, freeing is assumed to have finished."""


class RefusedError(asyncio.CancelledError):
    """Cancels a statement for which there is not enough memory."""

    def __init__(self, budget: Budget, *, may_be_handled: bool) -> None:
        super().__init__()
        self.may_be_handled = may_be_handled
        """Whether an exception handler in the statement may catch the error.

        False once the process is above its limit, so that a handler that ignores the error cannot make it grow forever.
        """
        self._budget = budget

    def handled(self) -> QueryError:
        """Return the out-of-memory error for an exception handler inside the statement.

        This also clears the statement's refused flag, so that a later cancellation is not reported as out-of-memory.
        """
        if _meter is not None and _meter.running is not None:
            _meter.running.is_refused = False
        return self._budget.refusal()


class Meter:
    """Tracks the measured memory of one process, and the statements that contribute to it."""

    def __init__(self, budget: Budget, resident: Callable[[], int]) -> None:
        self.budget = budget
        self.resident = resident
        self.running: _Metered[Any] | None = None
        self.watched: set[_Metered[Any]] = set()
        """The statements whose every step is measured."""
        self.promised = 0
        """The bytes that threads are about to allocate for statements."""
        self._min_resident = sys.maxsize
        """The lowest resident size since the meter began to watch statements."""
        self._baseline = 0
        """The resident size that remained after waiting, if that is still above the limit, and otherwise 0.

        A very large catalog can cause this, for example.
        """

    def room(self) -> int:
        """Measure the bytes that watched statements can still allocate, and report them to the budget."""
        limit, resident = self.budget.limit, self.resident()
        self._min_resident = min(self._min_resident, resident)
        self._baseline = min(self._baseline, resident) if resident > limit else 0
        ceiling = self._baseline + limit // STATEMENT_SHARE_DIVISOR if self._baseline else limit - limit // MARGIN_PART
        self.budget.measured_room = ceiling - resident - self.promised - self.budget.arriving
        return self.budget.measured_room

    def settle(self) -> None:
        """Record that waiting will free no more memory.

        If the process is still above its limit, its size becomes the baseline. Statements may then allocate their
        guaranteed eighth of the limit on top of that baseline.
        """
        self._baseline = self._min_resident if self._min_resident > self.budget.limit else 0

    def forget(self, statement: _Metered[Any]) -> None:
        """Stop watching a statement that has ended."""
        self.watched.remove(statement)
        self.promised -= statement.promised
        if not self.watched:
            self._min_resident = self.budget.measured_room = sys.maxsize


class _Metered[T]:
    """Drives a statement's coroutine, and can delay or abort it between two steps."""

    size = 0
    """The bytes by which its steps have grown the process since the meter began to watch it."""
    admitted = 0
    """Its size at the last admission check."""
    wanted = 0
    """The bytes that its next step needs, or 0 if it has not grown."""
    promised = 0
    is_refused = False
    is_spared = False

    def __init__(self, work: Awaitable[T], meter: Meter) -> None:
        self._work = work
        self._meter = meter

    def __await__(self) -> Generator[Any, None, T]:
        meter, steps, run_seconds = self._meter, self._work.__await__(), 0.0
        failure: BaseException | None = None
        try:
            while True:
                before = meter.resident() if self in meter.watched else 0
                outer, meter.running, began = meter.running, self, perf_counter()
                try:
                    awaited = steps.send(None) if failure is None else steps.throw(failure)
                finally:
                    meter.running, failure = outer, None  # its traceback references this frame
                if before:
                    self._count(meter.resident() - before)
                elif (run_seconds := run_seconds + perf_counter() - began) > SAMPLE_SECONDS:
                    run_seconds = 0.0
                    self.watch_if_near(0)
                try:
                    yield awaited
                    if self.wanted and not (asyncio.isfuture(awaited) and awaited.cancelled()):
                        yield from self._admit().__await__()
                except BaseException as error:  # noqa: BLE001 - rethrown into the statement at its await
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
        raise meter.budget.refusal()  # outside `except`, so that no chained traceback keeps the values alive

    def watch_if_near(self, size: int) -> None:
        """Start measuring every step if `size` more bytes would take the process above half its limit."""
        meter = self._meter
        if meter.resident() + meter.promised + size > meter.budget.limit // 2:
            meter.watched.add(self)

    def _count(self, growth: int) -> None:
        self.size = max(self.size + growth, 0)
        self.admitted = min(self.admitted, self.size)
        if self.size >= self.admitted + STEP_BYTES:
            self.wanted = max(self.wanted, growth)  # its next step may allocate as much again

    async def _admit(self) -> None:
        """Wait until there is room for the next step. Raises: RefusedError."""
        meter = self._meter
        meter.promised -= self.promised
        self.size, self.promised = self.size + self.promised, 0
        try:
            if self.lacks(self.wanted) and not await self._wait_for_room():
                self.is_refused = True
                raise RefusedError(meter.budget, may_be_handled=meter.resident() <= meter.budget.limit)
        finally:
            self.admitted, self.wanted = self.size, 0

    def lacks(self, size: int) -> bool:
        """Whether allocating `size` bytes must wait.

        This also refreshes the measured room, so operators spill in time.
        """
        return self._meter.room() < size and self.size + size > SMALL_BYTES and not self.is_spared

    async def _wait_for_room(self) -> bool:
        """Wait for room while memory is being freed, or while a larger statement may still finish or be aborted."""
        meter, loop = self._meter, asyncio.get_running_loop()
        deadline, best, polls = loop.time() + WAIT_SECONDS, meter.room(), 0
        while polls < SETTLED_POLLS and loop.time() < deadline:
            await unpatched.sleep(POLL_SECONDS)
            waiting = [one for one in meter.watched if one.wanted]
            if self is max(waiting, key=_projected_size):  # only the largest waiter trims the heap, on behalf of all
                await asyncio.to_thread(trim)
            room = meter.room()
            if room >= self.wanted:
                return True
            polls = 0 if room > best + STEP_BYTES or self is not max(meter.watched, key=_projected_size) else polls + 1
            best = max(best, room)
        meter.settle()
        return meter.room() >= self.wanted


def _projected_size(statement: _Metered[Any]) -> int:
    return statement.size + statement.wanted


_meter: Meter | None = None


def use(meter: Meter | None) -> None:
    """Set the meter of this process."""
    global _meter  # scalar functions have no context through which to reach it
    _meter = meter


def measured_room() -> int | None:
    """The bytes that the process can actually allocate now, or None if there is no meter."""
    meter = _meter
    if meter is None:
        return None
    budget = meter.budget
    return budget.limit - budget.limit // MARGIN_PART - meter.resident() - meter.promised


def metered[T](statement: Awaitable[T]) -> Awaitable[T]:
    """Wrap a statement so that it raises QueryError 53200 if it outgrows the process's memory."""
    return statement if _meter is None else _Metered(statement, _meter)


async def spared[T](cleanup: Awaitable[T]) -> T:
    """Await a part of the running statement that must not be aborted, because a handler would find it half done."""
    statement = None if _meter is None else _meter.running
    if statement is None or statement.is_spared:
        return await cleanup
    statement.is_spared = True
    try:
        return await cleanup
    finally:
        statement.is_spared = False


def make_room(size: int, *, for_thread: bool = False) -> None:
    """Wait until the running statement can allocate `size` bytes at once. Raises: as `yield_point`.

    With `for_thread`, a thread allocates the bytes during the statement's next wait, so they are reserved against other
    statements.
    """
    meter = _meter
    if meter is None:
        return
    takes_long()  # fast paths are not metered
    if not may_wait():
        return
    if meter.running is None:
        wait_here(unpatched.sleep(0))  # metering starts at a statement's first wait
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
