"""Writes system.log, query.log and error.log as one JSON object per line, using structlog on top of logging.

system.log is also written to standard error in a human-readable form. Its level can be changed at run time. A handler
only formats and queues lines, and a `LogWriter` writes them.
"""

from __future__ import annotations

import logging
import sys
from pathlib import Path

import structlog

from shardforge.adapters.log_sinks import RotatingSink
from shardforge.adapters.log_writer import LogWriter
from shardforge.adapters.standard_streams import QueuedStream

ROOT = "shardforge"
_EARLY = "early"
FILES = {"shardforge.query": "query.log", "shardforge.error": "error.log"}
_CHAIN: list[structlog.typing.Processor] = [
    structlog.stdlib.add_log_level,
    structlog.stdlib.ExtraAdder(allow=["fields"]),
    structlog.processors.TimeStamper(fmt="iso", utc=True),
    structlog.processors.format_exc_info,
]


class _Queued(logging.Handler):
    """A handler that queues formatted lines on a `LogWriter`."""

    def __init__(self, writer: LogWriter, formatter: logging.Formatter) -> None:
        super().__init__()
        self.writer = writer
        self.setFormatter(formatter)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            self.writer.put(f"{self.format(record)}\n".encode(errors="backslashreplace"))
        except Exception:  # noqa: BLE001 - a logging error must not fail the work being logged
            self.handleError(record)


def _file(path: Path, max_bytes: int) -> _Queued:
    writer = LogWriter(path.name, RotatingSink(path, max_bytes))
    writer.put(b"")  # create the file immediately
    processors: list[structlog.typing.Processor] = [
        structlog.stdlib.ProcessorFormatter.remove_processors_meta,
        structlog.processors.JSONRenderer(ensure_ascii=False),
    ]
    return _Queued(writer, structlog.stdlib.ProcessorFormatter(foreign_pre_chain=_CHAIN, processors=processors))


def console(prefix: str = "") -> _Queued:
    """Return a handler for standard error. `prefix` precedes each message, to identify one of several processes."""
    stream = sys.stderr if isinstance(sys.stderr, QueuedStream) else QueuedStream("stderr", sys.stderr)
    return _Queued(stream.writer, logging.Formatter(f"%(asctime)s %(levelname)s {prefix}%(message)s"))


def start_early_logging() -> None:
    """Log to standard error until `LogFiles` exists. A node may wait for its cluster before it has a directory."""
    handler = console()
    handler.name = _EARLY
    logging.getLogger(ROOT).addHandler(handler)


def set_level(level: str) -> None:
    """Change the level of system.log."""
    logging.getLogger(ROOT).setLevel(level.upper())


class LogFiles:
    """Writes the logs to files in a directory until it is closed."""

    def __init__(self, folder: Path, level: str, prefix: str, max_bytes: int) -> None:
        """See `console` for `prefix`."""
        root = logging.getLogger(ROOT)
        root.handlers = [handler for handler in root.handlers if handler.name != _EARLY]
        files = {ROOT: "system.log", **FILES}
        self._handlers = [(logging.getLogger(name), _file(folder / file, max_bytes)) for name, file in files.items()]
        self._handlers.append((root, console(prefix)))
        for logger, handler in self._handlers:
            logger.propagate = False
            logger.setLevel(logging.INFO)
            logger.addHandler(handler)
        set_level(level)
        self.writers = [handler.writer for _, handler in self._handlers]

    def close(self) -> None:
        """Flush the queued lines, waiting for a limited time, and close the files."""
        for logger, handler in self._handlers:
            logger.removeHandler(handler)
            # A server's queued stderr is still used after the node stops.
            if handler.writer is not getattr(sys.stderr, "writer", None):
                handler.writer.close()
