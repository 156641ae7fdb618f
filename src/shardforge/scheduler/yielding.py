"""Provides the functions with which long-running work yields, and with which an expression waits.

Everything in a node shares one event loop, so a statement that computed for a second would stall all other sessions and
the heartbeats. Work that may take long calls `yield_point()` periodically, at any call depth. If its time slice is
over, other tasks run. Cancellations and timeouts are also raised there.

    result = await preemptible(coroutine)     # code inside it can yield and wait

Other tasks run in the middle of a function that yields. Only code that never leaves shared state inconsistent may
therefore yield: parsing, binding, planning and expression evaluation. Coroutines that are not preemptible await
`yield_now()`.
"""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any, Final

from shardforge import unpatched
from shardforge.scheduler.slices import Scheduler, counted_clock

ROWS: Final = 64
"""The number of rows between yield points: rare enough to cost nothing, frequent enough for slow expressions."""
WIDE_ROW: Final = 64
"""A loop over all values of each row yields after every row that has more values than this."""
EMBEDDED_YIELD_POINTS: Final = 128
"""The number of yield points per slice in an embedded node, which amounts to a few milliseconds."""

_threads: Final = threading.local()
_global_scheduler: Scheduler | None = None


def use(scheduler: Scheduler | None, *, everywhere: bool = False) -> None:
    """Set this thread's scheduler, or None for the default.

    With `everywhere`, all threads use this scheduler. Pass it only if the process has no other event loop.
    """
    global _global_scheduler  # saves a server's yield points the thread-local lookup
    _global_scheduler = scheduler if everywhere else None
    _threads.scheduler = scheduler


def _current() -> Scheduler:
    found: Scheduler | None = _global_scheduler or getattr(_threads, "scheduler", None)
    if found is None:
        found = _threads.scheduler = Scheduler(counted_clock(0, EMBEDDED_YIELD_POINTS))
    return found


def preemptible[T](coroutine: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
    """Wrap a coroutine so that synchronous code inside it can yield and wait."""
    return _current().preemptible(coroutine)


def run_preemptible[T](function: Callable[..., T], *args: Any) -> Coroutine[Any, Any, T]:
    """Run `function(*args)` as a coroutine in which it can yield and wait."""
    return _current().preemptible(_called(function, args))


async def _called[T](function: Callable[..., T], args: tuple[Any, ...]) -> T:
    return function(*args)


def yield_point() -> None:
    """Yield from synchronous code if the slice is over. Raises: CancelledError, DeclinedError."""
    _current().yield_point()


def yield_now(*, queued: bool = False) -> Awaitable[None]:
    """Yield from a coroutine. Pass `queued` after using a whole slice, to queue behind other long work."""
    return _current().next_slice() if queued else unpatched.sleep(0)


def wait_here[T](work: Awaitable[T]) -> T:
    """Await `work` from synchronous code, such as an expression. Raises: what `work` raises; as `yield_point`."""
    return _current().wait_here(work)


def may_wait() -> bool:
    """Whether the running work is preemptible, so that `wait_here` can suspend it."""
    return _current().is_on_stack()


def on_thread[T](function: Callable[..., T], *args: Any) -> T:
    """Run a function that releases the GIL on a thread, while other tasks run. Raises: as `yield_point`."""
    return _current().on_thread(function, *args)


def due() -> bool:
    """Whether the slice is over."""
    return _current().due()


def run_or_decline[T](function: Callable[..., T], *args: Any) -> T:
    """Call `function(*args)` without letting other tasks run. Raises: DeclinedError if it takes long or must wait."""
    return _current().run_or_decline(function, args)


def run_to_end[T](function: Callable[..., T], *args: Any) -> T:
    """Call `function(*args)` inside `run_or_decline`, for work that must not be declined once it has started."""
    return _current().run_to_end(function, args)


def takes_long() -> None:
    """Declare that long work follows, which must not start under `run_or_decline`. Raises: DeclinedError."""
    _current().takes_long()


def unbroken[T](function: Callable[..., T], *args: Any) -> T:
    """Call `function(*args)` with yielding disabled, for a caller that relies on atomicity. Raises: DeclinedError."""
    return _current().unbroken(function, args)


def each[T](rows: Collection[T]) -> Iterable[T]:
    """Iterate over rows with periodic yield points, as in `tuple(each(rows))`."""
    return rows if len(rows) <= ROWS else _Yielding(rows)


class _Yielding:
    """An iterable with a length, so that a tuple built from it is allocated once.

    A growing tuple repeatedly returns to the young generation, and the garbage collector scans all of it each time.
    """

    def __init__(self, rows: Collection[Any]) -> None:
        self._rows = rows

    def __len__(self) -> int:
        return len(self._rows)

    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(_batches(iter(self._rows)))


def _batches[T](rows: Iterator[T]) -> Iterator[list[T]]:
    while batch := list(islice(rows, ROWS)):
        yield batch
        yield_point()


def parts[T](rows: Sequence[T]) -> Iterable[Sequence[T]]:
    """Split rows into small batches with a yield point after each: `[f(x) for part in parts(rows) for x in part]`."""
    return (rows,) if len(rows) <= ROWS else _parts(rows)


def _parts[T](rows: Sequence[T]) -> Iterable[Sequence[T]]:
    for start in range(0, len(rows), ROWS):
        yield rows[start : start + ROWS]
        yield_point()


def free_later(rows: list[Any], weight: int = 1) -> None:
    """Free a long list of unneeded rows incrementally, instead of all at once when the list is dropped.

    `weight` is the cost of freeing one of these rows, relative to a small row.
    """
    _current().free_later(rows, weight)


def free_tree_later(tree: Any) -> None:
    """Free nested objects incrementally."""
    _current().free_tree_later(tree)


class LaterFree:
    """Frees a tree of objects incrementally once the tree's owner is freed.

    The owner stores a `LaterFree` in an extra field. Its finalizer then hands the tree to the scheduler.
    """

    def __init__(self, tree: Any) -> None:
        self._tree = tree

    def __del__(self) -> None:
        free_tree_later(self._tree)
