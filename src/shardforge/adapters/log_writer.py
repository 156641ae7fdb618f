"""Writes one log on a dedicated thread, so that a hung file blocks nothing else.

Lines that cannot be written stay queued, and the thread retries. The queue is bounded, and dropped lines are counted.
"""

from __future__ import annotations

import atexit
import logging
import os
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Protocol
from weakref import WeakSet

from shardforge.unpatched import perf_counter

QUEUE_BYTES: Final = 2 << 20
HANG_SECONDS: Final = 5.0
HANGS: Final = "a write is hanging"
RETRY_SECONDS: Final = 0.5
DRAIN_SECONDS: Final = 2.0
"""The maximum wait for queued lines when a log is closed or the process exits."""

log = logging.getLogger("shardforge.logs")


class Sink(Protocol):
    """The destination of a log. Only the writer's thread calls it."""

    def write(self, data: bytes) -> None:
        """Write whole lines. After raising OSError, it is called again with the same data."""
        ...

    def close(self) -> None:
        """Close the file."""
        ...


class LogWriter:
    """The queue and writer thread of one log. Thread-safe."""

    def __init__(self, name: str, sink: Sink, *, queue_bytes: int = QUEUE_BYTES, lossless: bool = False) -> None:
        """A full queue drops its oldest lines, because the newest ones explain a crash.

        A `lossless` writer neither drops lines nor reports errors. Its owner does both, using `is_full` and `problem`.
        """
        self.name = name
        self.dropped = 0
        self._reported = 0
        self._sink = sink
        self._queue_bytes = queue_bytes
        self._lossless = lossless
        self._is_closed = False
        self._reset()
        _writers.add(self)

    def _reset(self) -> None:
        self._changed = threading.Condition()
        self._lines: deque[bytes] = deque()
        self._bytes = 0
        self._waiters: list[Callable[[str], None]] = []
        self._has_thread = False
        self._has_batch = False
        self._writing_since: float | None = None
        self._error = ""

    @property
    def problem(self) -> str:
        """The reason why lines cannot be written, or "" if they can."""
        return self._error or (HANGS if self._seconds_writing() >= HANG_SECONDS else "")

    @property
    def is_full(self) -> bool:
        """Whether the queue has reached its size limit."""
        return self._bytes >= self._queue_bytes

    def _seconds_writing(self) -> float:
        since = self._writing_since
        return 0.0 if since is None else perf_counter() - since

    def put(self, line: bytes) -> None:
        """Queue a line. An empty line only causes the file to be opened."""
        with self._changed:
            while self.is_full and not self._lossless:
                self._bytes -= len(self._lines.popleft())
                self.dropped += 1
            self._lines.append(line)
            self._bytes += len(line)
            self._wake()

    def when_written(self, done: Callable[[str], None]) -> None:
        """Have the thread call `done` when the lines queued so far are written, or with the error that prevents it."""
        with self._changed:
            self._waiters.append(done)
            self._wake()

    def _wake(self) -> None:
        self._changed.notify_all()
        if not self._has_thread:
            with suppress(RuntimeError):  # at exit, or out of threads; the next line retries
                threading.Thread(target=self._work, name=f"log {self.name}", daemon=True).start()
                self._has_thread = True

    def drain(self) -> bool:
        """Wait for a limited time until all lines are written. Returns whether they were."""
        with self._changed:
            seconds = 2 * RETRY_SECONDS if self._error else DRAIN_SECONDS - self._seconds_writing()
            return self._changed.wait_for(lambda: not (self._lines or self._has_batch), seconds)

    def close(self) -> bool:
        """Drain the queue and stop the thread."""
        is_drained = self.drain()
        _writers.discard(self)
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()
        return is_drained

    # ---- the thread ------------------------------------------------------------------------------

    def _work(self) -> None:
        while self._write_batch():
            if self.dropped > self._reported and not self._lossless:
                count, self._reported = self.dropped - self._reported, self.dropped
                log.warning("%d lines of %s were dropped, because they could not be written in time", count, self.name)
        self._sink.close()

    def _write_batch(self) -> bool:
        """Wait for lines and write them, retrying until that succeeds. Returns False once the writer is closed."""
        with self._changed:
            self._has_batch = False
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._lines or self._waiters or self._is_closed)
            if self._is_closed:
                return False
            data, waiters = b"".join(self._lines), self._waiters
            self._lines.clear()
            self._bytes, self._waiters, self._has_batch = 0, [], True
        while error := self._attempt(data):
            with self._changed:
                waiters, self._waiters = [*waiters, *self._waiters], []
            for done in waiters:
                done(error)
            with self._changed:
                waiters = []
                if self._changed.wait_for(lambda: self._is_closed, RETRY_SECONDS):
                    return False
        for done in waiters:
            done("")
        return True

    def _attempt(self, data: bytes) -> str:
        error, self._writing_since = "", perf_counter()
        try:
            self._sink.write(data)
        except OSError as failure:
            error = failure.strerror or str(failure)
        if error and not self._error and not self._lossless:
            log.warning("%s cannot be written: %s", self.name, error)
        self._error, self._writing_since = error, None
        return error


_writers: Final[WeakSet[LogWriter]] = WeakSet()


def drain_all() -> None:
    """Wait for a limited time until all logs are written. Call this before `os._exit`."""
    for writer in list(_writers):
        writer.drain()


def _forget_threads() -> None:
    """Reset the writers in a forked child, which has none of its parent's threads and must not repeat its lines."""
    for writer in _writers:
        writer._reset()


atexit.register(drain_all)
os.register_at_fork(after_in_child=_forget_threads)
