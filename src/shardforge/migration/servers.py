"""Connects to one side of a migration (the source or the cluster), and retries after transient errors.

Both sides use the same output formats for values, so that hashes of their rows are comparable.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any, Final

import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from shardforge.config import libpq
from shardforge.config.values import is_loopback
from shardforge.errors import DatabaseError, NetworkError, QueryError
from shardforge.sql.catalog.quoting import quote_literal
from shardforge.sql.catalog.replication.connections import UNHINDERED

type Say = Callable[[str], None]
type Connection = psycopg.Connection[Any]
SOURCE: Final = "the source"

PATIENCE_SECONDS: Final = 120.0
"""The maximum time to wait for a server that was reachable earlier to come back."""
TRANSIENT_SECONDS: Final = 15.0
"""The maximum time to retry transient errors. A cluster that cannot reach the source returns such errors too."""
RETRY_SECONDS: Final = 0.5
POLL_SECONDS: Final = 0.02
TEXT_FORMS: Final = (
    "SET datestyle = ISO",
    "SET intervalstyle = postgres",
    "SET extra_float_digits = 3",
    "SET bytea_output = hex",
    "SET timezone = UTC",
    "SET search_path = ''",
)
_SETTINGS: Final = (
    f"SET application_name = 'shardforge migrate'; {'; '.join(TEXT_FORMS)};"
    " SET check_function_bodies = off; SET synchronous_commit = local"
)
_WITHOUT_EVENT_TRIGGERS: Final = (
    "SELECT set_config('event_triggers', 'off', false) WHERE current_setting('is_superuser') = 'on'"
)
"""The migrated event triggers must not reject the migration's own DDL, or add rows that the source lacks."""


def is_passing(sqlstate: str | None) -> bool:
    """Whether an error may be transient, as after a restart or the loss of a node."""
    return not sqlstate or sqlstate.startswith(("08", "40", "57P", "25006"))


def reason_of(error: psycopg.Error) -> str:
    """Return a driver error's message as a single line."""
    return (error.diag.message_primary or str(error)).strip().partition("\n")[0]


def error_of(error: psycopg.Error, side: str) -> DatabaseError:
    """Convert a driver error to a DatabaseError whose message names the side that it came from."""
    said, message = error.diag, reason_of(error)
    kind = QueryError if error.sqlstate else NetworkError
    return kind(
        f"{side}: {message}", error.sqlstate or "08006", detail=said.message_detail or "", hint=said.message_hint or ""
    )


class Server:
    """A connection to the source or the cluster. The caller must close it."""

    def __init__(self, side: str, dsn: str) -> None:
        """Raises DatabaseError."""
        self.side = side
        try:
            self.dsn = make_conninfo(dsn)
        except psycopg.Error:
            raise QueryError(f"{side}: invalid connection string syntax", "42601") from None
        try:
            self.connection = self.connect()
        except psycopg.Error as error:
            raise error_of(error, side) from None

    def connect(self, **more: Any) -> Connection:
        """Open an additional connection with the migration's settings."""
        connection = self.connect_with_defaults(prepare_threshold=None, **more)
        try:
            connection.execute(f"{_SETTINGS}; {UNHINDERED}")
            if self.side != SOURCE:
                connection.execute(_WITHOUT_EVENT_TRIGGERS)
        except BaseException:
            connection.close()
            raise
        return connection

    def connect_with_defaults(self, **more: Any) -> Connection:
        """Open a connection with the default settings that an application would get."""
        return libpq.connect(
            self.dsn,
            is_foreign=self.side == SOURCE,
            autocommit=True,
            connect_timeout=10,
            client_encoding="UTF8",
            **more,
        )

    def connection_literal(self, dsn: str) -> str:
        """Quote a subscription's connection string for use in a statement to this server.

        Raises QueryError: 28000 if its password would cross a network unencrypted, 42601.
        """
        try:
            has_password = "password" in conninfo_to_dict(dsn)
        except psycopg.Error:
            raise QueryError("invalid connection string syntax", "42601") from None
        address = self.connection.info.hostaddr  # empty for a Unix socket
        if has_password and address and not is_loopback(address) and not self.connection.pgconn.ssl_in_use:
            remedy = f"Connect to {self.side} over TLS or loopback"
            raise QueryError(f"the subscription's password would reach {self.side} unencrypted. {remedy}", "28000")
        return quote_literal(dsn)

    def close(self) -> None:
        """Close the connection."""
        self.connection.close()

    @property
    def version(self) -> int:
        """The major version."""
        return self.connection.info.server_version // 10000

    @property
    def dsn_with_password(self) -> str:
        """A connection string for use by another server. It includes the password, wherever libpq found it."""
        used = self.connection.pgconn.used_password
        info = self.connection.info
        return make_conninfo(self.dsn, user=info.user, dbname=info.dbname, password=info.password if used else None)

    def rows(self, text: str, parameters: Sequence[object] | None = None) -> list[tuple[Any, ...]]:
        """Run an idempotent statement, retrying on transient errors. Raises DatabaseError."""
        began = time.monotonic()
        while True:
            try:
                if self.connection.closed:
                    self.connection = self.connect()
                cursor = self.connection.execute(text.encode(), parameters)
                return cursor.fetchall() if cursor.description is not None else []
            except psycopg.Error as error:
                is_permanent = not is_passing(error.sqlstate)
                timeout = PATIENCE_SECONDS if self.connection.closed else 0 if is_permanent else TRANSIENT_SECONDS
                if time.monotonic() - began >= timeout:
                    raise error_of(error, self.side) from None
            time.sleep(RETRY_SECONDS)

    def value(self, text: str, parameters: Sequence[object] | None = None) -> Any:
        """The first value of a query's first row; None if it has no rows."""
        return next((row[0] for row in self.rows(text, parameters)), None)

    def refusal(self, text: str) -> str:
        """Run statements and roll them back. Returns the error message, or "" if they succeed."""
        try:
            with self.connection.transaction(force_rollback=True):
                self.connection.execute(text.encode())
        except psycopg.Error as error:
            if self.connection.closed:
                raise
            return reason_of(error)
        return ""

    def subscribes(self, name: str) -> bool:
        """Whether the database has this subscription."""
        here = "pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE datname = current_database()"
        return bool(self.rows(f"SELECT FROM {here} AND subname = %s", [name]))

    def slot_name(self, prefix: str) -> str:
        """Return a slot name that is unique to this database. Slot names are shared by the whole server."""
        return f"{prefix}_{self.value('SELECT oid FROM pg_database WHERE datname = current_database()')}"

    def has_slot(self, name: str) -> bool:
        """Whether the slot exists and has not lost its WAL."""
        usable = "wal_status IS DISTINCT FROM 'lost'"
        return bool(self.rows(f"SELECT FROM pg_replication_slots WHERE slot_name = %s AND {usable}", [name]))

    def drop_slot(self, name: str) -> None:
        """Drop a slot if it exists, first waiting briefly for a recently stopped consumer to disconnect."""
        deadline = time.monotonic() + TRANSIENT_SECONDS
        while (
            active := self.value("SELECT active FROM pg_replication_slots WHERE slot_name = %s", [name])
        ) is not None:
            if active and time.monotonic() < deadline:
                time.sleep(POLL_SECONDS)
            else:
                self.rows("SELECT pg_drop_replication_slot(%s)", [name])
