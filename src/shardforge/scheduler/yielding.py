"""Turns of the event loop, given up from the middle of synchronous work.

Everything of a node shares one event loop, so a statement that computes for a second would silence every other session
and the heartbeats. Work that may take long calls `yield_point()` now and then, however deep in functions it is. When
the turn has lasted long enough, the others have theirs. A cancellation or a time-out is raised there.

    result = await paced(coroutine)     # what runs in it may breathe

Others run amid a function that breathes. So only work that shares nothing half changed does: reading a statement, its
binding and planning, and expressions.

Only a server's process has a clock for this (`adapters/pacing.py`). In other programs and in the simulator
`yield_point` does nothing, and `Run.yield_point` yields by counting rows, so that a run can be repeated.
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any, TypeVar

T = TypeVar("T")

ROWS = 64
"""After so many rows a loop over rows breathes: seldom enough to cost nothing, often enough for slow expressions."""
WIDE_ROW = 64
"""After each row of more values, a loop that goes over them all breathes."""


class Pacer:
    """What gives out turns. By this one, every turn lasts as long as its work."""

    def preemptible(self, coroutine: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
        """See `preemptible`."""
        return coroutine

    def tried(self, function: Callable[..., T], *args: Any) -> T:
        """See `tried`."""
        return function(*args)

    def begun(self, function: Callable[..., T], *args: Any) -> T:
        """See `begun`."""
        return function(*args)

    def due(self) -> bool:
        """See `due`."""
        return False

    def yield_point(self) -> None:
        """See `yield_point`."""

    def next_turn(self) -> Awaitable[None]:
        """See `next_turn`."""
        return asyncio.sleep(0)

    def on_thread(self, function: Callable[..., T], *args: Any) -> T:
        """See `on_thread`."""
        return function(*args)

    def takes_long(self) -> None:
        """See `takes_long`."""

    def unbroken(self, function: Callable[..., T], *args: Any) -> T:
        """See `unbroken`."""
        return function(*args)

    def may_wait(self) -> bool:
        """See `may_wait`."""
        return False

    def waits(self, awaited: Any) -> bool:
        """See `waits`."""
        return False

    def bury(self, rows: list[Any], weight: int) -> None:
        """See `bury`."""

    def bury_tree(self, tree: Any) -> None:
        """See `bury_tree`."""


_pacer: Pacer = Pacer()


def use(pacer: Pacer) -> None:
    """What gives out this process's turns from now on."""
    global _pacer  # the event loop and its thread are the process's too
    _pacer = pacer


def preemptible(coroutine: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
    """The coroutine, in which synchronous work may breathe."""
    return _pacer.preemptible(coroutine)


def run_preemptible(function: Callable[..., T], *args: Any) -> Coroutine[Any, Any, T]:
    """`function(*args)`, which may breathe."""
    return _pacer.preemptible(_called(function, args))


async def _called(function: Callable[..., T], args: tuple[Any, ...]) -> T:
    return function(*args)


def tried(function: Callable[..., T], *args: Any) -> T:
    """`function(*args)`, amid which nobody else runs. Raises: DeclinedError when it takes long."""
    return _pacer.tried(function, *args)


def begun(function: Callable[..., T], *args: Any) -> T:
    """`function(*args)` amid what is tried, for work that cannot be declined any more once it has begun."""
    return _pacer.begun(function, *args)


def due() -> bool:
    """Whether the turn has lasted long enough."""
    return _pacer.due()


def yield_point() -> None:
    """Let the others have their turns, if this one has lasted long enough. Raises: CancelledError, DeclinedError."""
    _pacer.yield_point()


def next_turn() -> Awaitable[None]:
    """What work awaits that is not paced, and knows by itself that its turn is over."""
    return _pacer.next_turn()


def on_thread(function: Callable[..., T], *args: Any) -> T:
    """`function(*args)`, which lets the interpreter go, while the others have their turns. Raises: as `yield_point`."""
    return _pacer.on_thread(function, *args)


def takes_long() -> None:
    """What comes now takes long: it is not to be begun where it is only tried. Raises: DeclinedError."""
    _pacer.takes_long()


def unbroken(function: Callable[..., T], *args: Any) -> T:
    """`function(*args)`, in which nothing breathes: whoever called it relies on that. Raises: DeclinedError."""
    return _pacer.unbroken(function, *args)


def may_wait() -> bool:
    """Whether `waits` can wait here."""
    return _pacer.may_wait()


def waits(awaited: Any) -> bool:
    """Let the others run until what a coroutine has yielded is there; False, and nothing done, outside `preemptible`.

    Raises: CancelledError.
    """
    return _pacer.waits(awaited)


def each(rows: Collection[T]) -> Iterable[T]:
    """The rows, with a breath now and then, for what takes them one by one: `tuple(each(rows))`."""
    return rows if len(rows) <= ROWS else _Breathing(rows)


class _Breathing:
    """Has a length, so that a tuple gets its size at once. One that grows is young again and again, and the garbage
    collector looks through all of it each time."""

    def __init__(self, rows: Collection[Any]) -> None:
        self._rows = rows

    def __len__(self) -> int:
        return len(self._rows)

    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(_portions(iter(self._rows)))


def _portions(rows: Iterator[T]) -> Iterator[list[T]]:
    while some := list(islice(rows, ROWS)):
        yield some
        _pacer.yield_point()


def hide(values: Sequence[Any]) -> None:
    """Keep a long list or tuple that is in no cycle from the garbage collector, which looks through it in one turn."""
    if gc.is_tracked(values):
        ctypes.pythonapi.PyObject_GC_UnTrack(ctypes.py_object(values))


def bury(rows: list[Any], weight: int = 1) -> None:
    """Have many rows that nobody needs any more freed little by little, not when the list goes.

    `weight`: the end of one takes as long as that of so many small rows.
    """
    _pacer.bury(rows, weight)


def bury_tree(tree: Any) -> None:
    """The same for objects in one another."""
    _pacer.bury_tree(tree)


class Burial:
    """Buries a tree when it goes itself: the field of an object that has the tree in another one."""

    def __init__(self, tree: Any) -> None:
        self._tree = tree

    def __del__(self) -> None:
        bury_tree(self._tree)


def parts(rows: Sequence[T]) -> Iterable[Sequence[T]]:
    """Rows in small portions, with a breath after each: `[f(row) for part in parts(rows) for row in part]`."""
    return (rows,) if len(rows) <= ROWS else _parts(rows)


def _parts(rows: Sequence[T]) -> Iterable[Sequence[T]]:
    for start in range(0, len(rows), ROWS):
        yield rows[start : start + ROWS]
        _pacer.yield_point()


class DeclinedError(Exception):
    """Work that was only `tried` takes long. Only what does its work at the end is tried: then nothing was done."""
