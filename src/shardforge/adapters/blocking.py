"""Runs blocking calls on threads, so that they do not stall the event loop. Implements `ports.Blocking`.

This is a small pool of daemon threads fed by one queue. It is cheaper than `concurrent.futures` (no second future and
no lock per call), which matters because every group commit passes through it once. fdatasync uses the event loop's own
threads instead, if it has any (`datasync`).

Invariant: an accepted call runs to completion, even if the task that awaits it is cancelled.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Sequence
from queue import SimpleQueue
from typing import Any

from shardforge.adapters.datasync import LoopDatasync
from shardforge.ports import Synced, sync_each
from shardforge.storage.files import FULL_SYNC, sync_data

# The loop, the future and the call. None in the queue stops a thread.
_Job = tuple[asyncio.AbstractEventLoop, "asyncio.Future[Any]", Callable[[], Any]]


class ThreadBlocking:
    """Implements `ports.Blocking` with up to `size` threads, started on demand."""

    def __init__(self, size: int = 8, *, name: str = "blocking") -> None:
        self._size = size
        self._name = name
        self._jobs: SimpleQueue[_Job | None] = SimpleQueue()
        self._threads: list[threading.Thread] = []
        self._outstanding = 0
        self._closed = False
        self._loop_datasync: LoopDatasync | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        """The loop that `_loop_datasync` belongs to."""

    async def run[T](self, call: Callable[[], T]) -> T:
        """Run `call()` on a thread and return its result."""
        assert not self._closed, "the pool is closed"
        if self._outstanding >= len(self._threads) < self._size:
            self._start_thread()
        loop = asyncio.get_running_loop()
        future: asyncio.Future[T] = loop.create_future()
        self._outstanding += 1
        self._jobs.put((loop, future, call))
        return await future

    def sync_files(self, descriptors: Sequence[int], done: Synced) -> None:
        """Sync files concurrently, and call `done` when all syncs have finished."""
        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            # Do not use the loop's threads where F_FULLFSYNC is needed: if it fails, libuv falls back to a weaker sync
            # and hides the error.
            self._loop, self._loop_datasync = loop, LoopDatasync.of(loop) if FULL_SYNC is None else None
        if self._loop_datasync is None:
            sync_each(self, sync_data, descriptors, done)
        else:
            self._loop_datasync.begin(descriptors, done)

    def close(self) -> None:
        """Wait for accepted calls to finish, and stop the threads."""
        self._closed = True
        for _ in self._threads:
            self._jobs.put(None)
        for thread in self._threads:
            thread.join()
        self._threads.clear()

    def _start_thread(self) -> None:
        number = len(self._threads) + 1
        thread = threading.Thread(target=self._work, name=f"{self._name}-{number}", daemon=True)
        self._threads.append(thread)
        thread.start()

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            loop, future, call = job
            result: Any = None
            error: BaseException | None = None
            try:
                result = call()
            except BaseException as caught:  # noqa: BLE001 - passed on to the awaiting task
                error = caught
            if loop.is_closed():
                continue
            loop.call_soon_threadsafe(self._finish, future, result, error)
            # The thread must not keep the last call's objects alive while it waits for the next.
            del job, future, call, result, error

    def _finish(self, future: asyncio.Future[Any], result: Any, error: BaseException | None) -> None:
        self._outstanding -= 1
        if future.cancelled():
            return
        if error is None:
            future.set_result(result)
        else:
            future.set_exception(error)
