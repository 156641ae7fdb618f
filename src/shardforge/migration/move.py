"""Runs the steps of a migration up to the cutover. Each step can be interrupted and run again.

1. Check both servers, then create the schema and a logical replication subscription on the cluster.
2. Publish the source's tables, and wait for the subscription to copy them and catch up.
3. Copy the large objects.
4. Compare both sides in rounds, so that little is left to compare at the cutover.

The schema and the subscription are created in one transaction, so the subscription exists exactly while a migration is
in progress. The cutover (`switch`) drops it before the user is told to switch the application, so a later run cannot
overwrite what the application has written to the cluster.
"""

from __future__ import annotations

import math
import time
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Final

from shardforge.errors import QueryError
from shardforge.migration import database, drift, large_objects, obstacles, roles, rows, schema, workspace
from shardforge.migration.comparison import Comparison
from shardforge.migration.findings import Finding, lines, listed, refuse, report
from shardforge.migration.layout import Layout
from shardforge.migration.progress import Progress
from shardforge.migration.sides import Sides, only
from shardforge.migration.tables import SENDS_GENERATED_SINCE, Table, relations_of
from shardforge.migration.way_back import RETURNED
from shardforge.sql.catalog.replication.moves import INSERTS, MOVE, comparison_slot

SHORT_ROUND_SECONDS: Final = 1.0
"""A comparison round that finishes within this time leaves little work for the cutover."""
LONG_ROUND_SECONDS: Final = 10.0
GAIN: Final = 0.9
"""The comparison continues as long as each round takes at most this fraction of the previous round's time."""
_ACTIONS: Final = {MOVE: "insert, update, delete, truncate", INSERTS: "insert, truncate"}
_SUBSCRIBED: Final = f"""c.oid IN (
    SELECT srrelid FROM pg_subscription_rel JOIN pg_subscription s ON s.oid = srsubid
    WHERE subname = '{MOVE}' AND {{}})"""


class Move:
    """Migrates one database from the source to the cluster."""

    def __init__(self, sides: Sides, layout: Layout | None = None) -> None:
        self._sides, self._source, self._target, self._echo = sides, sides.source, sides.target, sides.say
        self._progress, self._layout = Progress(sides), layout

    def run(self, pg_dump: Path | None, again: Collection[str], *, data_only: bool) -> None:
        """Copy the schema and the rows, then compare both sides. `again` names the tables to copy again."""
        sides, target = self._sides, self._target
        if target.subscribes(MOVE):
            self._echo("Resuming the migration.")
            target.rows(workspace.CREATE)
            # Each table commits on its own, because one that already has rows is rewritten beside the subscription.
            failures = self._lay_out()
            refuse(() if sides.skip_errors else failures, "Use --skip-errors to migrate without these shard keys.")
            self._tell(failures)
            sides.read_tables()
        else:
            self._create_schema(pg_dump, data_only=data_only)
        tables = {name: table for name, table in sides.moving().items() if table.publication}
        copied = self._subscribe(tables, again)
        self._progress.wait_for_copies()
        self._echo(f"All {len(tables)} tables are copied.")
        workspace.restore_checks(target.connection, of_domains=False)
        if copied or not workspace.proofs(target.connection)[0]:
            target.rows("ANALYZE")
            sides.refresh_views(self._source, target)
        self._progress.catch_up()
        large_objects.mirror(sides, self._source, target, at_rest=False)
        self._compare(set(tables))
        sides.check_losses("Changes are still being replicated.")

    def _tell(self, found: Iterable[Finding]) -> None:
        """Print the findings other than losses, which are reported separately."""
        for line in lines((one for one in found if not one.loss), "Left out"):
            self._echo(line)

    def _create_schema(self, pg_dump: Path | None, *, data_only: bool) -> None:
        sides, source, target = self._sides, self._source, self._target
        found = [*obstacles.check_server(source), *obstacles.of_tables(source, sides.there, sides.left_out)]
        refuse(found)
        refuse(obstacles.check_cluster(source, target))
        refuse([*obstacles.of_other_moves(source), *obstacles.of_database(target, sides.there, data_only=data_only)])
        found += [*roles.notes(source, target), *database.notes(source, target)]
        self._tell(found)
        report(found, sides.losses)
        sides.check_losses("Nothing was copied.")
        baseline = drift.digests_of(source)  # before pg_dump runs, so that no change is missed
        source.rows(f"DROP PUBLICATION IF EXISTS {MOVE}, {INSERTS}")  # left by an abandoned migration
        if data_only:
            definitions = database.server_settings(source, target)
        else:
            definitions = schema.definitions(source, target, pg_dump, sides.left_out)
        with target.connection.transaction():
            target.connection.execute(f"{workspace.DROP}; {workspace.CREATE}")
            failures = schema.define(target.connection, definitions)
            created = len(definitions) - len(failures)
            failures += self._lay_out()
            refuse(() if sides.skip_errors else failures, "Nothing was changed. Use --skip-errors to migrate the rest.")
            report(failures, sides.losses)
            sides.check_losses("Nothing was copied.")
            drift.store_baseline(target.connection, baseline)
            target.connection.execute(
                f"CREATE SUBSCRIPTION {MOVE} CONNECTION '' PUBLICATION {MOVE}, {INSERTS}"
                f" WITH (connect = false, slot_name = {sides.slot})".encode()
            )
        sides.remember(RETURNED, "")
        sides.remember(large_objects.MIRRORED, "")
        self._tell(failures)
        self._echo(f"Created {created} roles and objects.")
        sides.read_tables()

    def _lay_out(self) -> list[Finding]:
        """Set the shard keys that were asked for and are still missing, and return the failures."""
        if self._layout is None:
            return []
        summary, steps = self._layout.missing(self._target.connection, self._sides.left_out)
        self._echo(summary)
        return schema.define(self._target.connection, steps)

    # ---- copying ---------------------------------------------------------------------------------

    def _subscribe(self, tables: dict[str, Table], again: Collection[str]) -> bool:
        """Make the subscription replicate exactly these tables. Returns whether any of them needs an initial copy."""
        sides, source, target, alter = self._sides, self._source, self._target, f"ALTER SUBSCRIPTION {MOVE}"
        subscribed, published = relations_of(target, _SUBSCRIBED.format("true")), sides.published()
        if subscribed and not source.has_slot(sides.slot):
            hint = "Changes were lost with it. Drop the subscription and the database on the cluster, and start over."
            raise QueryError(f'the source no longer has the slot "{sides.slot}"', "55000", hint=hint)
        # A table that gained a replica identity during the migration may have missed earlier updates.
        kept = {
            name: table
            for name, table in tables.items()
            if name in subscribed and name not in again and published[name] == {table.publication}
        }
        target.rows(f"{alter} CONNECTION {target.connection_literal(source.dsn_with_password)}")
        if leaving := subscribed.keys() - kept.keys():
            target.rows(f"{alter} DISABLE")
            self._publish(kept)
            target.rows(f"{alter} REFRESH PUBLICATION")
            workspace.unwatch(target, leaving)
        if recopied := sorted(leaving & tables.keys()):
            self._echo(f"Copying {listed(recopied)} again.")
        if uncopied := tables.keys() - relations_of(target, _SUBSCRIBED.format("srsubstate = 'r'")).keys():
            self._make_room(uncopied, tables.keys() - kept.keys())
        self._publish(tables)
        if not source.has_slot(sides.slot):
            source.rows("SELECT pg_create_logical_replication_slot(%s, 'pgoutput')", [sides.slot])
        target.rows(f"{alter} ENABLE")
        target.rows(f"{alter} REFRESH PUBLICATION")
        return bool(uncopied)

    def _make_room(self, waiting: Collection[str], new: Collection[str]) -> None:
        """Prepare the `waiting` tables for their initial copy, and empty those that are `new` to the subscription."""
        workspace.unwatch(self._target, waiting)
        with self._target.connect() as connection:
            workspace.postpone_checks(connection, waiting)
            connection.execute("SET session_replication_role = replica")
            for name in new:
                rows.empty(connection, self._sides.here[name])
        free = "SELECT current_setting('max_replication_slots')::int - count(*) FROM pg_replication_slots"
        if not self._source.value(free):  # the copy needs a slot for its snapshot
            self._source.drop_slot(comparison_slot(self._sides.slot))

    def _publish(self, tables: dict[str, Table]) -> None:
        """Set the tables of the publications. Tables that are already published lose no in-flight changes."""
        source, published = self._source, self._sides.published()
        # Without this option, the source rejects updates to a table whose replica identity has a generated column.
        generated = ", publish_generated_columns = stored" * (source.version >= SENDS_GENERATED_SINCE)
        for publication, actions in _ACTIONS.items():
            if not source.rows("SELECT FROM pg_publication WHERE pubname = %s", [publication]):
                source.rows(f"CREATE PUBLICATION {publication} WITH (publish = '{actions}'{generated})")
            present = {name for name, publications in published.items() if publication in publications}
            wanted = {name for name, table in tables.items() if table.publication == publication}
            if wanted != present:
                change = f"SET TABLE {only(sorted(wanted))}" if wanted else f"DROP TABLE {only(present)}"
                source.rows(f"ALTER PUBLICATION {publication} {change}")

    # ---- comparing -------------------------------------------------------------------------------

    def _compare(self, names: set[str]) -> None:
        """Run comparison rounds until they are short or stop getting shorter.

        Raises: 55000 if a fully replicated table differs.
        """
        sides, comparison = self._sides, Comparison(self._sides, self._progress)
        if not comparison.has_slot:
            try:
                comparison.create_slot()
            except QueryError as error:
                self._echo(f"Note: --finish will read all rows while writes are stopped: {error.message}.")
                return
        previous_seconds, suspects = math.inf, set[str]()
        while True:
            began = time.monotonic()
            sides.read_tables()
            tables = {name: table for name, table in sides.there.items() if name in names}
            differing = comparison.run(tables)
            # DDL is not isolated by snapshots, so a table counts as different only if it differs twice.
            hint = "Stop writing to them on the cluster, and run the migration with --copy-again TABLE."
            rows.raise_on_differences({name: differing[name] for name in suspects & differing.keys()}, hint)
            names -= {name for name in tables.keys() - comparison.proofs.keys() if not tables[name].identified}
            suspects |= differing.keys()
            seconds = time.monotonic() - began
            if not names & differing.keys() and not SHORT_ROUND_SECONDS < seconds < GAIN * previous_seconds:
                break
            previous_seconds = seconds
        moving = sides.there.keys() & sides.here.keys()
        self._echo(f"{len(comparison.proofs)} of {len(moving)} tables are equal on both sides.")
        self._tell(obstacles.check_replica_identities(sides.there[name] for name in sorted(moving - names)))
        if seconds > LONG_ROUND_SECONDS:
            self._echo(f"Losing ground: at this load, the cutover would take about {seconds:.0f} s or more.")
