"""Implements the `AuditFile` port with the file audit.log.

The node never rotates or deletes the file, because a user could then erase the record of one statement by running many
others. At its maximum size the file is treated as unwritable until an operator moves it away.
"""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from shardforge.adapters.log_sinks import FileSink
from shardforge.adapters.log_writer import HANG_SECONDS, HANGS, LogWriter
from shardforge.scheduler.waiting import settle

QUEUE_BYTES: Final = 16 << 20


class _AuditSink(FileSink):
    def __init__(self, path: Path, max_bytes: Callable[[], int]) -> None:
        super().__init__(path)
        self._max_bytes = max_bytes

    def _make_room(self, data: bytes) -> None:
        if 0 < self._max_bytes() <= self.size:
            raise OSError(errno.EFBIG, "it has reached monitoring.audit_max_size")
        if not data:  # an empty write tests the file before a command that can be logged only after it runs
            os.write(self._descriptor, b"")
            disk = os.fstatvfs(self._descriptor)
            if disk.f_blocks and not (disk.f_bavail if os.geteuid() else disk.f_bfree):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


class ThreadAuditFile:
    """Implements `ports.AuditFile` with a writer thread. The file is created on first use."""

    def __init__(self, path: Path, max_bytes: Callable[[], int]) -> None:
        self._sink = _AuditSink(path, max_bytes)
        self._max_bytes = max_bytes
        self.writer = LogWriter(path.name, self._sink, queue_bytes=QUEUE_BYTES, lossless=True)

    @property
    def problem(self) -> str:
        """The reason why lines cannot be written, or "" if they can."""
        return self.writer.problem

    @property
    def is_full(self) -> bool:
        """Whether the queue has reached its size limit."""
        return self.writer.is_full

    @property
    def size(self) -> int:
        """The size of the file in bytes as of the last write."""
        return self._sink.size

    @property
    def size_max(self) -> int:
        """The size at which the file is treated as unwritable, or 0 for no limit."""
        return self._max_bytes()

    def append(self, line: str) -> bool:
        """Queue a line. Returns False if it was dropped because writes are failing and the queue is full."""
        if self.is_full and self.problem:
            self.writer.dropped += 1
            return False
        self.writer.put(f"{line}\n".encode())
        return True

    async def flush(self) -> str:
        """Wait until the queued lines are written, or probe the file if there are none. Returns the error, or ""."""
        if problem := self.problem:
            return problem
        loop = asyncio.get_running_loop()
        outcome: asyncio.Future[str] = loop.create_future()

        def done(error: str) -> None:
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(settle, outcome, error)

        timer = loop.call_later(HANG_SECONDS, settle, outcome, HANGS)
        self.writer.when_written(done)
        try:
            return await outcome
        finally:
            timer.cancel()
