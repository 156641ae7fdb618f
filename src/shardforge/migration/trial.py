"""Implements `--check`, which tests the prerequisites of a migration.

The schema and a sample of the rows are loaded into a temporary in-memory node.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import closing
from pathlib import Path
from typing import Final

import psycopg

from shardforge.errors import QueryError
from shardforge.migration import database, obstacles, roles, rows, schema
from shardforge.migration.findings import Finding
from shardforge.migration.layout import Layout
from shardforge.migration.selection import Selection
from shardforge.migration.servers import Server, reason_of
from shardforge.migration.tables import Table, tables_of
from shardforge.migration.way_back import NEEDS
from shardforge.sql.catalog.replication.moves import MOVE

SAMPLE_ROWS: Final = 100


class Trial:
    """Collects the findings of one `--check` run."""

    def __init__(self, source: Server, left_out: Selection, layout: Layout | None = None) -> None:
        self._source, self._left_out, self._layout = source, left_out, layout
        self._tables = left_out.others(tables_of(source))
        self.found = [*obstacles.check_server(source), *obstacles.of_tables(source, self._tables, left_out)]
        self.wanted = self.made = 0
        """The number of roles and objects on the source, and the number that could be created."""
        self.layout_summary = ""

    def try_definitions(self, scratch: Server, cluster: Server | None, pg_dump: Path | None, *, skips: bool) -> None:
        """Create the database on an empty node. With `skips`, an object that cannot be created is not blocking."""
        source, name = self._source, self._source.connection.info.dbname
        name = f"{name[:50]}_trial" if database.exists(scratch, name) else name
        locale_findings = database.create(source, scratch, name, anyhow=True)
        with closing(database.connect(scratch, name)) as trial:
            self.found += [*roles.notes(source, cluster or trial), *database.notes(source, trial)]
            try:
                objects = schema.definitions(source, trial, pg_dump, self._left_out)
            except QueryError as error:
                self.found.append(Finding("the schema", f"{error.message}. {error.hint}".rstrip(". ")))
                return
            with trial.connection.transaction():
                failures = schema.define(trial.connection, objects)
            self.wanted, self.made = len(objects), len(objects) - len(failures)
            if self._layout is not None:
                self.layout_summary, steps = self._layout.missing(trial.connection, self._left_out)
                failures += schema.define(trial.connection, steps)
            self.found += [one._replace(blocks=one.blocks and not skips) for one in locale_findings + failures]
            blocked, made = {one.what for one in self.found if one.blocks}, tables_of(trial)
            tables = [table for name, table in self._tables.items() if name in made and f"table {name}" not in blocked]
            self.found += self._try_rows(trial, tables)

    def _try_rows(self, trial: Server, tables: Collection[Table]) -> Iterator[Finding]:
        source = self._source
        rows.drop_not_valid_checks(trial.connection, [table.name for table in tables])
        trial.rows("SET session_replication_role = replica")
        always_converts = source.value("SHOW server_encoding") in ("UTF8", "LATIN1")
        for table in tables:
            try:
                if not always_converts:
                    converted = "count(convert_to(ROW(t.*)::text, 'UTF8'))"
                    source.connection.execute(f"SELECT {converted} FROM ONLY {table.name} t".encode())
                with trial.connection.transaction(force_rollback=True):
                    rows.empty(trial.connection, table)  # an extension's script may have filled it
                    rows.copy(source.connection, trial.connection, table, f"LIMIT {SAMPLE_ROWS}")
            except psycopg.Error as error:
                why = f"its rows cannot be copied: {reason_of(error)}"
                if error.sqlstate in ("42883", "42P01", "42704"):
                    why += ". A function used by its checks or indexes needs ALTER FUNCTION ... SET search_path"
                yield Finding(f"table {table.name}", why)

    def try_cluster(self, cluster: Server, name: str, *, data_only: bool) -> None:
        """Test the cluster's connection to the source, and check the database `name` if it already exists."""
        self.found += obstacles.check_cluster(self._source, cluster)
        if database.exists(cluster, name):
            with closing(database.connect(cluster, name)) as target:
                if target.subscribes(MOVE):
                    return
                self.found += obstacles.of_database(target, self._tables, data_only=data_only)
        self.found += obstacles.of_other_moves(self._source)

    def try_rollback(self, dsn: str | None, *, needed: bool) -> None:
        """Test that the source can connect to the cluster as a subscriber."""
        if why := obstacles.subscription_refusal(self._source, dsn):
            self.found.append(Finding("rollback", f"{why}. {NEEDS}", blocks=needed))
        if self._source.value("SHOW max_logical_replication_workers") == "0":
            why, remedy = (
                "the source cannot start replication workers",
                "ALTER SYSTEM SET max_logical_replication_workers = 4",
            )
            self.found.append(Finding("rollback", why, remedy, blocks=needed))
