"""The calls by which long work lets others run, and by which an expression waits.

All of a node shares one event loop, so a statement that computed for a second would silence every other session and the
heartbeats. Work that may take long calls `yield_point()` now and then, however deep in functions it is. When its time
slice is over, the others run. A cancellation or a time-out is raised there.

    result = await preemptible(coroutine)     # what runs in it may yield, and wait

Others run amid a function that yields. So only work that shares nothing half changed does: parsing, binding, planning
and expressions. Coroutines that are not preemptible await `yield_now()`.
"""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any, Final

from shardforge import unpatched
from shardforge.scheduler.slices import DeclinedError as DeclinedError
from shardforge.scheduler.slices import Scheduler, counted_clock

ROWS: Final = 64
"""A loop over rows yields after this many: seldom enough to cost nothing, often enough for slow expressions."""
WIDE_ROW: Final = 64
"""A loop over all values of a row yields after each row that has more than this many."""
EMBEDDED_LOOKS: Final = 128
"""Yield points in a slice of a node inside another program: some milliseconds."""

_threads: Final = threading.local()
_only: Scheduler | None = None


def use(scheduler: Scheduler | None, *, everywhere: bool = False) -> None:
    """Set the scheduler of this thread; None is the default. `everywhere`: the process has no other event loop."""
    global _only  # a server's yield points do without a look at the thread
    _only = scheduler if everywhere else None
    _threads.scheduler = scheduler


def _current() -> Scheduler:
    found: Scheduler | None = _only or getattr(_threads, "scheduler", None)
    if found is None:
        found = _threads.scheduler = Scheduler(counted_clock(0, EMBEDDED_LOOKS))
    return found


def preemptible[T](coroutine: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
    """The coroutine, in which synchronous work may yield and wait."""
    return _current().preemptible(coroutine)


def run_preemptible[T](function: Callable[..., T], *args: Any) -> Coroutine[Any, Any, T]:
    """`function(*args)`, which may yield and wait."""
    return _current().preemptible(_called(function, args))


async def _called[T](function: Callable[..., T], args: tuple[Any, ...]) -> T:
    return function(*args)


def yield_point() -> None:
    """In synchronous code: let the others run if the slice is over. Raises: CancelledError, DeclinedError."""
    _current().yield_point()


def yield_now(*, queued: bool = False) -> Awaitable[None]:
    """In a coroutine: let the others run. `queued`: it has had a whole slice, and waits behind other long work."""
    return _current().next_slice() if queued else unpatched.sleep(0)


def wait_here[T](work: Awaitable[T]) -> T:
    """The result of asynchronous work, amid an expression. Raises: what the work raises; as `yield_point`."""
    return _current().wait_here(work)


def may_wait() -> bool:
    """Whether the running work is preemptible, so that `wait_here` can stop it."""
    return _current().is_on_stack()


def on_thread[T](function: Callable[..., T], *args: Any) -> T:
    """`function(*args)`, which lets the interpreter go, while the others run. Raises: as `yield_point`."""
    return _current().on_thread(function, *args)


def due() -> bool:
    """Whether the slice is over."""
    return _current().due()


def run_or_decline[T](function: Callable[..., T], *args: Any) -> T:
    """`function(*args)`, amid which nobody else runs. Raises: DeclinedError when it takes long or has to wait."""
    return _current().run_or_decline(function, args)


def run_to_end[T](function: Callable[..., T], *args: Any) -> T:
    """`function(*args)` inside `run_or_decline`, for work that cannot be declined any more once it has begun."""
    return _current().run_to_end(function, args)


def takes_long() -> None:
    """The work that follows takes long, and must not begin under `run_or_decline`. Raises: DeclinedError."""
    _current().takes_long()


def unbroken[T](function: Callable[..., T], *args: Any) -> T:
    """`function(*args)`, in which nothing yields: its caller relies on that. Raises: DeclinedError."""
    return _current().unbroken(function, args)


def each[T](rows: Collection[T]) -> Iterable[T]:
    """The rows with yield points between them, for code that takes them one by one: `tuple(each(rows))`."""
    return rows if len(rows) <= ROWS else _Yielding(rows)


class _Yielding:
    """The iterable has a length, so that a tuple gets its size at once. A tuple that grows is young again and again,
    and the garbage collector looks through all of it each time."""

    def __init__(self, rows: Collection[Any]) -> None:
        self._rows = rows

    def __len__(self) -> int:
        return len(self._rows)

    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(_portions(iter(self._rows)))


def _portions[T](rows: Iterator[T]) -> Iterator[list[T]]:
    while some := list(islice(rows, ROWS)):
        yield some
        yield_point()


def parts[T](rows: Sequence[T]) -> Iterable[Sequence[T]]:
    """Rows in small portions, with a yield point after each: `[f(row) for part in parts(rows) for row in part]`."""
    return (rows,) if len(rows) <= ROWS else _parts(rows)


def _parts[T](rows: Sequence[T]) -> Iterable[Sequence[T]]:
    for start in range(0, len(rows), ROWS):
        yield rows[start : start + ROWS]
        yield_point()


def free_later(rows: list[Any], weight: int = 1) -> None:
    """Have many rows that nobody needs any more freed little by little, not when the list goes.

    Freeing one of them takes as long as freeing `weight` small rows.
    """
    _current().free_later(rows, weight)


def free_tree_later(tree: Any) -> None:
    """Have objects in one another freed little by little."""
    _current().free_tree_later(tree)


class LaterFree:
    """A field that frees a tree in pieces when it goes itself, for an object that has the tree in another field."""

    def __init__(self, tree: Any) -> None:
        self._tree = tree

    def __del__(self) -> None:
        free_tree_later(self._tree)
