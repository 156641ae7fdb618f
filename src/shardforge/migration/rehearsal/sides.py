"""Runs *samples*, the logged statements that a rehearsal replays, on either the source or the cluster.

Each sample runs with the role and settings of its logged session, in a read-only transaction that is rolled back.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from contextlib import contextmanager
from select import select
from typing import Final, NamedTuple

import psycopg
from psycopg.pq import DiagnosticField, TransactionStatus
from psycopg.pq.abc import PGresult

from shardforge.errors import NetworkError
from shardforge.migration.rehearsal.answers import Answer
from shardforge.migration.rehearsal.identities import role_settings
from shardforge.migration.rehearsal.sessions import IDENTITIES, affects_results
from shardforge.migration.rehearsal.workload import GREETING, Sample
from shardforge.migration.servers import PATIENCE_SECONDS, Server
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal

BEGIN: Final = "BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY"
TIMED_OUT: Final = "57014"
ROWS_MAX: Final = 100_000
_BYTES_MAX: Final = 32 << 20
_LIMITS: Final = (
    "SET default_transaction_read_only = on; SET lock_timeout = '1s'; SET max_parallel_workers_per_gather = 0;"
    " SET standard_conforming_strings = on"
)
_LOCKED: Final = """
    SELECT format('%%I.%%I', nspname, relname), relkind, coalesce(amname, '')
    FROM pg_locks JOIN pg_class c ON c.oid = relation JOIN pg_namespace n ON n.oid = relnamespace
        LEFT JOIN pg_am a ON a.oid = relam WHERE pid = %s ORDER BY 1"""
_VIEW: Final = """
    SELECT pg_catalog.pg_get_viewdef(oid) FROM pg_catalog.pg_class
    WHERE oid OPERATOR(pg_catalog.=) pg_catalog.to_regclass($1) AND relkind OPERATOR(pg_catalog.=) 'v'"""
"""The query for a view's definition.

Its names are fully qualified, because it runs with a logged session's search path, which could shadow them.
"""


class Relation(NamedTuple):
    """A table, view, sequence or index that a query has opened."""

    name: str
    kind: str
    method: str


class Side:
    """A connection for running samples on the source or the cluster. The caller must close it."""

    def __init__(self, server: Server, timeout_seconds: float, *, rests: bool) -> None:
        """With `rests`, each statement is followed by an equally long pause, so the server is at most half busy."""
        self.server, self.timeout_seconds = server, timeout_seconds
        self.snapshot = ""
        """The exported snapshot that samples read, or "" for the latest data."""
        self._throttles, self._resume_at = rests, 0.0
        self._role_settings = {
            role: {name: value for name, value in settings.items() if affects_results(name) and name not in IDENTITIES}
            for role, settings in role_settings(server).items()
        }
        self._connection = server.connect()
        # Use the server's defaults, as the application does.
        self._connection.execute(f"RESET ALL; {GREETING}; {_LIMITS}")
        self.round_trip_seconds = min(self.run(Sample("SELECT")).seconds for _ in range(5))

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    def run(self, sample: Sample, *, patience_seconds: float = 0.0) -> Answer:
        """Run a statement. Its timeout is the larger of the side's timeout and `patience_seconds`."""
        with self._transaction(sample, patience_seconds) as error:
            return error or self._execute(sample)

    def plan(self, sample: Sample) -> Answer:
        """Return the EXPLAIN output for a statement."""
        return self.run(sample._replace(text=f"EXPLAIN {sample.text}"))

    def parse(self, sample: Sample) -> Answer:
        """Prepare a statement, so that the server parses it and resolves its names."""
        with self._transaction(sample) as error:
            if error is None:
                self._connection.pgconn.send_prepare(b"", sample.text.encode(), sample.types or None)
            return error or self._answer()

    def relations(self, sample: Sample) -> list[Relation]:
        """Run a query, and infer from its locks which relations it read, including inside functions."""
        with self._transaction(sample) as error:
            if error is None:
                self._execute(sample)
            return [Relation(*row) for row in self.server.rows(_LOCKED, [self._connection.info.backend_pid])]

    def view(self, sample: Sample, schema: str, name: str) -> str | None:
        """Return the query of the view that a name resolves to in the sample's session, or None."""
        written = ".".join(quote_identifier(part) for part in (schema, name) if part)
        rows = self.run(Sample(_VIEW, (written,), sample.user, sample.settings)).rows
        return rows[0][0] if rows else None

    @contextmanager
    def _transaction(self, sample: Sample, patience_seconds: float = 0.0) -> Iterator[Answer | None]:
        """Open a transaction with the sample's settings. Yields the error if they were rejected, or else None."""
        logged = dict(sample.settings)
        timeout_ms = math.ceil(1000 * max(self.timeout_seconds, patience_seconds))
        fixed = {"statement_timeout": str(timeout_ms), "role": logged.pop("role", sample.user or "none")}
        time.sleep(max(self._resume_at - time.monotonic(), 0))
        began, connection = time.monotonic(), self._connection
        try:
            connection.execute(BEGIN)
            if self.snapshot:
                connection.execute(f"SET TRANSACTION SNAPSHOT {quote_literal(self.snapshot)}".encode())
            answer = self._set(self._role_settings.get(sample.user, {}) | fixed)
            if logged and not answer.sqlstate:  # after the role is set, so that the server checks its privileges
                answer = self._set(logged)
            yield answer if answer.sqlstate else None
        finally:
            if connection.info.transaction_status == TransactionStatus.ACTIVE:  # interrupted by the user
                connection.cancel_safe()
            elif not connection.closed:
                connection.execute("ROLLBACK")
        if self._throttles:
            self._resume_at = 2 * time.monotonic() - began

    def _set(self, settings: dict[str, str]) -> Answer:
        calls = (f"pg_catalog.set_config({quote_literal(a)}, {quote_literal(b)}, true)" for a, b in settings.items())
        return self._execute(Sample(f"SELECT {', '.join(calls)}"))

    def _execute(self, sample: Sample) -> Answer:
        """Execute through libpq directly, because psycopg's cursors choose parameter types and buffer all rows."""
        values = [None if value is None else value.encode() for value in sample.parameters]
        wire, began = self._connection.pgconn, time.perf_counter()
        wire.send_query_params(sample.text.encode(), values, sample.types or None)
        wire.set_single_row_mode()
        answer = self._answer()
        answer.seconds = time.perf_counter() - began
        return answer

    def _answer(self) -> Answer:
        answer, size = Answer(), 0
        while (result := self._next_result()) is not None:
            positions = range(result.nfields)
            if result.error_message:
                answer.sqlstate = _text(result.error_field(DiagnosticField.SQLSTATE)) or ""
                answer.message = _text(result.error_field(DiagnosticField.MESSAGE_PRIMARY)) or ""
                if not answer.sqlstate:
                    raise psycopg.OperationalError(result.error_message.decode(errors="replace"))
            elif not result.ntuples:
                answer.columns = [(_text(result.fname(at)) or "", result.ftype(at)) for at in positions]
            elif len(answer.rows) < ROWS_MAX and size < _BYTES_MAX:
                answer.rows.append(tuple(_text(result.get_value(0, at)) for at in positions))
                size += sum(len(value) for value in answer.rows[-1] if value)
            else:
                answer.is_whole = False
        return answer

    def _next_result(self) -> PGresult | None:
        wire = self._connection.pgconn
        while (unsent := wire.flush()) or wire.is_busy():
            seconds = PATIENCE_SECONDS + 30 * self.timeout_seconds
            if not any(select([wire.socket], [wire.socket] * unsent, [], seconds)):
                raise NetworkError(f"{self.server.side} is not responding", "08006")
            wire.consume_input()
        return wire.get_result()


def _text(data: bytes | None) -> str | None:
    return None if data is None else data.decode(errors="replace")
