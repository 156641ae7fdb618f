"""The steps of a move. Each may be interrupted and run again.

The schema is made in one transaction with the subscription, so the subscription is there exactly while a move is under
way. It is dropped before the application is told to switch: no later run can then overwrite what was written here.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable
from pathlib import Path
from typing import Final

from shardforge.errors import QueryError
from shardforge.migration import findings, schema
from shardforge.migration.schema import Finding
from shardforge.migration.servers import Say, Server
from shardforge.migration.tables import Table, copy_again, differing, relations_of, tables_of
from shardforge.sql.catalog.quoting import quote_literal

NAME: Final = "shardforge_migration"
"""The subscription here, and the publication at the source."""
INSERTS: Final = "shardforge_migration_inserts"
"""The publication of tables without a replica identity. One of updates would make the application's own fail."""
REVERSE: Final = "shardforge_reverse"
LOOK_SECONDS: Final = 0.05
SAY_SECONDS: Final = 2.0

_STATE: Final = """
    SELECT subenabled, last_error, extract(epoch FROM lag)::float8,
        (SELECT count(*) FILTER (WHERE srsubstate = 'r') FROM pg_subscription_rel WHERE srsubid = s.oid),
        (SELECT count(*) FROM pg_subscription_rel WHERE srsubid = s.oid),
        (SELECT coalesce(sum(tuples_processed), 0) FROM pg_stat_progress_copy WHERE datname = current_database())
    FROM pg_subscription s JOIN pg_stat_subscription t ON t.subid = s.oid WHERE s.subname = %s"""


def refuse(found: Iterable[Finding], hint: str = "") -> None:
    """Raises: 55000 with the findings that block a move."""
    if lines := [f"{one.what}: {one.why}" for one in found if one.blocks]:
        raise QueryError("the database cannot move as it is", "55000", detail="\n".join(lines), hint=hint)


class Move:
    """One database on its way from the source to the cluster."""

    def __init__(self, source: Server, target: Server, say: Say, *, skip_errors: bool = False) -> None:
        """`skip_errors`: what cannot be made here is left behind."""
        self._source, self._target, self._say, self._skip_errors = source, target, say, skip_errors
        oid = source.value("SELECT oid FROM pg_database WHERE datname = current_database()")
        self._slot = f"{NAME}_{oid}"  # slots belong to the whole server

    @property
    def is_under_way(self) -> bool:
        """Whether the move has begun and is not finished."""
        return _subscribes(self._target, NAME)

    @property
    def has_tables(self) -> bool:
        """Whether any table of the source is here."""
        return bool(tables_of(self._source).keys() & tables_of(self._target).keys())

    # ---- moving in -------------------------------------------------------------------------------

    def begin(self, pg_dump: Path | None, *, data_only: bool) -> None:
        """Copy the definitions, subscribe, and return when the changes follow closely."""
        source, target = self._source, self._target
        if self.is_under_way:
            self._say("The move goes on where it was.")
        else:
            self._define(pg_dump, data_only=data_only)
        tables = [table for table in self._tables() if table.logged]
        _publish(source, NAME, [table for table in tables if table.identified], "insert, update, delete, truncate")
        _publish(source, INSERTS, [table for table in tables if not table.identified], "insert, truncate")
        if not _has_slot(source, self._slot):
            if target.rows(
                "SELECT FROM pg_subscription_rel r JOIN pg_subscription s ON s.oid = srsubid WHERE subname = %s", [NAME]
            ):
                hint = "Changes were lost with it. Drop the subscription and the database here, and begin again."
                raise QueryError(f'the source has no slot "{self._slot}" any more', "55000", hint=hint)
            source.rows("SELECT pg_create_logical_replication_slot(%s, 'pgoutput')", [self._slot])
        target.rows(f"ALTER SUBSCRIPTION {NAME} CONNECTION {quote_literal(source.dsn_with_password)}")
        target.rows(f"ALTER SUBSCRIPTION {NAME} ENABLE")
        target.rows(f"ALTER SUBSCRIPTION {NAME} REFRESH PUBLICATION")
        self._wait(lambda: True)
        self._say(f"All {len(tables)} tables are copied.")
        self._refresh_views()
        target.rows("ANALYZE")
        self._catch_up()

    def _define(self, pg_dump: Path | None, *, data_only: bool) -> None:
        source, target = self._source, self._target
        refuse(findings.obstacles(source))
        if _subscribes(source, REVERSE) or _has_slot(source, self._slot):
            hint = f"To begin anew, drop subscription {REVERSE} and slot {self._slot} there."
            raise QueryError("the source is part of another move", "55006", hint=hint)
        if not data_only and (both := tables_of(source).keys() & tables_of(target).keys()):
            hint = "Choose another --database, or give --data-only if these tables are empty and ready."
            raise QueryError(f"table {min(both)} is here already", "42P07", hint=hint)
        for one in findings.differences(source):
            self._say(f"Note: {one.what}: {one.why}.")
        source.rows(f"DROP PUBLICATION IF EXISTS {NAME}, {INSERTS}")  # of a move that was given up
        wanted = [] if data_only else schema.definitions(source, target, pg_dump)
        with target.connection.transaction():
            failures = schema.define(target.connection, wanted)
            refuse(() if self._skip_errors else failures, "Nothing was changed. --skip-errors moves the rest.")
            target.connection.execute(
                f"CREATE SUBSCRIPTION {NAME} CONNECTION '' PUBLICATION {NAME}, {INSERTS}"
                f" WITH (connect = false, slot_name = {self._slot})".encode()
            )
        for one in failures:
            self._say(f"Left out: {one.what}: {one.why}.")
        self._say(f"{len(wanted) - len(failures)} roles and objects are made.")

    def _tables(self) -> list[Table]:
        """The source's tables that move."""
        there, here = tables_of(self._source), tables_of(self._target)
        if not self._skip_errors and (missing := there.keys() - here.keys()):
            hint = "Create it here and run the move again, or leave it behind with --skip-errors."
            raise QueryError(f"table {min(missing)} of the source is not here", "42P01", hint=hint)
        return [table for name, table in there.items() if name in here]

    def _of_both(self, condition: str, at_source: str = "") -> list[str]:
        here = set(relations_of(self._target, condition))
        return [name for name in relations_of(self._source, condition + at_source) if name in here]

    def _catch_up(self) -> None:
        """Return when all is applied that the source has committed so far."""
        # Its commit writes out those before it, also those that were not synchronous.
        mark = self._source.value("SELECT pg_logical_emit_message(true, 'shardforge', 'mark')::text")
        reached = "SELECT confirmed_flush_lsn >= %s::pg_lsn FROM pg_replication_slots WHERE slot_name = %s"
        self._wait(lambda: bool(self._source.value(reached, [mark, self._slot])))

    def _wait(self, is_reached: Callable[[], bool]) -> None:
        """Show progress until all tables are copied and a condition holds. Raises: 55000 if the subscription stops."""
        said_at, said = time.monotonic(), ""
        while True:
            rows = self._target.rows(_STATE, [NAME])
            enabled, error, lag, ready, tables, copied = rows[0] if rows else (False, "it was dropped", 0, 0, 0, 0)
            if not enabled:
                raise QueryError("the subscription has stopped", "55000", detail=error or "It is disabled.")
            if ready == tables and is_reached():
                return
            if time.monotonic() - said_at > SAY_SECONDS:
                copying = f"Copying: {ready} of {tables} tables are done, and {copied:,} rows of the next."
                following = "Waiting for changes." if lag is None else f"Following: {lag:.1f} s behind."
                line = f"Waiting: {error}" if error and not copied else copying if ready < tables else following
                if line != said:
                    self._say(line)
                said_at, said = time.monotonic(), line
            time.sleep(LOOK_SECONDS if ready == tables else 10 * LOOK_SECONDS)

    def _refresh_views(self) -> None:
        """Materialized views are not replicated. One that reads a younger one succeeds in a later round."""
        left = self._of_both("relkind = 'm'", " AND relispopulated")
        while left:
            failures = {}
            for name in left:
                try:
                    self._target.rows(f"REFRESH MATERIALIZED VIEW {name}")
                except QueryError as error:
                    failures[name] = error.message
            if len(failures) == len(left):
                self._say("\n".join(f"Not refreshed: {name}: {why}." for name, why in failures.items()))
                return
            left = list(failures)

    # ---- switching -------------------------------------------------------------------------------

    def finish(self) -> None:
        """Take the last changes of a source that nobody writes any more, prove both sides equal, and unsubscribe."""
        self._catch_up()
        source, target, tables = self._source, self._target, self._tables()
        wrong = differing(source.connection, target.connection, tables)
        if all(not (table.logged and table.identified) for table in wrong):
            for table in wrong:
                self._say(f"Copying {table.name} again.")
                copy_again(source.connection, target.connection, table)
            wrong = differing(source.connection, target.connection, list(wrong))
        if wrong:
            lines = (
                f"{table.name}: {there.rows} rows there, {here.rows} here" for table, (there, here) in wrong.items()
            )
            hint = "Stop all that writes to either side, and run --finish again. The subscription goes on meanwhile."
            raise QueryError("the digests of some tables differ", "55000", detail="\n".join(lines), hint=hint)
        sequences = self._of_both("relkind = 'S'")
        for name in sequences:
            [position] = source.rows(f"SELECT last_value, is_called FROM {name}")
            target.rows("SELECT setval(%s::regclass, %s, %s)", [name, *position])
        target.rows(f"DROP SUBSCRIPTION IF EXISTS {NAME}")
        self._say(f"All {len(tables)} tables have equal digests, and {len(sequences)} sequences are set.")

    def tidy(self) -> None:
        """Do what need not keep the application waiting."""
        self._source.rows(f"DROP PUBLICATION IF EXISTS {NAME}, {INSERTS}")
        self._refresh_views()

    # ---- the way back ----------------------------------------------------------------------------

    def reverse(self, connection: str | None, *, known_equal: bool) -> None:
        """Let the source subscribe to the cluster. `connection`: how it gets here, if not as this command does."""
        source, target = self._source, self._target
        slot = f"{REVERSE}_{target.value('SELECT oid FROM pg_database WHERE datname = current_database()')}"
        if _subscribes(source, REVERSE):
            return
        here = tables_of(target)
        tables = [table for table in self._tables() if here[table.name].logged]
        for table in tables:
            if not here[table.name].identified:
                target.rows(f"ALTER TABLE {table.name} REPLICA IDENTITY FULL")
        _publish(target, REVERSE, tables, "insert, update, delete, truncate")
        if _has_slot(target, slot):
            target.rows("SELECT pg_drop_replication_slot(%s)", [slot])
        with target.connect(replication="database") as reader:
            reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY")
            reader.execute(f"CREATE_REPLICATION_SLOT {slot} LOGICAL pgoutput USE_SNAPSHOT".encode())
            for table in () if known_equal else differing(source.connection, reader, tables):
                self._say(f"Copying {table.name} back: it has changed since the switch.")
                copy_again(reader, source.connection, table)
        source.rows(
            f"CREATE SUBSCRIPTION {REVERSE} CONNECTION {quote_literal(connection or target.dsn_with_password)}"
            f" PUBLICATION {REVERSE} WITH (create_slot = false, copy_data = false, slot_name = {slot})"
        )


def _subscribes(server: Server, name: str) -> bool:
    here = "pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE datname = current_database()"
    return bool(server.rows(f"SELECT FROM {here} AND subname = %s", [name]))


def _has_slot(server: Server, name: str) -> bool:
    return bool(server.rows("SELECT FROM pg_replication_slots WHERE slot_name = %s", [name]))


def _publish(server: Server, name: str, tables: Collection[Table], actions: str) -> None:
    """Let a publication have these tables. Those that it has already stay, and so do their changes on the way."""
    if not server.rows("SELECT FROM pg_publication WHERE pubname = %s", [name]):
        server.rows(f"CREATE PUBLICATION {name} WITH (publish = '{actions}')")
    if tables:
        server.rows(f"ALTER PUBLICATION {name} SET TABLE {', '.join(f'ONLY {table.name}' for table in tables)}")
