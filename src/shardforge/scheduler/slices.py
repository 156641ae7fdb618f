"""Implements the scheduler, which runs long work in time slices and lets other tasks run between them.

A preemptible coroutine runs on its own stack (a greenlet), so it can be suspended in the middle of synchronous code.
When it reaches a yield point after its slice has ended, it switches back to the event loop and joins a queue of long
work. It is resumed after other tasks have run. It is never suspended anywhere else, unless the server's preemption
timer (the "alarm", `adapters/alarm.py`) injects a yield point.

Fast paths, the optimized code for short statements, use `run_or_decline` instead. They never yield. If they would have
to, they are *declined* (aborted with `DeclinedError`), and the caller falls back to the general path.

A server measures slices by the real clock. Other programs and the simulator count clock reads instead
(`counted_clock`), so that the same work always switches at the same points.
"""

from __future__ import annotations

import asyncio
import gc
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from itertools import accumulate, cycle
from math import inf
from random import Random
from threading import get_ident
from typing import Any, Final

from greenlet import getcurrent

from shardforge.scheduler.freeing import FREE_BATCH_ROWS, freed_rows, freed_trees, untrack
from shardforge.scheduler.stacks import Stack

SLICE_SECONDS: Final = 0.002
"""The length of a time slice. After each slice, other tasks get up to the same amount of time."""
LOOP_TURNS: Final = 12
"""The maximum number of event loop iterations that other tasks get after a slice.

One would not be enough, because a single commit takes a chain of several short iterations.
"""
YOUNG_SLICES: Final = 8
"""The number of slices between a server's explicit collections of the young generations.

The garbage collector is triggered by the number of objects, not by their size. A list that long work fills with a
million existing rows would therefore still be young when it is full, and scanning it takes 30 ms.
"""
IDLE_MAX: Final = 64
"""The maximum number of idle stacks that are pooled for reuse."""
SPARE_STACKS: Final = 2
"""The number of stacks preallocated for nested work, because a stack created on another stack is not pooled."""
_SUSPENDED: Final = object()


class DeclinedError(Exception):
    """Aborts work under `run_or_decline` that takes too long or must wait.

    This is safe because such work has no side effects until it ends.
    """


def counted_clock(seed: int, looks: int) -> Callable[[], float]:
    """Return a deterministic clock that advances only when it is read. A slice lasts `looks` reads on average."""
    rng = Random(seed)
    return accumulate(cycle([rng.expovariate(looks / SLICE_SECONDS) for _ in range(1021)])).__next__


class _Preemptible(Coroutine[Any, Any, Any]):
    """A coroutine that can be suspended in the middle of synchronous code."""

    __slots__ = ("_coroutine", "_next_slice", "_scheduler", "_stopped", "_used")

    def __init__(self, coroutine: Coroutine[Any, Any, Any], scheduler: Scheduler) -> None:
        self._coroutine = coroutine
        self._scheduler = scheduler
        self._stopped: Stack | None = None
        """The stack of a step that was suspended midway."""
        self._next_slice: asyncio.Future[None] | None = None
        """Set while it waits in the queue of long work."""
        self._used = 0.0
        """The seconds of its slice that it has used in consecutive steps without waiting for anything."""

    def __await__(self) -> _Preemptible:  # type: ignore[override]  # the same protocol without a generator's frame
        return self

    def __next__(self) -> Any:
        return self.send(None)

    def send(self, value: Any) -> Any:
        """Resume the coroutine."""
        # An asyncio task would throw the cancellation in by itself, but `server/pgwire/flow.py` does not use a task.
        if self._next_slice is not None and self._next_slice.cancelled():
            return self.throw(asyncio.CancelledError())
        stack, self._stopped = self._stopped, None
        if stack is None:
            return self._go_on(self._scheduler.stack(), self._coroutine.send, (value,))
        return self._go_on(stack)

    def throw(self, *error: Any) -> Any:
        """Raise an error at the point where the coroutine is suspended."""
        stack, self._stopped = self._stopped, None
        try:
            if stack is None:
                return self._go_on(self._scheduler.stack(), self._coroutine.throw, error)
            return self._go_on(stack, error=error[0])
        finally:
            error = ()  # its traceback references this frame

    def close(self) -> None:
        """Close the coroutine at the point where it is suspended."""
        if self._stopped is None:
            self._coroutine.close()
        else:
            Coroutine.close(self)

    def _go_on(self, stack: Stack, *work: Any, error: BaseException | None = None) -> Any:
        scheduler = self._scheduler
        outer, self._next_slice = scheduler.running, None
        stack.caller = getcurrent()
        scheduler.running = stack
        began = scheduler.now() - self._used
        if outer is None:  # nested work shares the outer slice, or a loop over short pieces would never yield
            scheduler.ends = began + SLICE_SECONDS
            if scheduler.watch is not None:
                scheduler.watch()
        try:
            outcome = stack.switch(*work) if error is None else stack.throw(error)
        finally:
            scheduler.running = outer
            work, error = (), None  # an error's traceback references this frame
        result, raised = outcome
        outcome.clear()
        self._used = 0.0
        if result is None and (raised is None or raised is _SUSPENDED):
            now = scheduler.now()
            if now > scheduler.ends:
                result = self._next_slice = scheduler.next_slice()
                result._asyncio_future_blocking = True  # as if it were awaited
            else:
                self._used = now - began
        if raised is _SUSPENDED:
            self._stopped = stack
            return result
        scheduler.keep(stack)
        if raised is not None:
            try:
                raise raised
            finally:
                del raised  # the error's traceback references this frame
        return result


class Scheduler:
    """The scheduler of one thread's event loop. Code uses it through the functions of `yielding`."""

    def __init__(
        self, now: Callable[[], float], *, collects: bool = False, pause: Callable[[], float] | None = None
    ) -> None:
        """With `collects`, the scheduler may run the process's garbage collector.

        `pause` is for the simulator, where computation takes no time. It returns the virtual seconds between two
        slices, during which disks and messages make progress. Threads and deferred freeing are then disabled, because
        their timing is not deterministic.
        """
        self.now = now
        self.running: Stack | None = None
        self.ends = 0.0
        """When the current slice ends."""
        self.watch: Callable[[], None] | None = None
        """A callback that the alarm sets, to be notified when preemptible work runs next."""
        self._collects = collects
        self._pause = pause
        self._declines = False
        self._loop_thread = get_ident()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._idle: list[Stack] = []
        self._to_free: list[Iterator[None]] = []
        """Containers that are being freed."""
        self._trees: list[Any] = []
        """The remaining objects of all trees that are being freed. They share one entry in `_to_free`."""
        self._queue: deque[asyncio.Future[None]] = deque()
        """Long work that waits for its next slice.

        However long the queue is, other tasks run between any two slices.
        """
        self._rests = 0
        """The event loop iterations left for other tasks before the next slice, unless `_rests_until` comes first."""
        self._rests_until = 0.0
        self._slices = 0

    def preemptible[T](self, coroutine: Coroutine[Any, Any, T]) -> _Preemptible:
        """Wrap a coroutine so that its synchronous code runs on its own stack and can be suspended."""
        return _Preemptible(coroutine, self)

    def stack(self) -> Stack:
        """Take a stack from the pool, or create one."""
        if len(self._idle) <= SPARE_STACKS and not isinstance(getcurrent(), Stack):
            self._idle.append(Stack.started())
        return self._idle.pop() if self._idle else Stack.started()

    def keep(self, stack: Stack) -> None:
        """Return a stack to the pool after its step has finished."""
        if len(self._idle) < IDLE_MAX and not stack.nested:
            self._idle.append(stack)

    def _running_loop(self) -> asyncio.AbstractEventLoop:
        loop = asyncio.get_running_loop()
        if loop is not self._loop:  # a thread may run several loops in turn, and a finished loop drains no queue
            # Compiled code frees an attribute's old value before storing the new one, and finalizers reenter here.
            old_state = [self._loop, self._queue, self._to_free, self._trees]
            self._loop, self._queue, self._to_free, self._trees = loop, deque(), [], []
            old_state.clear()
        return loop

    def next_slice(self) -> asyncio.Future[None]:
        """Join the queue of long work. The returned future completes when the next slice begins."""
        loop = self._running_loop()
        slice_start: asyncio.Future[None] = loop.create_future()
        if self._pause is not None:
            loop.call_later(self._pause(), _begin, slice_start)
            return slice_start
        self._slices += 1
        if self._collects and self._slices % YOUNG_SLICES == 0:
            gc.collect(1)
        self._rests, self._rests_until = LOOP_TURNS - 2, self.now() + SLICE_SECONDS  # waking the work takes two turns
        if not self._queue:
            loop.call_soon(self._grant_slice)
        self._queue.append(slice_start)
        return slice_start

    def _grant_slice(self) -> None:
        if self._rests > 0 and self.now() < self._rests_until:
            self._rests -= 1
        elif self._queue:
            _begin(self._queue.popleft())
        if self._queue:
            asyncio.get_running_loop().call_soon(self._grant_slice)

    def run_or_decline[T](self, function: Callable[..., T], args: tuple[Any, ...]) -> T:
        """Call a function that must not stop. Where it would yield or wait, DeclinedError is raised instead."""
        before, running, ends = self._declines, self.running, self.ends
        self._declines, self.running = True, None
        self.ends = self.now() + SLICE_SECONDS
        try:
            return function(*args)
        finally:
            self._declines = before
            if running is not None:
                self._restore_slice(running, ends)

    def _restore_slice(self, stack: Stack | None, ends: float) -> None:
        """Resume a slice after a section in which yielding was disabled."""
        self.running, self.ends = stack, ends
        if stack is not None and self.watch is not None:
            self.watch()

    def run_to_end[T](self, function: Callable[..., T], args: tuple[Any, ...]) -> T:
        """Call a function with declining disabled.

        Work under `run_or_decline` uses this once it starts to have effects.
        """
        before, self._declines = self._declines, False
        try:
            return function(*args)
        finally:
            self._declines = before

    def due(self) -> bool:
        """Whether the running slice is over."""
        return self.now() > self.ends

    def yield_point(self) -> None:
        """Yield if the slice is over.

        If the running work cannot be suspended, it is aborted when it runs under `run_or_decline`, and otherwise
        continues.
        """
        if self.now() > self.ends:
            if self.is_on_stack():
                self._suspend(None)
            else:
                self.takes_long()

    def on_thread[T](self, function: Callable[..., T], *args: Any) -> T:
        """Call a function on a thread while other tasks run. It runs inline in non-preemptible or simulated work."""
        if self._pause is not None or not self.is_on_stack():
            self.takes_long()
            return function(*args)
        future: asyncio.Future[T] = asyncio.get_running_loop().run_in_executor(None, function, *args)
        future._asyncio_future_blocking = True  # as if it were awaited
        self._suspend(future)
        return future.result()

    def takes_long(self) -> None:
        """Raise DeclinedError if the work runs under `run_or_decline`."""
        if self._declines and self.running is None and get_ident() == self._loop_thread:
            raise DeclinedError

    def unbroken[T](self, function: Callable[..., T], args: tuple[Any, ...]) -> T:
        """Call a function with yield points disabled."""
        if get_ident() != self._loop_thread:
            return function(*args)
        running, ends = self.running, self.ends
        self.running, self.ends = None, inf
        try:
            return function(*args)
        finally:
            self._restore_slice(running, ends)

    def wait_here[T](self, work: Awaitable[T]) -> T:
        """Run an awaitable to completion from synchronous code, suspending the stack whenever it waits."""
        steps: Any = work.__await__()
        failure: BaseException | None = None
        while True:
            try:
                awaited = steps.send(None) if failure is None else steps.throw(failure)
            except StopIteration as end:
                result: T = end.value
                return result
            finally:
                failure = None  # its traceback references this frame
            try:
                self._wait(awaited)
            except BaseException as error:  # noqa: BLE001 - a cancellation is rethrown into the work at its await
                failure = error

    def _wait(self, awaited: Any) -> None:
        if self.is_on_stack():
            self._suspend(awaited)
        elif awaited is not None:  # None is only a voluntary yield
            self.takes_long()
            raise RuntimeError("an expression has to wait in work that is not preemptible")

    def is_on_stack(self) -> bool:
        """Whether the running code is on the stack of preemptible work, and so can be suspended."""
        return self.running is not None and getcurrent() is self.running

    def _suspend(self, awaited: Any) -> None:
        """Suspend the current stack until `awaited` completes. Requires: `is_on_stack`."""
        assert self.running is not None, "only preemptible work stops"
        self.running.caller.switch([awaited, _SUSPENDED])

    def free_later(self, rows: list[Any], weight: int) -> None:
        """Empty a long list incrementally, between other work. A short list is left unchanged."""
        if len(rows) * weight > FREE_BATCH_ROWS and self._can_defer_free():
            untrack(rows)
            self._free_later(freed_rows(rows, FREE_BATCH_ROWS // weight or 1))

    def free_tree_later(self, tree: Any) -> None:
        """Free nested objects incrementally, between other work."""
        if self._can_defer_free():
            if not self._trees:
                self._free_later(freed_trees(self._trees))
            self._trees.append(tree)

    def _can_defer_free(self) -> bool:
        if self._pause is not None or get_ident() != self._loop_thread:
            return False
        try:
            self._running_loop()
        except RuntimeError:  # the program is exiting
            return False
        return True

    def _free_later(self, freed: Iterator[None]) -> None:
        self._to_free.append(freed)
        if len(self._to_free) == 1:  # deferred: the garbage collector may call this while the queue is being modified
            asyncio.get_running_loop().call_soon(self._queue_to_free)

    def _queue_to_free(self) -> None:
        """Queue freeing as long work. It gets every other slice, so it keeps up with all other work combined."""
        self.next_slice().add_done_callback(self._free_some)
        self._queue.insert(1, self._queue.pop())

    def _free_some(self, _slice: object) -> None:
        for _ in self._to_free[0]:
            break
        else:
            del self._to_free[0]
        if self._to_free:
            self._queue_to_free()


def _begin(slice_start: asyncio.Future[None]) -> None:
    if not slice_start.done():
        slice_start.set_result(None)
