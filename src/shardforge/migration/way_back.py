"""Implements rollback of a migration, which returns the application to the old PostgreSQL database (the source).

`--reverse` makes the source subscribe to the cluster's changes, either during the cutover (`opened`) or after it
(`open_later`). `--back` later verifies that the source has all the data (`compare`), and drops that subscription
(`hand_over`).
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Final

import psycopg

from shardforge.errors import QueryError
from shardforge.migration import drift, large_objects, rows
from shardforge.migration.findings import listed
from shardforge.migration.servers import POLL_SECONDS, TRANSIENT_SECONDS, reason_of
from shardforge.migration.sides import Sides, only, unsubscription

REVERSE: Final = "shardforge_reverse"
"""The name of the publication on the cluster and of the subscription on the source."""
RETURNED: Final = "returned"
"""The name of the flag that `--back` stores, so that no later command overwrites the old database."""
NEEDS: Final = (
    "The source user must be a superuser or, from PostgreSQL 16, a member of pg_create_subscription."
    " Use --reverse-dsn to specify how the source connects to the cluster, with file paths on the source's machine"
)
STAY: Final = "The application must not switch back. It can resume on the cluster."
GO: Final = "The data is complete, so the application may switch back anyway. Run --back again."
_SENDING: Final = """
    SELECT active, confirmed_flush_lsn, greatest(confirmed_flush_lsn, flush_lsn) >= %s::pg_lsn
    FROM pg_replication_slots LEFT JOIN pg_stat_replication ON pid = active_pid WHERE slot_name = %s"""


class WayBack:
    """Manages the reverse subscription, through which the old database replicates from the cluster."""

    def __init__(self, sides: Sides) -> None:
        self._sides, self._source, self._target, self._echo = sides, sides.source, sides.target, sides.say
        self._slot = sides.target.slot_name(REVERSE)
        self._tables = {name: table for name, table in sides.there.items() if name in sides.here}

    @contextmanager
    def opened(self, dsn: str) -> Iterator[None]:
        """Create a disabled subscription on entry, and enable it on exit.

        The `with` body must create the slot, for example by calling `create_reverse_slot`. On failure, the
        subscription, slot and publication are removed.
        """
        here = [self._sides.here[name] for name in self._tables if self._sides.here[name].logged]
        tables = f"FOR TABLE {only([table.name for table in here])}" if here else ""
        whole = "".join(f"ALTER TABLE {table.name} REPLICA IDENTITY FULL; " for table in here if not table.identified)
        try:
            self._target.rows(f"{whole}DROP PUBLICATION IF EXISTS {REVERSE}; CREATE PUBLICATION {REVERSE} {tables}")
            self._subscribe(dsn)
            yield
            self._source.rows(f"ALTER SUBSCRIPTION {REVERSE} ENABLE")
        except BaseException:
            self._target.drop_slot(self._slot)  # first, in case the source is unreachable
            self.close()
            raise
        self._echo("The old database is replicating from this cluster.")

    def _subscribe(self, dsn: str) -> None:
        """Create the subscription, which connects immediately.

        A failure is not retried, because the application's writes may be stopped while this runs.
        """
        literal = self._source.connection_literal(dsn)
        try:
            self._source.connection.execute(
                f"CREATE SUBSCRIPTION {REVERSE} CONNECTION {literal} PUBLICATION {REVERSE}"
                f" WITH (enabled = false, create_slot = false, copy_data = false, slot_name = {self._slot})".encode()
            )
        except psycopg.Error as error:
            message, hint = (
                f"the source cannot subscribe to the cluster: {reason_of(error)}",
                f"{NEEDS}. Or omit --reverse.",
            )
            raise QueryError(message, error.sqlstate or "08006", hint=hint) from None

    def create_reverse_slot(self) -> None:
        """Create the slot that retains the cluster's changes from now on. Both sides must be equal at this point."""
        self._target.rows("SELECT pg_create_logical_replication_slot(%s, 'pgoutput')", [self._slot])

    def open_later(self, dsn: str) -> None:
        """Start reverse replication when the cluster may already have been written to since the cutover."""
        if self._is_open():
            self._echo("The old database is replicating from this cluster.")
            return
        self.close()
        with self.opened(dsn), self._target.connect(replication="database") as reader:
            reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY")
            reader.execute(f"CREATE_REPLICATION_SLOT {self._slot} LOGICAL pgoutput USE_SNAPSHOT".encode())
            logged = [table for table in self._tables.values() if table.logged]
            for name in rows.differing(self._source.connection, reader, logged, self._echo):
                self._echo(f"Copying {name} back, because it has changed since the cutover.")
                rows.copy_again(reader, self._source.connection, self._tables[name])

    def _is_open(self) -> bool:
        enabled = "SELECT subenabled FROM pg_subscription WHERE subslotname = %s"
        return bool(self._source.value(enabled, [self._slot])) and self._target.has_slot(self._slot)

    def close(self) -> None:
        """Remove the subscription, slot and publication, if they exist."""
        if self._source.subscribes(REVERSE):
            self._source.rows(unsubscription(REVERSE))
        self._target.drop_slot(self._slot)
        self._target.rows(f"DROP PUBLICATION IF EXISTS {REVERSE}")

    def compare(self, again: Collection[str]) -> None:
        """Verify that the old database has all rows, and set its sequences. Tables in `again` may be overwritten."""
        sides, source, target = self._sides, self._source, self._target
        if (missing := sorted(sides.here.keys() - sides.there.keys())) and not sides.skip_errors:
            hint = "Create it there and add --copy-again TABLE, or skip it with --skip-errors."
            raise QueryError(f"the old database has no table {listed(missing)}", "42P01", hint=hint)
        drift.report_additions(sides)
        sides.check_losses("Create it there.")
        is_replicating = self._is_open() and self._catch_up()
        if not is_replicating:
            self._echo("The old database is not replicating from this cluster. If it should be, check its log.")
        tables = {name: sides.here[name] for name in self._tables}
        differing = rows.differing(source.connection, target.connection, tables.values(), self._echo)
        allowed = {*again, *(name for name, table in tables.items() if is_replicating and not table.logged)}
        hint = "Stop all writes to both sides. --back --copy-again TABLE replaces the old database's rows."
        rows.raise_on_differences({name: differing[name] for name in differing if name not in allowed}, hint)
        if not is_replicating:
            self.close()  # otherwise it might resume and reapply changes that a copy includes
        for name in differing:
            self._echo(f"Copying {name} back.")
            rows.copy_again(target.connection, source.connection, tables[name])
        copied = [tables[name] for name in differing]
        rows.raise_on_differences(rows.differing(source.connection, target.connection, copied, self._echo), hint)
        large_objects.mirror(sides, target, source, at_rest=True)
        sides.check_losses()
        sequences = sides.set_sequences(target, source)
        sides.remember(RETURNED, "on")
        self._echo(f"All {len(tables)} tables have equal digests, and {sequences} sequences are set.")

    def hand_over(self) -> None:
        """Drop the subscription after `compare`. Idempotent."""
        self.close()
        if self._source.value("SELECT reset_val = 'on' FROM pg_settings WHERE name = 'default_transaction_read_only'"):
            self._echo("Note: default_transaction_read_only is still enabled on the source.")
        self._echo("The application may switch back to PostgreSQL now.")
        self._sides.refresh_views(self._target, self._source)
        self._sides.check_losses()

    def _catch_up(self) -> bool:
        """Wait until the source has everything committed on the cluster.

        Returns False if the subscriber stays disconnected or fails repeatedly.
        """
        position = self._target.value("SELECT pg_current_wal_lsn()::text")
        inactive_since: dict[str, float] = {}
        reported_at = time.monotonic()
        while found := self._target.rows(_SENDING, [position, self._slot]):
            [(active, confirmed, reached)], now = found, time.monotonic()
            if reached or (not active and now - inactive_since.setdefault(confirmed, now) > TRANSIENT_SECONDS):
                return bool(reached)
            if now - reported_at > rows.SAY_SECONDS:
                self._echo(f"Waiting: the old database is at {confirmed} of {position}.")
                reported_at = now
            time.sleep(5 * POLL_SECONDS)
        return False
