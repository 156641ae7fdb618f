"""Turns by the clock, for a server's event loop (`turns`).

A paced coroutine is stepped on a stack of its own (a greenlet). Work amid a step that breathes switches back to the
event loop from where it is, and is switched to again when the others have had their turns. There is no other place at
which it stops, so what does not call `yield_point` is not interrupted, unless the `alarm` calls that for it.
"""

from __future__ import annotations

import asyncio
import gc
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from math import inf
from sys import getrefcount
from threading import get_ident
from time import perf_counter
from typing import Any, Final, TypeVar

from greenlet import getcurrent

from shardforge.adapters.stacks import Stack
from shardforge.scheduler import yielding

T = TypeVar("T")

TURN_SECONDS: Final = 0.002
"""So long work goes on at once. The others have as long after it, if they need that."""
LOOP_TURNS: Final = 12
"""Turns of the event loop that the others have after it, at most. A commit is a chain of short ones."""
BURIED_AT_ONCE: Final = 10_000
"""Rows whose end takes about a millisecond."""
TREE_STEPS: Final = BURIED_AT_ONCE // 4
"""Objects of a tree whose end takes as long."""
YOUNG_TURNS: Final = 8
"""After so many turns of long work the garbage collector looks at the young objects.

By itself it counts objects, not their sizes. So a list that long work fills with a million old rows would still be
young when it is full, and a look through it takes 30 ms.
"""
IDLE_MAX: Final = 64
"""Stacks that are kept for the next step."""
_BREATHES: Final = object()


class _Paced(Coroutine[Any, Any, Any]):
    """A coroutine whose steps may stop amid synchronous work."""

    __slots__ = ("_coroutine", "_pacer", "_stopped", "_turn", "_used")

    def __init__(self, coroutine: Coroutine[Any, Any, Any], pacer: ClockPacer) -> None:
        self._coroutine = coroutine
        self._pacer = pacer
        self._stopped: Stack | None = None
        """Where the step that is under way breathes."""
        self._turn: asyncio.Future[None] | None = None
        """Its next one, while it waits for that."""
        self._used = 0.0
        """Seconds of its turn that it has used in steps between which it waited for nothing."""

    def __await__(self) -> _Paced:  # type: ignore[override]  # the same protocol without a generator's frame
        return self

    def __next__(self) -> Any:
        return self.send(None)

    def send(self, value: Any) -> Any:
        """Go on where it is."""
        if self._turn is not None and self._turn.cancelled():  # a task throws that in, a flow leaves it to who waits
            return self.throw(asyncio.CancelledError())
        stack, self._stopped = self._stopped, None
        if stack is None:
            return self._go_on(self._pacer.stack(), self._coroutine.send, (value,))
        return self._go_on(stack)

    def throw(self, *error: Any) -> Any:
        """Raise an error where it is."""
        stack, self._stopped = self._stopped, None
        if stack is None:
            return self._go_on(self._pacer.stack(), self._coroutine.throw, error)
        return self._go_on(stack, error=error[0])

    def close(self) -> None:
        """End it where it is."""
        if self._stopped is None:
            self._coroutine.close()
        else:
            Coroutine.close(self)

    def _go_on(self, stack: Stack, *work: Any, error: BaseException | None = None) -> Any:
        pacer = self._pacer
        outer, self._turn = pacer.running, None
        stack.caller = getcurrent()
        pacer.running = stack
        began = perf_counter() - self._used
        if outer is None:  # else it shares the turn, or a loop over short paced pieces would never end one
            pacer.ends = began + TURN_SECONDS
            if pacer.watch is not None:
                pacer.watch()
        try:
            outcome = stack.switch(*work) if error is None else stack.throw(error)
        finally:
            pacer.running = outer
        result, raised = outcome
        self._used = 0.0
        if result is None and (raised is None or raised is _BREATHES):
            now = perf_counter()
            if now > pacer.ends:
                result = self._turn = pacer.next_turn()
                result._asyncio_future_blocking = True  # as when it is awaited
            else:
                self._used = now - began
        if raised is _BREATHES:
            self._stopped = stack
            return result
        pacer.keep(stack)
        if raised is not None:
            try:
                raise raised
            finally:
                del outcome, raised  # the error's traceback holds this frame
        return result


class ClockPacer(yielding.Pacer):
    """`turns.Pacer` for the event loop of this thread."""

    def __init__(self) -> None:
        self.running: Stack | None = None
        self.ends = 0.0
        """When the turn of what runs is over."""
        self.watch: Callable[[], None] | None = None
        """To be called when paced work runs next (`alarm`)."""
        self._declines = False
        self._loop_thread = get_ident()
        """The event loop's. What other threads do takes no turn."""
        self._idle: list[Stack] = []
        self._graves: list[Iterator[None]] = []
        """What is freed little by little."""
        self._trees: list[Any] = []
        """What is left of buried trees. They have one grave, because each grave takes turns of its own."""
        self._queue: deque[asyncio.Future[None]] = deque()
        """Long work that waits for its next turn. However much there is, the others come between any two turns."""
        self._rests = 0
        """Turns of the loop that are still left to the others, unless `_rests_until` comes first."""
        self._rests_until = 0.0
        self._turns = 0
        """Those that long work has used up."""

    def preemptible(self, coroutine: Coroutine[Any, Any, T]) -> _Paced:
        """See `yielding.preemptible`."""
        return _Paced(coroutine, self)

    def stack(self) -> Stack:
        """One that is free."""
        if self._idle:
            return self._idle.pop()
        made = Stack()
        made.caller = getcurrent()
        made.switch()
        return made

    def keep(self, stack: Stack) -> None:
        """Its step is over."""
        if len(self._idle) < IDLE_MAX:
            self._idle.append(stack)

    def next_turn(self) -> asyncio.Future[None]:
        """See `turns.next_turn`."""
        self._turns += 1
        if self._turns % YOUNG_TURNS == 0:
            gc.collect(1)
        self._rests, self._rests_until = LOOP_TURNS - 2, perf_counter() + TURN_SECONDS  # it takes two to wake work
        loop = asyncio.get_running_loop()
        turn: asyncio.Future[None] = loop.create_future()
        if not self._queue:
            loop.call_soon(self._give_turn)
        self._queue.append(turn)
        return turn

    def _give_turn(self) -> None:
        if self._rests > 0 and perf_counter() < self._rests_until:
            self._rests -= 1
        elif not (turn := self._queue.popleft()).done():
            turn.set_result(None)
        if self._queue:
            asyncio.get_running_loop().call_soon(self._give_turn)

    def tried(self, function: Callable[..., T], *args: Any) -> T:
        """See `turns.tried`."""
        before, running, ends = self._declines, self.running, self.ends
        self._declines, self.running = True, None
        self.ends = perf_counter() + TURN_SECONDS
        try:
            return function(*args)
        finally:
            self._declines = before
            if running is not None:
                self._back_on(running, ends)

    def _back_on(self, stack: Stack | None, ends: float) -> None:
        """Go on with a turn, in a part of which nothing was to breathe."""
        self.running, self.ends = stack, ends
        if stack is not None and self.watch is not None:
            self.watch()

    def begun(self, function: Callable[..., T], *args: Any) -> T:
        """See `turns.begun`."""
        before, self._declines = self._declines, False
        try:
            return function(*args)
        finally:
            self._declines = before

    def due(self) -> bool:
        """See `turns.due`."""
        return perf_counter() > self.ends

    def yield_point(self) -> None:
        """See `yielding.yield_point`."""
        if perf_counter() > self.ends:
            self._stop(None)

    def on_thread(self, function: Callable[..., T], *args: Any) -> T:
        """See `turns.on_thread`."""
        if self.running is None or getcurrent() is not self.running:
            if self._declines and get_ident() == self._loop_thread:
                raise yielding.DeclinedError
            return function(*args)
        made: asyncio.Future[T] = asyncio.get_running_loop().run_in_executor(None, function, *args)
        made._asyncio_future_blocking = True  # as when it is awaited
        self._stop(made)
        return made.result()

    def takes_long(self) -> None:
        """See `turns.takes_long`."""
        if self._declines and self.running is None and get_ident() == self._loop_thread:
            raise yielding.DeclinedError

    def unbroken(self, function: Callable[..., T], *args: Any) -> T:
        """See `turns.unbroken`."""
        if get_ident() != self._loop_thread:
            return function(*args)
        running, ends = self.running, self.ends
        self.running, self.ends = None, inf
        try:
            return function(*args)
        finally:
            self._back_on(running, ends)

    def may_wait(self) -> bool:
        """See `turns.may_wait`."""
        return self.running is not None and getcurrent() is self.running

    def waits(self, awaited: Any) -> bool:
        """See `turns.waits`."""
        if not self.may_wait():
            return False
        self._stop(awaited)
        return True

    def bury(self, rows: list[Any], weight: int) -> None:
        """See `turns.bury`."""
        if len(rows) * weight <= BURIED_AT_ONCE or get_ident() != self._loop_thread:
            return
        if self._bury(_freed_rows(rows, BURIED_AT_ONCE // weight or 1)):
            yielding.hide(rows)  # one that buries itself as it goes is young again to the garbage collector

    def bury_tree(self, tree: Any) -> None:
        """See `turns.bury_tree`."""
        if get_ident() == self._loop_thread and (self._trees or self._bury(_freed_trees(self._trees))):
            self._trees.append(tree)
            if isinstance(tree, list):
                yielding.hide(tree)

    def _bury(self, freed: Iterator[None]) -> bool:
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:  # the program ends
            return False
        self._graves.append(freed)
        if len(self._graves) == 1:
            loop.call_soon(self._queue_graves)  # not here: the garbage collector may bury amid a change of the queue
        return True

    def _queue_graves(self) -> None:
        """Freeing is long work too. It has every other turn, so it keeps up with all the work that buries."""
        self.next_turn().add_done_callback(self._free_some)
        self._queue.insert(1, self._queue.pop())

    def _free_some(self, _turn: object) -> None:
        for _ in self._graves[0]:
            break
        else:
            del self._graves[0]
        if self._graves:
            self._queue_graves()

    def _stop(self, awaited: asyncio.Future[Any] | None) -> None:
        """Let the others have their turns, and go on when what is awaited is there."""
        stack = self.running
        if stack is None:
            if self._declines and get_ident() == self._loop_thread:
                raise yielding.DeclinedError
        elif getcurrent() is stack:
            stack.caller.switch((awaited, _BREATHES))


def _freed_rows(rows: list[Any], at_once: int) -> Iterator[None]:
    while rows:
        del rows[-at_once:]
        yield


def _freed_trees(left: list[Any]) -> Iterator[None]:
    while left:
        for _ in range(TREE_STEPS):
            if left:
                _free_last(left)
        yield


def _references(left: list[Any]) -> int:
    return getrefcount(left[-1])


_ALONE: Final = _references([object()])
"""The count for an item that only its list has. It is measured, because compiled code may count otherwise."""


def _free_last(left: list[Any]) -> None:
    """A container gives up a few items at a time, and goes when it is empty. One that others have stays as it is."""
    others = _references(left) > _ALONE
    item = left.pop()
    if others:
        return
    if isinstance(item, list):
        some = item[-yielding.ROWS :]
        del item[-yielding.ROWS :]
        if len(some) == yielding.ROWS:
            left.append(item)
        left.extend(some)
    elif type(item) is dict:
        if len(item) <= yielding.ROWS:
            left.extend(item.values())
        else:
            left.append(item)
            left.extend([item.popitem() for _ in range(yielding.ROWS)])
    elif type(item) is tuple:
        left.extend(item)
    elif gc.is_tracked(item) and not hasattr(type(item), "__del__"):  # one that has it takes care of itself
        left.extend(gc.get_referents(item))
