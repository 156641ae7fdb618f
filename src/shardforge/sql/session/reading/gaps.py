"""Warns a client about the rows that are missing when `shardforge.skip_damaged` lets its reads skip corrupt files.

A *gap* is a key range that a scan could not read. Each gap produces a warning. In addition, the session's first
transaction with this setting warns about quarantined shards and about lost definitions and commits.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from shardforge.encoding.keys import without_values
from shardforge.errors import DatabaseError
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import identifying_index
from shardforge.sql.catalog.keyspace import table_finder
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.execute.constraints.details import Viewer
from shardforge.sql.execute.dml.rowwriter import row_codec, stored_positions
from shardforge.sql.session.instance import Instance
from shardforge.storage.past_damage import Gap, Row
from shardforge.txn.transaction import Transaction


class GapNotices:
    """Sends one session's client warnings about the rows that its reads have skipped."""

    def __init__(
        self,
        instance: Instance,
        viewer: Callable[[], Viewer],
        catalog: Callable[[], CatalogSnapshot],
        notice: Callable[..., None],
    ) -> None:
        """`viewer` and `catalog` return the session's user and catalog. `notice` queues a notice for its client."""
        self._instance = instance
        self._viewer = viewer
        self._catalog = catalog
        self._notice = notice
        self._has_warned_of_losses = False

    def forget(self) -> None:
        """Re-enable the one-time warning, because the session has a new client."""
        self._has_warned_of_losses = False

    def allow_gaps(self, transaction: Transaction) -> None:
        """Let a transaction skip corrupt files. For the session's first such transaction, also warn of lost commits."""
        transaction.passes_gap = self._warn_of_gap
        if not self._has_warned_of_losses:
            self._has_warned_of_losses = True
            self._warn_of_losses()

    def _warn_of_gap(self, gap: Gap) -> None:
        """Warn the client of one gap, and identify the rows on either side of it if they are known."""
        number = table_finder(self._catalog().tables())(gap.start)
        table = next((table for table in self._catalog().tables() if table.id == number), None)
        if table is None:
            start = gap.start if self._viewer().access is None else without_values(gap.start)
            self._notice("WARNING", "XX001", "some index entries could not be read", detail=f"From key {start.hex()}.")
            return
        bounds = [
            f"{word} {self._key_text(table, row)}"
            for word, row in (("after", gap.before), ("before", gap.after))
            if row is not None and row[0][: len(gap.start) // 2] == gap.start[: len(gap.start) // 2]
        ]
        bucket_text = ""
        if gap.start[:1] == b"h":
            bucket_text = f" in hash bucket {int.from_bytes(gap.start[1:3])}"
        where = " and ".join(bounds) if bounds else "their keys are unknown"
        self._notice("WARNING", "XX001", f'rows of table "{table.name}" could not be read{bucket_text}: {where}')

    def _warn_of_losses(self) -> None:
        """Warn the client of lost definitions and commits, and list the rows of its database that lost changes."""
        lost = self._instance.catalog.lost
        for what in (*lost.get(0, ()), *lost.get(self._catalog().database.id, ())):
            self._notice("WARNING", "XX001", what)
        table_of = table_finder(self._catalog().tables())
        tables: dict[int | None, Table] = {table.id: table for table in self._catalog().tables()}
        frozen = self._instance.store.coordinator.frozen
        for replica in self._instance.store.host.replicas:
            is_named = replica.id in frozen and (frozen[replica.id].commits or lost)
            if replica.files.quarantine and not is_named:
                self._notice("WARNING", "XX001", f"shard {replica.id} is quarantined: {replica.files.quarantine}")
        for shard, reason in frozen.items():
            if not (reason.commits and tables):
                continue
            self._notice("WARNING", "XX001", f"the log of shard {shard} lost {reason.commits}")
            rows: dict[str, list[str]] = {}
            for key, value in reason.writes:
                table = tables.get(table_of(key))
                if table is not None:
                    with suppress(ValueError, IndexError, TypeError, DatabaseError):  # the row may be corrupt
                        shown = "a deleted row" if value is None else self._key_text(table, (key, value))
                        rows.setdefault(table.name, []).append(shown)
            for name, keys in rows.items():
                self._notice(
                    "WARNING",
                    "XX001",
                    f'rows of table "{name}" have lost changes: {", ".join(keys)}',
                )

    def _key_text(self, table: Table, row: Row) -> str:
        """Return the primary key of a stored row, as text for a message."""
        positions = stored_positions(table)
        values = row_codec(table).decode(row[1])
        key = [part.column_id for part in identifying_index(table.indexes).columns]
        return self._viewer().key(table, key, [values[positions[attnum]] for attnum in key]) or "a hidden key"
