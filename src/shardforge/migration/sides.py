"""The two databases of a move, and what is done alike in both directions."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from typing import Final

from shardforge.errors import QueryError
from shardforge.losses import Losses
from shardforge.migration.findings import listed
from shardforge.migration.selection import Selection
from shardforge.migration.servers import Say, Server
from shardforge.migration.tables import Table, relations_of, tables_of
from shardforge.sql.catalog.quoting import quote_identifier, quote_literal, quote_qualified
from shardforge.sql.catalog.replication.moves import MOVE

_SEQUENCES_AT_ONCE: Final = 100


class Sides:
    """The source and the cluster."""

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
        """`skip_errors`: what cannot be made here is left behind. `accept`: the kinds of loss that fail no step."""
        self.losses, self._told = Losses(accept), 0
        self.source, self.target, self.say, self.skip_errors = source, target, say, skip_errors
        self.slot = source.slot_name(MOVE)
        self._stored = Selection.decoded(self.recall("left_out"))
        self.left_out = self._stored.with_parts(source).joined(left_out)
        self.read_tables()

    def read_tables(self) -> None:
        """Learn which tables each side has now."""
        self.there = self.left_out.others(tables_of(self.source))
        self.here = self.left_out.others(tables_of(self.target))

    def check_losses(self, hint: str = "") -> None:
        """Print the accepted losses that are new. Raises LossError for any other."""
        self.losses.check(hint)
        for loss in self.losses.accepted[self._told :]:
            self.say(f"Left out: {loss.what}.")
        self._told = len(self.losses.accepted)

    def recall(self, name: str) -> str:
        """What an earlier command has noted by `remember`, or nothing."""
        return str(self.target.value("SELECT current_setting(%s, true)", [f"{MOVE}.{name}"]) or "")

    def remember(self, name: str, value: str) -> None:
        """Note something that outlasts the move, as a setting of the database here."""
        database = quote_identifier(self.target.connection.info.dbname)
        written = quote_literal(value) if value else "DEFAULT"
        self.target.rows(f"ALTER DATABASE {database} SET {MOVE}.{name} = {written}")
        self.target.rows("SELECT set_config(%s, %s, false)", [f"{MOVE}.{name}", value])

    def moving(self) -> dict[str, Table]:
        """The source's tables that move. Later commands leave the same ones out. Raises: 42P01 if one is not here."""
        missing = frozenset(self.there.keys() - self.here.keys())
        if missing and not self.skip_errors:
            hint = "Create it here and run the move again, or leave it behind with --exclude-table."
            raise QueryError(f"table {listed(sorted(missing))} of the source is not here", "42P01", hint=hint)
        if self.left_out != self._stored:
            self.remember("left_out", self.left_out.encoded())
            self._stored = self.left_out
        return {name: table for name, table in self.there.items() if name in self.here}

    def published(self) -> dict[str, set[str]]:
        """The publications of the move that each table of the source is in."""
        found = defaultdict(set)
        query = f"SELECT schemaname, tablename, pubname FROM pg_publication_tables WHERE pubname ~ '^{MOVE}'"
        for schema, name, publication in self.source.rows(query):
            found[quote_qualified(schema, name)].add(publication)
        return found

    def _of_both(self, origin: Server, goal: Server, kind: str, at_origin: str = "true") -> list[str]:
        wanted = self.left_out.others(relations_of(origin, f"relkind = '{kind}' AND {at_origin}"))
        present = relations_of(goal, f"relkind = '{kind}'") if wanted else {}
        return [name for name in wanted if name in present]

    def set_sequences(self, origin: Server, goal: Server) -> int:
        """Let the sequences go on where those of the other side are, and return their number."""
        names = self._of_both(origin, goal, "S")
        for first in range(0, len(names), _SEQUENCES_AT_ONCE):
            some = names[first : first + _SEQUENCES_AT_ONCE]
            reads = (f"SELECT {quote_literal(name)}, last_value, is_called FROM {name}" for name in some)
            goal.rows(
                "SELECT setval(a::regclass, b, c) FROM unnest(%s::text[], %s::int8[], %s::bool[]) u (a, b, c)",
                list(map(list, zip(*origin.rows(" UNION ALL ".join(reads)), strict=True))),
            )
        return len(names)

    def refresh_views(self, origin: Server, goal: Server) -> None:
        """Materialized views are not replicated. One that reads a younger one succeeds in a later round."""
        left = self._of_both(origin, goal, "m", "relispopulated")
        as_usual = "SET LOCAL search_path = DEFAULT; SET LOCAL timezone = DEFAULT; SET LOCAL row_security = on"
        while left:
            failures = {}
            for name in left:
                try:
                    goal.rows(f"{as_usual}; REFRESH MATERIALIZED VIEW {name}")
                except QueryError as error:
                    failures[name] = error.message
            if len(failures) == len(left):
                for name, why in failures.items():
                    self.losses.add("views", f"materialized view {name} is not refreshed: {why}")
                return
            left = list(failures)


def only(tables: Collection[str]) -> str:
    """Tables without their children, as a publication lists them."""
    return ", ".join(f"ONLY {name}" for name in tables)


def unsubscription(name: str) -> str:
    """Statements that drop a subscription in one transaction. They need no connection, and leave its slot."""
    alter = f"ALTER SUBSCRIPTION {name}"
    return f"{alter} DISABLE; {alter} SET (slot_name = NONE); DROP SUBSCRIPTION {name}"
