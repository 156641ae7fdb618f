"""Defines the destinations for logs: rotating files and standard streams. Every call can block."""

from __future__ import annotations

import errno
import fcntl
import os
import select
from contextlib import suppress
from pathlib import Path
from typing import Final, TextIO

from shardforge.adapters.log_writer import HANG_SECONDS, HANGS
from shardforge.storage.private_files import open_private

_APPEND: Final = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK
"""Without O_NONBLOCK, a named pipe would keep the thread blocked even after it was replaced."""


def _write_some(descriptor: int, data: memoryview) -> int:
    while True:
        try:
            return os.write(descriptor, data)
        except BlockingIOError:
            poller = select.poll()
            poller.register(descriptor, select.POLLOUT)
            if not poller.poll(HANG_SECONDS * 1000):
                raise OSError(errno.ETIMEDOUT, HANGS) from None


def _ends_within_line(path: Path) -> bool:
    with suppress(OSError), path.open("rb") as file:  # the writer may lack read access to the log
        file.seek(-1, os.SEEK_END)
        return file.read(1) != b"\n"
    return False


class FileSink:
    """Appends to whichever file is at the path.

    Log rotation tools can therefore rename, remove or truncate the file without signalling the process.
    """

    def __init__(self, path: Path) -> None:
        self.size = 0
        self._path = path
        self._descriptor = -1
        self._opened: os.stat_result | None = None
        self._written = 0
        """The number of bytes of the data that a failed attempt has already written."""
        self._is_torn = False
        """Whether the file ended mid-line when it was opened, for example after a crash on a full disk."""

    def write(self, data: bytes) -> None:
        """Append whole lines. Raises OSError."""
        if self._reopen_if_moved():
            self._written = data.rfind(b"\n", 0, self._written) + 1  # rewrite a partial line in full
        if not self._written:
            self._make_room(data)
        if self._is_torn:
            self.size += _write_some(self._descriptor, memoryview(b"\n"))
            self._is_torn = False
        while self._written < len(data):
            count = _write_some(self._descriptor, memoryview(data)[self._written :])
            self._written += count
            self.size += count
        self._written = 0

    def _make_room(self, data: bytes) -> None:
        """Enforce the file's size limit. Raises OSError."""

    def _reopen_if_moved(self) -> bool:
        """Reopen the file if it was replaced. Returns whether it was reopened or truncated. Raises OSError."""
        with suppress(FileNotFoundError):
            if self._opened is not None and os.path.samestat(status := self._path.stat(), self._opened):
                has_shrunk, self.size = status.st_size < self.size, status.st_size
                return has_shrunk
        self.close()
        self._descriptor = open_private(self._path, _APPEND)
        self._opened = os.fstat(self._descriptor)
        self.size = self._opened.st_size
        self._is_torn = self.size > 0 and _ends_within_line(self._path)
        return True

    def close(self) -> None:
        """Close the file."""
        descriptor, self._descriptor, self._opened = self._descriptor, -1, None
        if descriptor >= 0:
            with suppress(OSError):
                os.close(descriptor)


class RotatingSink(FileSink):
    """A file that is renamed with the suffix `.1` when it reaches `max_bytes`. Zero disables rotation."""

    def __init__(self, path: Path, max_bytes: int) -> None:
        super().__init__(path)
        self._max_bytes = max_bytes

    def _make_room(self, data: bytes) -> None:
        if 0 < self._max_bytes <= self.size:
            # The lock keeps processes that share the file from rotating it twice. Closing the file releases it.
            fcntl.flock(self._descriptor, fcntl.LOCK_EX)
            try:
                if not self._reopen_if_moved():
                    self._path.replace(f"{self._path}.1")
            finally:
                self.close()
            self._reopen_if_moved()


class StreamSink:
    """Standard error or output, which other processes may share."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._written = 0

    def write(self, data: bytes) -> None:
        """Write in chunks that end at a line boundary and that a pipe writes atomically. Raises OSError."""
        try:
            descriptor = self._stream.fileno()  # bypass the stream, whose lock a blocked write would hold at exit
        except OSError, ValueError, AttributeError:  # the stream was replaced or closed
            with suppress(ValueError, AttributeError):
                self._stream.write(data.decode())
            return
        while (start := self._written) < len(data):
            end = data.rfind(b"\n", start, start + select.PIPE_BUF) + 1 or start + select.PIPE_BUF
            self._written += _write_some(descriptor, memoryview(data)[start:end])
        self._written = 0

    def close(self) -> None:
        """Leave the stream open."""
