"""The threads that wait for a place. A place may hang for minutes, or for ever, and a call to it cannot be stopped.

So these are not asyncio's threads. Those are few and serve other work too, and a process joins them before it ends.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from queue import SimpleQueue
from typing import Any, Final, TypeVar

THREADS_MAX: Final = 32
EXIT_SECONDS: Final = 2.0
"""A process waits so long for the calls under way. One that returned amid the interpreter's end could abort it."""

T = TypeVar("T")


class _Threads:
    """Daemon threads, of which there are as many as calls have been under way at once."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._calls: SimpleQueue[tuple[Callable[[], Any], Future[Any]]] = SimpleQueue()
        self._open: set[Future[Any]] = set()
        self._count = 0
        self._lock = threading.Lock()

    def submit(self, call: Callable[[], T]) -> Future[T]:
        future: Future[T] = Future()
        with self._lock:
            self._open.add(future)
            if self._count < min(len(self._open), THREADS_MAX):
                self._count += 1
                threading.Thread(target=self._work, name="place", daemon=True).start()
        self._calls.put((call, future))
        return future

    def _work(self) -> None:
        while True:
            self._run(*self._calls.get())  # a variable would keep the last file's bytes

    def _run(self, call: Callable[[], T], future: Future[T]) -> None:
        try:
            if future.set_running_or_notify_cancel():
                future.set_result(call())
        except BaseException as error:  # noqa: BLE001 - the caller gets it
            future.set_exception(error)
        with self._lock:
            self._open.remove(future)

    def linger(self) -> None:
        with self._lock:
            futures = list(self._open)
        wait(futures, EXIT_SECONDS)


_threads = _Threads()
atexit.register(_threads.linger)
os.register_at_fork(after_in_child=_threads.reset)


async def on_place_thread(call: Callable[[], T]) -> T:
    """The result of a call that touches a place. It goes on when the caller is cancelled."""
    return await asyncio.wrap_future(_threads.submit(call))
