"""Reads *side files*, which are files outside the data directory, such as certificates, configuration and extensions.

Such a file may be on a mount that hangs forever, and the system call cannot be interrupted. So each subject (kind of
file) has a few daemon threads of its own. A hang then takes no threads from the shards or from another subject, and
does not delay exit.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from functools import partial
from queue import SimpleQueue
from typing import Any, Final

from shardforge.errors import StorageError

READ_SECONDS: Final = 4.0
"""This is below the RPC timeout between nodes, so that pg_reload_conf() gets a response from every node."""
THREADS_MAX: Final = 4
CALLS_MAX: Final = 1000


class DaemonPool:
    """A pool of daemon threads that grows to the peak number of concurrent calls, up to `size`."""

    def __init__(self, name: str, size: int) -> None:
        self._name = name
        self._size = size
        self._reset()
        os.register_at_fork(after_in_child=self._reset)

    def _reset(self) -> None:
        self._calls: SimpleQueue[tuple[Callable[[], Any], Future[Any]]] = SimpleQueue()
        self._open: set[Future[Any]] = set()
        self._count = 0
        self._lock = threading.Lock()

    @property
    def backlog(self) -> int:
        """The number of running or queued calls."""
        return len(self._open)

    def submit[T](self, call: Callable[[], T]) -> Future[T]:
        """Queue a call."""
        future: Future[T] = Future()
        with self._lock:
            self._open.add(future)
            if self._count < min(len(self._open), self._size):
                self._count += 1
                threading.Thread(target=self._work, name=self._name, daemon=True).start()
        self._calls.put((call, future))
        return future

    def _work(self) -> None:
        while True:
            self._run(*self._calls.get())  # a local variable would keep the last file's contents alive

    def _run[T](self, call: Callable[[], T], future: Future[T]) -> None:
        try:
            if future.set_running_or_notify_cancel():
                future.set_result(call())
        except BaseException as error:  # noqa: BLE001 - the caller gets it
            future.set_exception(error)
        with self._lock:
            self._open.remove(future)

    def linger(self, seconds: float) -> None:
        """Block until the calls have finished, or for at most `seconds`."""
        with self._lock:
            futures = list(self._open)
        wait(futures, seconds)


_pools: Final[dict[str, DaemonPool]] = {}


async def read_side_file[T](subject: str, read: Callable[[], T], *, release: Callable[[T], object] | None = None) -> T:
    """Run `read()` on a thread and return its result. An OSError or a timeout raises StorageError 58030.

    After a timeout or a cancellation `read` may still finish. `release` is then called with its result, on a thread.
    """
    call = _submit(subject, read)
    future = asyncio.wrap_future(call)
    try:
        await asyncio.wait({future}, timeout=READ_SECONDS)
        return _result(subject, future)
    except BaseException:
        if release is not None:
            call.add_done_callback(partial(_release_result, _pools[subject], release))
        raise
    finally:
        future.cancel()


def _release_result[T](pool: DaemonPool, release: Callable[[T], object], call: Future[T]) -> None:
    if not call.cancelled() and call.exception() is None:
        pool.submit(partial(release, call.result()))


def read_side_file_now[T](subject: str, read: Callable[[], T]) -> T:
    """Like `read_side_file`, for a process without an event loop. Blocks for at most `READ_SECONDS`."""
    future = _submit(subject, read)
    wait({future}, READ_SECONDS)
    return _result(subject, future)


def _submit[T](subject: str, read: Callable[[], T]) -> Future[T]:
    if subject not in _pools:
        _pools[subject] = DaemonPool(subject, THREADS_MAX)
    if _pools[subject].backlog >= CALLS_MAX:
        raise _hang_error(subject)
    return _pools[subject].submit(read)


def _result[T](subject: str, future: Future[T] | asyncio.Future[T]) -> T:
    if not future.done():
        raise _hang_error(subject)
    try:
        return future.result()
    except OSError as error:
        raise StorageError(f"could not read {subject}: {error}", "58030") from error


def _hang_error(subject: str) -> StorageError:
    return StorageError(f"could not read {subject}: the file system does not answer", "58030")
