"""Takes snapshots on both sides that contain the same transactions, while the source accepts writes.

Creating a replication slot is the only way to learn the exact WAL position of a PostgreSQL snapshot. So the
subscription is paused, the source creates a temporary slot, and the subscription advances to that slot's position. The
cluster takes its snapshot at that point.
"""

from __future__ import annotations

import secrets
import time
from contextlib import ExitStack, closing
from typing import Any, Final

import psycopg

from shardforge.errors import QueryError
from shardforge.migration.rehearsal.sides import BEGIN, Side
from shardforge.migration.rehearsal.workload import Sample
from shardforge.migration.servers import error_of
from shardforge.sql.catalog.quoting import quote_identifier

CATCH_UP_SECONDS: Final = 60.0
_TICK_SECONDS: Final = 0.05
_SUBSCRIPTIONS: Final = """
    SELECT subname, subenabled, subslotname, subpublications
    FROM pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE datname = current_database() ORDER BY 1"""
_REPLICATED_TABLES: Final = """
    SELECT format('%%I.%%I', schemaname, tablename) FROM pg_publication_tables JOIN pg_publication USING (pubname)
    WHERE pubname = ANY (%s) AND pubinsert AND pubupdate AND pubdelete"""
_DIGEST: Final = "SELECT count(*), sum(('x' || left(md5(ROW(t.*)::text), 15))::bit(60)::int8) FROM ONLY {} t"
_FORMATS: Final = (("timezone", "UTC"), ("datestyle", "ISO"), ("intervalstyle", "postgres"), ("bytea_output", "hex"))
_WITHOUT_USER_CODE: Final = (("search_path", ""), ("row_security", "off"))
"""Settings that keep user code from running while a table is hashed with the rehearsing user's own privileges."""


class Snapshots:
    """A pair of snapshots that the two sides read from until `close` is called."""

    def __init__(self, source: Side, cluster: Side) -> None:
        self.is_moving = False
        self.obstacle = ""
        """The reason why matching snapshots could not be taken during a migration."""
        self._source, self._cluster = source, cluster
        self._is_equal: dict[str, bool] = {}
        self._held = ExitStack()

    def take(self) -> None:
        """Take matching snapshots if a subscription makes that possible. Otherwise snapshot the latest data."""
        source, cluster = self._source, self._cluster
        slots = source.server.rows("SELECT slot_name FROM pg_replication_slots WHERE database = current_database()")
        if found := [row for row in cluster.server.rows(_SUBSCRIPTIONS) if (row[2],) in slots]:
            name, enabled, _, publications = found[0]
            self.is_moving = True
            try:
                if not enabled:
                    raise QueryError("the subscription is disabled", "55000")
                self._align(quote_identifier(name))
            except psycopg.Error as error:
                self.obstacle = error_of(error, "a server returned an error").message
            except QueryError as error:
                self.obstacle = error.message
            else:
                self._is_equal = {table: True for (table,) in source.server.rows(_REPLICATED_TABLES, [publications])}
                return
        self._export(source)
        self._export(cluster)

    def close(self) -> None:
        """Release the snapshots, so that both sides read the latest data again."""
        self._source.snapshot = self._cluster.snapshot = ""
        self._held.close()

    def is_equal(self, table: str) -> bool:
        """Whether a table is known to have the same rows in both snapshots."""
        if table not in self._is_equal:
            digest = Sample(_DIGEST.format(table), settings=_FORMATS + _WITHOUT_USER_CODE)
            there = self._source.run(digest)
            self._is_equal[table] = not there.sqlstate and there.rows == self._cluster.run(digest).rows
        return self._is_equal[table]

    def _export(self, side: Side) -> None:
        holder = self._held.enter_context(closing(side.server.connect()))
        holder.execute(BEGIN)
        [side.snapshot] = _row(holder, "SELECT pg_catalog.pg_export_snapshot()")

    def _align(self, subscription: str) -> None:
        slot = f"shardforge_rehearsal_{secrets.token_hex(4)}"
        holder = self._held.enter_context(closing(self._source.server.connect(replication="database")))
        holder.execute("SET lock_timeout = '8s'")  # creating a slot waits for transactions that are writing
        with closing(self._cluster.server.connect(replication="database")) as control:
            _row(control, f"PAUSE_SUBSCRIPTION {subscription} 0/0")
            try:
                created = _row(holder, f"CREATE_REPLICATION_SLOT {slot} TEMPORARY LOGICAL pgoutput EXPORT_SNAPSHOT")
                self._held.callback(holder.execute, f"DROP_REPLICATION_SLOT {slot}".encode())
                _, position, self._source.snapshot, _ = created
                _reach(control, subscription, position)
                self._export(self._cluster)
                _reach(control, subscription, position)  # the pause may have expired before the snapshot was taken
            finally:
                control.execute(f"RESUME_SUBSCRIPTION {subscription}".encode())


def _reach(control: psycopg.Connection[Any], subscription: str, position: str) -> None:
    end = time.monotonic() + CATCH_UP_SECONDS
    while (state := _row(control, f"PAUSE_SUBSCRIPTION {subscription} {position}")[0]) != "at":
        if state == "beyond":
            raise QueryError("the subscription did not stay paused", "55000")
        if time.monotonic() > end:
            raise QueryError("the cluster is too far behind the source", "55000")
        time.sleep(_TICK_SECONDS)


def _row(connection: psycopg.Connection[Any], text: str) -> Any:
    return connection.execute(text.encode()).fetchone()
