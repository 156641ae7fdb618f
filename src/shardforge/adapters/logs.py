"""system.log, query.log and error.log: one JSON object a line, by structlog over logging.

system.log also goes to standard error in a form for people. The level can be changed while running.
A handler only formats and queues its lines. A `LogWriter` writes them.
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
    """Hands the lines to a writer."""

    def __init__(self, writer: LogWriter, formatter: logging.Formatter) -> None:
        super().__init__()
        self.writer = writer
        self.setFormatter(formatter)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            self.writer.put(f"{self.format(record)}\n".encode(errors="backslashreplace"))
        except Exception:  # noqa: BLE001 - a log must not fail the work that it reports
            self.handleError(record)


def _file(path: Path, max_bytes: int) -> _Queued:
    writer = LogWriter(path.name, RotatingSink(path, max_bytes))
    writer.put(b"")  # the file exists from the start
    processors: list[structlog.typing.Processor] = [
        structlog.stdlib.ProcessorFormatter.remove_processors_meta,
        structlog.processors.JSONRenderer(ensure_ascii=False),
    ]
    return _Queued(writer, structlog.stdlib.ProcessorFormatter(foreign_pre_chain=_CHAIN, processors=processors))


def console(prefix: str = "") -> _Queued:
    """A handler for standard error. `prefix` stands before each line, and names one of several processes."""
    stream = sys.stderr if isinstance(sys.stderr, QueuedStream) else QueuedStream("stderr", sys.stderr)
    return _Queued(stream.writer, logging.Formatter(f"%(asctime)s %(levelname)s {prefix}%(message)s"))


def speak_early() -> None:
    """Write to standard error until there are `LogFiles`: a node may wait for its cluster before it has a folder."""
    handler = console()
    handler.name = _EARLY
    logging.getLogger(ROOT).addHandler(handler)


def set_level(level: str) -> None:
    """Change the level of system.log."""
    logging.getLogger(ROOT).setLevel(level.upper())


class LogFiles:
    """Writes the logs into a folder until it is closed."""

    def __init__(self, folder: Path, level: str, prefix: str, max_bytes: int) -> None:
        """`prefix`: see `console`."""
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
        """Write the last lines, unless that takes long, and close the files."""
        for logger, handler in self._handlers:
            logger.removeHandler(handler)
            if handler.writer is not getattr(sys.stderr, "writer", None):  # a server's stream outlives its node
                handler.writer.close()
