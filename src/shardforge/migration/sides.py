"""Holds the two databases of a migration, and implements the operations shared by cutover and rollback.

The two *sides* are the PostgreSQL source and the target database on the cluster. A *loss* is something that the
migration would omit or change. The steps collect them in `Sides.losses`, and `check_losses` stops the command unless
the user has accepted them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from itertools import batched
from typing import Final

from shardforge.errors import QueryError
from shardforge.losses import Losses
from shardforge.migration.findings import listed
from shardforge.migration.selection import Selection
from shardforge.migration.servers import Say, Server
from shardforge.migration.tables import Table, relations_of, tables_of
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal, quote_qualified
from shardforge.sql.catalog.replication.moves import MOVE

_SEQUENCES_PER_QUERY: Final = 100


class Sides:
    """The source and the cluster, with their tables: `there` for the source and `here` for the cluster."""

    def __init__(
        self,
        source: Server,
        target: Server,
        say: Say,
        left_out: Selection,
        *,
        skip_errors: bool,
        accept: Collection[str] = (),
    ) -> None:
        """`skip_errors` skips objects that cannot be created. `accept` lists the kinds of loss that the user allows."""
        self.losses, self._printed_losses = Losses(accept), 0
        self.source, self.target, self.say, self.skip_errors = source, target, say, skip_errors
        self.slot = source.slot_name(MOVE)
        self._stored = Selection.decoded(self.recall("left_out"))
        self.left_out = self._stored.with_parts(source).joined(left_out)
        self.read_tables()

    def read_tables(self) -> None:
        """Refresh the list of tables on each side."""
        self.there = self.left_out.others(tables_of(self.source))
        self.here = self.left_out.others(tables_of(self.target))

    def check_losses(self, hint: str = "") -> None:
        """Print newly found losses that the user has accepted. Raises LossError if any loss is not accepted."""
        self.losses.check(hint)
        for loss in self.losses.accepted[self._printed_losses :]:
            self.say(f"Left out: {loss.what}.")
        self._printed_losses = len(self.losses.accepted)

    def recall(self, name: str) -> str:
        """Return the value that an earlier command stored with `remember`, or ""."""
        return str(self.target.value("SELECT current_setting(%s, true)", [f"{MOVE}.{name}"]) or "")

    def remember(self, name: str, value: str) -> None:
        """Store a value as a setting of the cluster's database, so that it outlives the migration."""
        database = quote_identifier(self.target.connection.info.dbname)
        written = quote_literal(value) if value else "DEFAULT"
        self.target.rows(f"ALTER DATABASE {database} SET {MOVE}.{name} = {written}")
        self.target.rows("SELECT set_config(%s, %s, false)", [f"{MOVE}.{name}", value])

    def moving(self) -> dict[str, Table]:
        """Return the source tables to migrate, and store the exclusions for later commands.

        Raises: 42P01 if one of the tables does not exist on the cluster.
        """
        missing = frozenset(self.there.keys() - self.here.keys())
        if missing and not self.skip_errors:
            hint = "Create it on the cluster and run the migration again, or skip it with --exclude-table."
            raise QueryError(f"table {listed(sorted(missing))} does not exist on the cluster", "42P01", hint=hint)
        if self.left_out != self._stored:
            self.remember("left_out", self.left_out.encoded())
            self._stored = self.left_out
        return {name: table for name, table in self.there.items() if name in self.here}

    def published(self) -> dict[str, set[str]]:
        """Return, for each source table, the migration's publications that contain it."""
        found = defaultdict(set)
        query = f"SELECT schemaname, tablename, pubname FROM pg_publication_tables WHERE pubname ~ '^{MOVE}'"
        for schema, name, publication in self.source.rows(query):
            found[quote_qualified(schema, name)].add(publication)
        return found

    def _common_relations(self, origin: Server, destination: Server, kind: str, at_origin: str = "true") -> list[str]:
        wanted = self.left_out.others(relations_of(origin, f"relkind = '{kind}' AND {at_origin}"))
        present = relations_of(destination, f"relkind = '{kind}'") if wanted else {}
        return [name for name in wanted if name in present]

    def set_sequences(self, origin: Server, destination: Server) -> int:
        """Copy the current sequence values from `origin` to `destination`, and return the number of sequences."""
        names = self._common_relations(origin, destination, "S")
        for batch in batched(names, _SEQUENCES_PER_QUERY, strict=False):
            reads = (f"SELECT {quote_literal(name)}, last_value, is_called FROM {name}" for name in batch)
            destination.rows(
                "SELECT setval(a::regclass, b, c) FROM unnest(%s::text[], %s::int8[], %s::bool[]) u (a, b, c)",
                list(map(list, zip(*origin.rows(" UNION ALL ".join(reads)), strict=True))),
            )
        return len(names)

    def refresh_views(self, origin: Server, destination: Server) -> None:
        """Refresh the materialized views, which are not replicated.

        A view that depends on a newer view fails at first and succeeds in a later pass.
        """
        pending = self._common_relations(origin, destination, "m", "relispopulated")
        default_settings = "SET LOCAL search_path = DEFAULT; SET LOCAL timezone = DEFAULT; SET LOCAL row_security = on"
        while pending:
            failures = {}
            for name in pending:
                try:
                    destination.rows(f"{default_settings}; REFRESH MATERIALIZED VIEW {name}")
                except QueryError as error:
                    failures[name] = error.message
            if len(failures) == len(pending):
                for name, why in failures.items():
                    self.losses.add("views", f"materialized view {name} could not be refreshed: {why}")
                return
            pending = list(failures)


def only(tables: Collection[str]) -> str:
    """Format a table list for a publication, excluding child tables."""
    return ", ".join(f"ONLY {name}" for name in tables)


def unsubscription(name: str) -> str:
    """Return statements that drop a subscription in one transaction.

    They do not connect to the publisher, so they leave its slot in place.
    """
    alter = f"ALTER SUBSCRIPTION {name}"
    return f"{alter} DISABLE; {alter} SET (slot_name = NONE); DROP SUBSCRIPTION {name}"
