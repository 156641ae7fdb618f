"""A server's standard output and error, queued, so that nothing in the process waits for their reader.

This covers what bypasses the logs too: warnings, the event loop's own reports, and the traceback of a crash.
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
        """Queue a text."""
        self.writer.put(str.encode(text, self.encoding, self.errors))  # click expects a TypeError for bytes
        return len(text)

    def writable(self) -> bool:
        """Always."""
        return True

    def fileno(self) -> int:
        """The descriptor, for child processes."""
        return self._stream.fileno()


@contextmanager
def queued_standard_streams() -> Iterator[None]:
    """Replace both streams, and drain them at the end. They stay replaced: a last message must not block the exit."""
    sys.stdout, sys.stderr = QueuedStream("stdout", sys.stdout), QueuedStream("stderr", sys.stderr)
    try:
        yield
    finally:
        drain_all()
