"""The scheduler: it gives long work time slices, and lets the others run between them.

A preemptible coroutine is stepped on a stack of its own (a greenlet). At a yield point it switches back to the event
loop from where it is, and it is switched to again when the others have run. It stops nowhere else, unless the server's
alarm (`adapters/alarm.py`) makes a yield point for it.

A server measures slices by the real clock. Other programs and the simulator count looks at the clock (`counted_clock`),
so that the same work switches at the same places every time.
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

from shardforge.scheduler.freeing import FREED_AT_ONCE, freed_rows, freed_trees, untrack
from shardforge.scheduler.stacks import Stack

SLICE_SECONDS: Final = 0.002
"""Long work runs so long at once. The others have as long after it, if they need that."""
LOOP_TURNS: Final = 12
"""The others get at most this many iterations of the event loop after a slice. A commit is a chain of short ones."""
YOUNG_SLICES: Final = 8
"""After this many slices a server's garbage collector looks at the young objects.

By itself it counts objects, not their sizes. So a list that long work fills with a million old rows would still be
young when it is full, and a look through it takes 30 ms.
"""
IDLE_MAX: Final = 64
"""Stacks that are kept for the next step."""
SPARE_STACKS: Final = 2
"""Stacks that are made ahead for work inside other work, because one that is made there is not kept."""
_STOPPED: Final = object()


class DeclinedError(Exception):
    """Work under `run_or_decline` takes long, or has to wait. Such work changes nothing before its end."""


def counted_clock(seed: int, looks: int) -> Callable[[], float]:
    """A clock that moves only when it is looked at. A slice lasts `looks` looks on average."""
    chance = Random(seed)
    return accumulate(cycle([chance.expovariate(looks / SLICE_SECONDS) for _ in range(1021)])).__next__


class _Preemptible(Coroutine[Any, Any, Any]):
    """A coroutine whose steps may stop amid synchronous work."""

    __slots__ = ("_coroutine", "_next_slice", "_scheduler", "_stopped", "_used")

    def __init__(self, coroutine: Coroutine[Any, Any, Any], scheduler: Scheduler) -> None:
        self._coroutine = coroutine
        self._scheduler = scheduler
        self._stopped: Stack | None = None
        """The stack of a step that has stopped midway."""
        self._next_slice: asyncio.Future[None] | None = None
        """Set while it waits in the queue of long work."""
        self._used = 0.0
        """Seconds of its slice that it has used in steps between which it waited for nothing."""

    def __await__(self) -> _Preemptible:  # type: ignore[override]  # the same protocol without a generator's frame
        return self

    def __next__(self) -> Any:
        return self.send(None)

    def send(self, value: Any) -> Any:
        """Go on where it is."""
        if self._next_slice is not None and self._next_slice.cancelled():  # a task throws that in, a flow does not
            return self.throw(asyncio.CancelledError())
        stack, self._stopped = self._stopped, None
        if stack is None:
            return self._go_on(self._scheduler.stack(), self._coroutine.send, (value,))
        return self._go_on(stack)

    def throw(self, *error: Any) -> Any:
        """Raise an error where it is."""
        stack, self._stopped = self._stopped, None
        try:
            if stack is None:
                return self._go_on(self._scheduler.stack(), self._coroutine.throw, error)
            return self._go_on(stack, error=error[0])
        finally:
            error = ()  # its traceback holds this frame

    def close(self) -> None:
        """End it where it is."""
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
        if outer is None:  # else it shares the slice, or a loop over short preemptible pieces would never end one
            scheduler.ends = began + SLICE_SECONDS
            if scheduler.watch is not None:
                scheduler.watch()
        try:
            outcome = stack.switch(*work) if error is None else stack.throw(error)
        finally:
            scheduler.running = outer
            work, error = (), None  # an error's traceback holds this frame
        result, raised = outcome
        outcome.clear()
        self._used = 0.0
        if result is None and (raised is None or raised is _STOPPED):
            now = scheduler.now()
            if now > scheduler.ends:
                result = self._next_slice = scheduler.next_slice()
                result._asyncio_future_blocking = True  # as when it is awaited
            else:
                self._used = now - began
        if raised is _STOPPED:
            self._stopped = stack
            return result
        scheduler.keep(stack)
        if raised is not None:
            try:
                raise raised
            finally:
                del raised  # the error's traceback holds this frame
        return result


class Scheduler:
    """The scheduler of one thread's event loop. The functions of `yielding` say what its methods do."""

    def __init__(
        self, now: Callable[[], float], *, collects: bool = False, pause: Callable[[], float] | None = None
    ) -> None:
        """`collects`: it may run the process's garbage collector.

        `pause` is for the simulator, where running takes no time. It gives the virtual seconds between two slices, in
        which disks and messages go on. No thread is used then, and nothing is freed later, as no seed knows when.
        """
        self.now = now
        self.running: Stack | None = None
        self.ends = 0.0
        """When the slice of the running work is over."""
        self.watch: Callable[[], None] | None = None
        """The alarm wants this called when preemptible work runs next."""
        self._collects = collects
        self._pause = pause
        self._declines = False
        self._loop_thread = get_ident()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._idle: list[Stack] = []
        self._to_free: list[Iterator[None]] = []
        """Containers that are being freed."""
        self._trees: list[Any] = []
        """The rest of all trees that are being freed. They share one place in `_to_free`."""
        self._queue: deque[asyncio.Future[None]] = deque()
        """Long work that waits for its next slice. However much there is, the others run between any two slices."""
        self._rests = 0
        """Iterations of the loop that are still left to the others, unless `_rests_until` comes first."""
        self._rests_until = 0.0
        self._slices = 0

    def preemptible[T](self, coroutine: Coroutine[Any, Any, T]) -> _Preemptible:
        """Wrap a coroutine, so that its synchronous work runs on a stack of its own and may stop there."""
        return _Preemptible(coroutine, self)

    def stack(self) -> Stack:
        """A free stack."""
        if len(self._idle) <= SPARE_STACKS and not isinstance(getcurrent(), Stack):
            self._idle.append(Stack.started())
        return self._idle.pop() if self._idle else Stack.started()

    def keep(self, stack: Stack) -> None:
        """Keep a stack whose step is over."""
        if len(self._idle) < IDLE_MAX and not stack.nested:
            self._idle.append(stack)

    def _running_loop(self) -> asyncio.AbstractEventLoop:
        loop = asyncio.get_running_loop()
        if loop is not self._loop:  # a thread may run one loop after another, and the earlier one serves no queue
            # Compiled code frees an attribute's value before it stores the next, and finalizers come back here.
            earlier = [self._loop, self._queue, self._to_free, self._trees]
            self._loop, self._queue, self._to_free, self._trees = loop, deque(), [], []
            earlier.clear()
        return loop

    def next_slice(self) -> asyncio.Future[None]:
        """A place in the queue of long work."""
        loop = self._running_loop()
        begins: asyncio.Future[None] = loop.create_future()
        if self._pause is not None:
            loop.call_later(self._pause(), _begin, begins)
            return begins
        self._slices += 1
        if self._collects and self._slices % YOUNG_SLICES == 0:
            gc.collect(1)
        self._rests, self._rests_until = LOOP_TURNS - 2, self.now() + SLICE_SECONDS  # it takes two to wake work
        if not self._queue:
            loop.call_soon(self._give_slice)
        self._queue.append(begins)
        return begins

    def _give_slice(self) -> None:
        if self._rests > 0 and self.now() < self._rests_until:
            self._rests -= 1
        elif self._queue:
            _begin(self._queue.popleft())
        if self._queue:
            asyncio.get_running_loop().call_soon(self._give_slice)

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
                self._back_on(running, ends)

    def _back_on(self, stack: Stack | None, ends: float) -> None:
        """Go on with a slice, in a part of which nothing was to yield."""
        self.running, self.ends = stack, ends
        if stack is not None and self.watch is not None:
            self.watch()

    def run_to_end[T](self, function: Callable[..., T], args: tuple[Any, ...]) -> T:
        """Call a function inside `run_or_decline` that has effects, and so must not be declined any more."""
        before, self._declines = self._declines, False
        try:
            return function(*args)
        finally:
            self._declines = before

    def due(self) -> bool:
        """Whether the running slice is over."""
        return self.now() > self.ends

    def yield_point(self) -> None:
        """If the slice is over, let the others run. Work that cannot stop is declined if it may be, or else goes on."""
        if self.now() > self.ends:
            if self.is_on_stack():
                self._stop(None)
            else:
                self.takes_long()

    def on_thread[T](self, function: Callable[..., T], *args: Any) -> T:
        """Call a function on a thread while the others run. It runs here if the work cannot stop, or is simulated."""
        if self._pause is not None or not self.is_on_stack():
            self.takes_long()
            return function(*args)
        made: asyncio.Future[T] = asyncio.get_running_loop().run_in_executor(None, function, *args)
        made._asyncio_future_blocking = True  # as when it is awaited
        self._stop(made)
        return made.result()

    def takes_long(self) -> None:
        """Raise DeclinedError if the work runs under `run_or_decline`."""
        if self._declines and self.running is None and get_ident() == self._loop_thread:
            raise DeclinedError

    def unbroken[T](self, function: Callable[..., T], args: tuple[Any, ...]) -> T:
        """Call a function in which no yield point stops."""
        if get_ident() != self._loop_thread:
            return function(*args)
        running, ends = self.running, self.ends
        self.running, self.ends = None, inf
        try:
            return function(*args)
        finally:
            self._back_on(running, ends)

    def wait_here[T](self, work: Awaitable[T]) -> T:
        """Run asynchronous work to its end from synchronous code, and stop the stack wherever that work waits."""
        steps: Any = work.__await__()
        failure: BaseException | None = None
        while True:
            try:
                awaited = steps.send(None) if failure is None else steps.throw(failure)
            except StopIteration as end:
                result: T = end.value
                return result
            finally:
                failure = None  # its traceback holds this frame
            try:
                self._wait(awaited)
            except BaseException as error:  # noqa: BLE001 - a cancellation is raised where the work waits
                failure = error

    def _wait(self, awaited: Any) -> None:
        if self.is_on_stack():
            self._stop(awaited)
        elif awaited is not None:  # None only offers the others a turn
            self.takes_long()
            raise RuntimeError("an expression has to wait in work that is not preemptible")

    def is_on_stack(self) -> bool:
        """Whether the running code is on the stack of preemptible work, and so can stop."""
        return self.running is not None and getcurrent() is self.running

    def _stop(self, awaited: Any) -> None:
        """Let the others run, and go on when what is awaited is there. Requires: `is_on_stack`."""
        assert self.running is not None, "only preemptible work stops"
        self.running.caller.switch([awaited, _STOPPED])

    def free_later(self, rows: list[Any], weight: int) -> None:
        """Have a long list emptied little by little, between other work. A short one is left alone."""
        if len(rows) * weight > FREED_AT_ONCE and self._frees_later():
            untrack(rows)
            self._free_later(freed_rows(rows, FREED_AT_ONCE // weight or 1))

    def free_tree_later(self, tree: Any) -> None:
        """Have nested objects freed little by little, between other work."""
        if self._frees_later():
            if not self._trees:
                self._free_later(freed_trees(self._trees))
            self._trees.append(tree)

    def _frees_later(self) -> bool:
        if self._pause is not None or get_ident() != self._loop_thread:
            return False
        try:
            self._running_loop()
        except RuntimeError:  # the program ends
            return False
        return True

    def _free_later(self, freed: Iterator[None]) -> None:
        self._to_free.append(freed)
        if len(self._to_free) == 1:  # not at once: the garbage collector may call this amid a change of the queue
            asyncio.get_running_loop().call_soon(self._queue_to_free)

    def _queue_to_free(self) -> None:
        """Freeing is long work too. It has every other slice, so it keeps up with all other work."""
        self.next_slice().add_done_callback(self._free_some)
        self._queue.insert(1, self._queue.pop())

    def _free_some(self, _slice: object) -> None:
        for _ in self._to_free[0]:
            break
        else:
            del self._to_free[0]
        if self._to_free:
            self._queue_to_free()


def _begin(begins: asyncio.Future[None]) -> None:
    if not begins.done():
        begins.set_result(None)
