"""Queues a server's standard output and error, so that a slow reader cannot block the process.

This also covers output that bypasses the logs: warnings, the event loop's own reports, and crash tracebacks.
"""

from __future__ import annotations

import io
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TextIO

from shardforge.adapters.log_sinks import StreamSink
from shardforge.adapters.log_writer import LogWriter, drain_all


class QueuedStream(io.TextIOBase):
    """A text stream whose `write` and `flush` never block."""

    encoding = "utf-8"
    errors = "backslashreplace"

    def __init__(self, name: str, stream: TextIO) -> None:
        self.writer = LogWriter(name, StreamSink(stream))
        self._stream = stream

    def write(self, text: str) -> int:
        """Queue text for writing."""
        self.writer.put(str.encode(text, self.encoding, self.errors))  # click expects a TypeError for bytes
        return len(text)

    def writable(self) -> bool:
        """Return True."""
        return True

    def fileno(self) -> int:
        """The descriptor, for child processes."""
        return self._stream.fileno()


@contextmanager
def queued_standard_streams() -> Iterator[None]:
    """Replace both streams, and drain them on exit.

    They stay replaced, so that a late message cannot block the exit.
    """
    sys.stdout, sys.stderr = QueuedStream("stdout", sys.stdout), QueuedStream("stderr", sys.stderr)
    try:
        yield
    finally:
        drain_all()
