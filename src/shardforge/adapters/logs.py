"""system.log, query.log and error.log: one JSON object a line, by structlog over logging.

audit.log gets its lines as they are, and exists from the first of them on.
system.log also goes to standard error in a form for people. The level can be changed while running.
"""

from __future__ import annotations

import logging
import sys
from logging.handlers import WatchedFileHandler
from pathlib import Path

import structlog

ROOT = "shardforge"
AUDIT = "shardforge.audit"
_EARLY = "early"
FILES = {"shardforge.query": "query.log", "shardforge.error": "error.log"}
_CHAIN: list[structlog.typing.Processor] = [
    structlog.stdlib.add_log_level,
    structlog.stdlib.ExtraAdder(allow=["fields"]),
    structlog.processors.TimeStamper(fmt="iso", utc=True),
    structlog.processors.format_exc_info,
]


class _BoundedFile(WatchedFileHandler):
    """A file that gets the ending `.1` when it has `max_bytes`, unless that is 0. Others may move it away too."""

    def __init__(self, path: Path, max_bytes: int, *, delay: bool = False) -> None:
        super().__init__(path, encoding="utf-8", delay=delay)
        self._path = path
        self._max_bytes = max_bytes

    def emit(self, record: logging.LogRecord) -> None:
        try:
            if self._max_bytes and self._path.exists() and self._path.stat().st_size >= self._max_bytes:
                self._path.replace(f"{self._path}.1")
            super().emit(record)
        except OSError:  # a log must not fail the work that it tells of
            self.handleError(record)


def _handler(path: Path, max_bytes: int) -> logging.Handler:
    handler = _BoundedFile(path, max_bytes)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=_CHAIN,
            processors=[
                structlog.stdlib.ProcessorFormatter.remove_processors_meta,
                structlog.processors.JSONRenderer(ensure_ascii=False),
            ],
        )
    )
    return handler


def console(name: str = "") -> logging.Handler:
    """For standard error. `name` stands before each line: of one of several processes."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(logging.Formatter(f"%(asctime)s %(levelname)s {name}%(message)s"))
    return handler


def speak_early() -> None:
    """Write to standard error until `open_logs`: a node may wait for its cluster before it has a folder."""
    handler = console()
    handler.name = _EARLY
    logging.getLogger(ROOT).addHandler(handler)


def open_logs(folder: Path, level: str, name: str = "", max_bytes: int = 0) -> list[logging.Handler]:
    """Start writing the logs into `folder`; the handlers are for `close_logs`. `name`: see `console`."""
    root = logging.getLogger(ROOT)
    root.propagate = False
    root.handlers = [handler for handler in root.handlers if handler.name != _EARLY]
    handlers = [_handler(folder / "system.log", max_bytes), console(name)]
    for handler in handlers:
        root.addHandler(handler)
    files = {name: _handler(folder / file, max_bytes) for name, file in FILES.items()}
    # With a bound, a user could push the lines about one statement out by running many others.
    files[AUDIT] = _BoundedFile(folder / "audit.log", 0, delay=True)
    for name, handler in files.items():
        logger = logging.getLogger(name)
        logger.propagate = False
        logger.setLevel(logging.INFO)
        logger.addHandler(handler)
        handlers.append(handler)
    set_level(level)
    return handlers


def set_level(level: str) -> None:
    """Change the level of system.log."""
    logging.getLogger(ROOT).setLevel(level.upper())


def close_logs(handlers: list[logging.Handler]) -> None:
    """Flush and close."""
    for name in (ROOT, AUDIT, *FILES):
        logger = logging.getLogger(name)
        for handler in handlers:
            logger.removeHandler(handler)
    for handler in handlers:
        handler.close()
