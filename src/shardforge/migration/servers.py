"""A connection to one side of a move. It writes values as the other side does, so that their digests agree."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any, Final, TypeAlias

import psycopg
from psycopg.conninfo import make_conninfo

from shardforge.errors import DatabaseError, NetworkError, QueryError

Say: TypeAlias = Callable[[str], None]

PATIENCE_SECONDS: Final = 120.0
"""So long a server that has answered before may be away."""
BRIEF_SECONDS: Final = 15.0
"""So long a server may answer with errors that pass. A cluster that cannot reach the source says the same."""
RETRY_SECONDS: Final = 0.5
_SETTINGS: Final = (
    "SET datestyle = ISO; SET intervalstyle = postgres; SET extra_float_digits = 3; SET bytea_output = hex;"
    " SET timezone = UTC; SET search_path = ''; SET statement_timeout = 0; SET row_security = off;"
    " SET idle_in_transaction_session_timeout = 0; SET check_function_bodies = off; SET synchronous_commit = local"
)


def error_of(error: psycopg.Error, side: str) -> DatabaseError:
    """A driver's error as one of ours, which says whose it is."""
    said = error.diag
    message = said.message_primary or str(error).strip().partition("\n")[0]
    kind = QueryError if error.sqlstate else NetworkError
    return kind(
        f"{side}: {message}", error.sqlstate or "08006", detail=said.message_detail or "", hint=said.message_hint or ""
    )


class Server:
    """The source or the cluster. Close it."""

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

    def connect(self, **more: Any) -> psycopg.Connection[Any]:
        """Another connection."""
        connection = psycopg.connect(
            self.dsn, autocommit=True, connect_timeout=10, client_encoding="UTF8", prepare_threshold=None, **more
        )
        connection.execute(_SETTINGS)
        return connection

    def close(self) -> None:
        """End the connection."""
        self.connection.close()

    @property
    def dsn_with_password(self) -> str:
        """The connection string by which another server can connect, wherever the password has come from."""
        used = self.connection.pgconn.used_password
        info = self.connection.info
        return make_conninfo(self.dsn, user=info.user, dbname=info.dbname, password=info.password if used else None)

    def rows(self, text: str, parameters: Sequence[object] | None = None) -> list[tuple[Any, ...]]:
        """Run a statement that does no harm if it runs twice. Raises DatabaseError."""
        began = time.monotonic()
        while True:
            try:
                if self.connection.closed:
                    self.connection = self.connect()
                cursor = self.connection.execute(text.encode(), parameters)
                return cursor.fetchall() if cursor.description is not None else []
            except psycopg.Error as error:
                lasting = error.sqlstate and not error.sqlstate.startswith(("08", "40", "57P", "25006"))
                patience = PATIENCE_SECONDS if self.connection.closed else 0 if lasting else BRIEF_SECONDS
                if time.monotonic() - began >= patience:
                    raise error_of(error, self.side) from None
            time.sleep(RETRY_SECONDS)

    def value(self, text: str, parameters: Sequence[object] | None = None) -> Any:
        """The first value of a query's first row; None if it has no rows."""
        return next((row[0] for row in self.rows(text, parameters)), None)
