"""The metrics and the log of statements, whichever protocol they came by."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

from shardforge.config import Config
from shardforge.errors import DatabaseError, Reaction
from shardforge.ports import Clock
from shardforge.server.redaction import redacted
from shardforge.sql.session.session import Session
from shardforge.telemetry import Telemetry

error_log = logging.getLogger("shardforge.error")
query_log = logging.getLogger("shardforge.query")


class StatementLog:
    """Metrics, spans, slow statements and errors. Constants never get into them."""

    def __init__(self, config: Config, telemetry: Telemetry, clock: Clock) -> None:
        self.telemetry = telemetry
        self.record_span: Callable[[str, str, int, int, str], None] | None = None
        """Set when tracing is on: (kind, statement without its constants, start and end in nanoseconds since 1970,
        SQLSTATE if it failed)."""
        self._clock = clock
        self._slow_seconds = config.sql.slow_statement_ms / 1000

    def done(self, session: Session, kind: str, seconds: float) -> None:
        """Count a statement, and write down a slow one."""
        self.telemetry.statement_done(kind, seconds)
        if self.record_span is not None:
            end_ns = self._clock.wall_us() * 1000
            self.record_span(kind, redacted(session.query), end_ns - int(seconds * 1e9), end_ns, "")
        if 0 <= self._slow_seconds <= seconds:
            query_log.info(
                "slow statement",
                extra={
                    "fields": {
                        "user": session.user,
                        "database": session.database,
                        "process": session.process_id,
                        "milliseconds": round(seconds * 1000, 3),
                        "kind": kind,
                        "statement": redacted(session.query),
                    }
                },
            )

    def failed(self, session: Session, kind: str, error: DatabaseError) -> None:
        """Count a statement that failed, and write down why."""
        self.telemetry.statement_failed(kind, error.sqlstate)
        if self.record_span is not None:
            end_ns = self._clock.wall_us() * 1000
            self.record_span(kind, redacted(session.query), session.statement_us * 1000, end_ns, error.sqlstate)
        self.error(error, session)

    def error(self, error: DatabaseError, who: Any) -> None:
        """Write an error down with the words that the client gets. `who`: a session, or what is known of a client."""
        severe = error.reaction is Reaction.INTERNAL
        error_log.log(
            logging.ERROR if severe else logging.WARNING,
            str(error),
            exc_info=error if severe else None,
            extra={
                "fields": {
                    "sqlstate": error.sqlstate,
                    "detail": error.detail,
                    "hint": error.hint,
                    "user": getattr(who, "user", ""),
                    "database": getattr(who, "database", ""),
                    "statement": redacted(getattr(who, "query", "")),
                }
            },
        )
