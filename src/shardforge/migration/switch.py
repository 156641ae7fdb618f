"""Implements `shardforge migrate --finish`, the cutover, which runs after writes to the source have stopped.

1. Report the definitions that have changed on the source during the migration.
2. Compare the rows of both sides, and copy the differing tables that were not fully replicated.
3. Copy the large objects and sequence values, and check that the source is still not being written to.
4. Drop the subscription and the migration's state, in a single transaction on the cluster.
5. Drop the source's slots and publications, and refresh the materialized views.

Step 4 completes the migration. Any failure before it leaves the migration in progress.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import nullcontext
from typing import Final

import psycopg

from shardforge.errors import QueryError
from shardforge.migration import drift, large_objects, rows, workspace
from shardforge.migration.comparison import Comparison
from shardforge.migration.progress import Progress
from shardforge.migration.servers import TRANSIENT_SECONDS
from shardforge.migration.sides import Sides, unsubscription
from shardforge.migration.tables import Table
from shardforge.migration.way_back import RETURNED, WayBack
from shardforge.sql.catalog.replication.moves import INSERTS, MOVE, comparison_slot

LOCK_SECONDS: Final = 5
STAY: Final = "The application must not switch. It can resume on the source."
ADVICE_UNSURE: Final = "The application must not switch yet, and its writes must remain stopped. Run --finish again."
GO: Final = "The data is complete, so the application may switch to ShardForge anyway. Run the command again."


class Switch:
    """Performs the cutover."""

    def __init__(self, sides: Sides, verdict: Callable[[str], None]) -> None:
        """`verdict` is called at each stage with the advice to print on failure: `STAY`, `ADVICE_UNSURE` or `GO`."""
        self._sides, self._source, self._target, self._echo = sides, sides.source, sides.target, sides.say
        self._verdict, self._has_ended = verdict, False

    def finish(self, again: Collection[str], reverse_dsn: str | None) -> None:
        """Verify that both sides are equal and drop the subscription.

        With `reverse_dsn`, also start replicating from the cluster to the source.
        """
        try:
            if self._target.subscribes(MOVE):
                self._switch(again, reverse_dsn)
            else:
                check_finished(self._sides)
                self._mark_finished()
                self._echo("The migration was already finished, so the databases are not compared.")
                if reverse_dsn:
                    WayBack(self._sides).open_later(reverse_dsn)
        finally:
            if self._has_ended:
                self._clean_up()
        self._sides.check_losses("The migration is finished.")

    def _switch(self, recopy: Collection[str], reverse_dsn: str | None) -> None:
        self._verdict(STAY)
        tables, way_back = self._sides.moving(), WayBack(self._sides)
        way_back.close()  # left by an interrupted cutover
        self._target.rows(workspace.CREATE)  # an earlier release created only part of the workspace
        drift.report_changes(self._sides)
        self._sides.check_losses("Make the same changes on the cluster.")
        with way_back.opened(reverse_dsn) if reverse_dsn else nullcontext():
            comparison = self._compare(tables, recopy)
            large_objects.mirror(self._sides, self._source, self._target, at_rest=True)
            self._sides.check_losses("The migration is not finished.")
            sequences = self._sides.set_sequences(self._source, self._target)
            if reverse_dsn:
                way_back.create_reverse_slot()
            comparison.check_rest(tables)
            self._commit_cutover()
            self._echo(f"All {len(tables)} tables have equal digests, and {sequences} sequences are set.")
        self._echo("The application may switch to ShardForge now.")

    def _mark_finished(self) -> None:
        self._has_ended = True
        self._verdict(GO)

    def _clean_up(self) -> None:
        """Do the remaining work that the application does not have to wait for."""
        for slot in (comparison_slot(self._sides.slot), self._sides.slot):
            self._source.drop_slot(slot)
        self._source.rows(f"DROP PUBLICATION IF EXISTS {MOVE}, {INSERTS}")
        self._sides.refresh_views(self._source, self._target)

    def _compare(self, tables: dict[str, Table], recopy: Collection[str]) -> Comparison:
        sides = self._sides
        comparison = Comparison(sides, Progress(sides, TRANSIENT_SECONDS))
        if not comparison.has_slot:
            self._echo("No earlier comparison is available, so all rows will be read.")
        if differing := comparison.run(tables, at_rest=True):
            published = sides.published()
            followed = {name: differing[name] for name in differing if published[name] == {MOVE} and name not in recopy}
            hint = "Stop all writes to both sides. If a table still differs, add --copy-again TABLE."
            rows.raise_on_differences(followed, hint)
            comparison.check_rest(tables)  # otherwise the subscription could reapply changes that the copy includes
            for name in differing:
                self._echo(f"Copying {name} again.")
                rows.copy_again(self._source.connection, self._target.connection, tables[name])
            to_recheck = tables if comparison.has_slot else {name: tables[name] for name in differing}
            rows.raise_on_differences(comparison.run(to_recheck, at_rest=True), hint)
        return comparison

    def _commit_cutover(self) -> None:
        connection = self._target.connection
        try:
            with connection.transaction():
                connection.execute(f"SET LOCAL lock_timeout = '{LOCK_SECONDS}s'".encode())
                workspace.remove(connection)
                connection.execute(unsubscription(MOVE).encode())
                self._verdict(ADVICE_UNSURE)
        except psycopg.errors.LockNotAvailable:
            hint = "Find it in pg_stat_activity, end it, and run --finish again."
            raise QueryError("an open transaction in the cluster has locked a table", "55P03", hint=hint) from None
        self._mark_finished()


def check_finished(sides: Sides) -> None:
    """Raise 55000 unless the migration is finished, so that the cluster holds the application's current data."""
    if sides.target.subscribes(MOVE):
        raise QueryError("the migration is not finished", "55000", hint="Run --finish first.")
    if not sides.there.keys() & sides.here.keys():
        raise QueryError(
            "no migration of this database has started", "55000", hint="Run the command without this option."
        )
    if workspace.exists(sides.target) or sides.recall(RETURNED):
        what = "the migration was rolled back" if sides.recall(RETURNED) else "the migration was abandoned"
        raise QueryError(what, "55000", hint="To migrate again, first drop the database on the cluster.")
