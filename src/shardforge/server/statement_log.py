"""Records the metrics, statistics and log entries of statements, for all protocols."""

from __future__ import annotations

import logging
from typing import Any, Final

from shardforge.errors import DatabaseError, Reaction
from shardforge.ports import Clock
from shardforge.scheduler.yielding import run_to_end
from shardforge.server.redaction import logged_message, redacted
from shardforge.server.statement_texts import query_id_and_text
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.routines.conditions import standard_states
from shardforge.sql.session.commands.examples import example_of
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.session import Session
from shardforge.telemetry import execution_paths
from shardforge.telemetry.counters import Telemetry
from shardforge.telemetry.spans import Span, Tracing
from shardforge.telemetry.statement_metrics import Identity
from shardforge.telemetry.statement_tallies import Tally

_DDL_PREFIXES: Final = (
    *("create", "alter", "drop", "grant", "rename", "comment", "define", "reassign", "refresh", "cluster"),
    *("indexstmt", "viewstmt", "rulestmt", "compositetypestmt", "selectstmt"),
)
"""The prefixes of the statement kinds that log_statement treats as ddl. A "selectstmt" is SELECT INTO."""
_MODIFYING: Final = ("insert", "update", "delete", "merge", "truncate")

error_log = logging.getLogger("shardforge.error")
query_log = logging.getLogger("shardforge.query")
_STANDARD_STATES = standard_states()


class StatementLog:
    """Records metrics, spans, statements and errors.

    A statement's constants are kept only in the example that is stored with its statistics (`Tally`) for later
    planning, and that example is never shown.
    """

    def __init__(self, telemetry: Telemetry, clock: Clock) -> None:
        self.telemetry = telemetry
        self.tracing: Tracing | None = None
        self._clock = clock

    def done(self, session: Session, prepared: Prepared, seconds: float, tag: str, traceparent: str = "") -> None:
        """Count a statement, and log it if it is slow or log_statement requires it."""
        kind, settings = prepared.kind, session.settings
        self.telemetry.statement_done(kind, seconds)
        session.worked(int(seconds * 1e6))
        session.note_answer(prepared)
        # The response has already been sent, so slow work below must use `run_to_end`. If that work aborted the fast
        # path, the general path would send a second response.
        tally = (prepared if prepared.origin is None else prepared.origin).tally
        if tally is None or tally.dropped or tally.user != settings.user_oid:
            tally = run_to_end(self._tally, session, prepared)
        tally.count(seconds, tag, session.take_keys_read())
        if self.tracing is not None and self.tracing.samples(session.query, traceparent):
            self._record(self.tracing, session, kind, self._clock.wall_us() - int(seconds * 1e6), "")
        slow = seconds >= settings.slow_seconds
        if slow or (settings.logs_statements and _is_logged(session, _executed(session, prepared))):
            duration = {"milliseconds": round(seconds * 1000, 3)}
            run_to_end(_write, "slow statement" if slow else "statement", session, kind, prepared.text, duration)

    def _record(self, tracing: Tracing, session: Session, kind: str, start_us: int, sqlstate: str) -> None:
        parent, end_us = tracing.parent, self._clock.wall_us()  # other statements may finish during the redaction
        text = run_to_end(redacted, session.query)
        tracing.record(Span(kind, text, 1000 * start_us, 1000 * end_us, sqlstate, parent))

    def _tally(self, session: Session, prepared: Prepared) -> Tally:
        settings, counted = session.settings, _executed(session, prepared)
        query_id, text = query_id_and_text(counted.text, planned=counted.executable is not None)
        identity = Identity(settings.user_oid, session.database, query_id)
        tally = self.telemetry.statements.tally(identity, text, settings.search_path)
        path = execution_paths.ORDINARY if counted.executable is None else counted.executable.way
        tally.by_key = path in (execution_paths.READ_BY_KEY, execution_paths.ONE_ROW) and counted.kind != "insert"
        planned = counted.origin or counted
        if counted is prepared or planned.miss or tally.example is None:  # an EXECUTE reaches this on every run
            example = example_of(session, counted)
            if example is not None:
                self.telemetry.statements.keep_example(tally, example)
        if planned.miss:
            tally.misses[planned.miss] = tally.misses.get(planned.miss, 0) + 1
            planned.miss = ""
        if counted is prepared:
            planned.tally = tally
        return tally

    def failed(self, session: Session, kind: str, error: DatabaseError, traceparent: str = "") -> None:
        """Count a failed statement, and log its error."""
        self.telemetry.statement_failed(kind, error.sqlstate, is_standard=error.sqlstate in _STANDARD_STATES)
        session.count_failure(error)
        session.take_keys_read()  # reset the count, or the next statement would be charged for these keys
        if session.state == "active":
            session.worked(max(self._clock.wall_us() - session.state_us, 0))
        if self.tracing is not None and self.tracing.samples(session.query, traceparent):
            self._record(self.tracing, session, kind, session.statement_us, error.sqlstate)
        if session.settings.logs_statements and _is_logged_kind(session, kind):
            _write("statement", session, kind, session.query, {"sqlstate": error.sqlstate})
        self.error(error, session)

    def error(self, error: DatabaseError, who: Any) -> None:
        """Log an error with the message that the client receives. `who` is a session, or what is known of a client."""
        severe, origin = error.reaction is Reaction.INTERNAL, getattr(who, "origin", None)
        error_log.log(
            logging.ERROR if severe else logging.WARNING,
            logged_message(str(error), getattr(who, "query", "")),
            exc_info=error if severe else None,
            extra={
                "fields": {
                    "sqlstate": error.sqlstate,
                    "detail": error.detail,
                    "hint": error.hint,
                    "user": getattr(who, "user", ""),
                    "database": getattr(who, "database", ""),
                    "client": "" if origin is None else origin.host,
                    "statement": redacted(getattr(who, "query", "")),
                }
            },
        )


def _executed(session: Session, prepared: Prepared) -> Prepared:
    """Return the statement that an EXECUTE runs. Any other statement is returned unchanged."""
    if prepared.kind != "executestmt":
        return prepared
    return session.prepared.get(prepared.node["ExecuteStmt"]["name"], prepared)


def _is_logged_kind(session: Session, kind: str) -> bool:
    level = session.settings.show("log_statement")
    return level == "all" or kind.startswith(_DDL_PREFIXES) or (level == "mod" and kind.startswith(_MODIFYING))


def _is_logged(session: Session, prepared: Prepared) -> bool:
    writes = any(use.mode is TableLockMode.ROW_EXCLUSIVE for use in prepared.locks)
    loads = bool(prepared.node.get("CopyStmt", {}).get("is_from"))
    return _is_logged_kind(session, "insert" if writes or loads else prepared.kind)


def _write(event: str, session: Session, kind: str, text: str, more: dict[str, Any]) -> None:
    fields = {
        "user": session.user,
        "database": session.database,
        "client": session.origin.host,
        "process": session.process_id,
        "kind": kind,
        "statement": redacted(text),
    }
    query_log.info(event, extra={"fields": fields | more})
