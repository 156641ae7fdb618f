"""Usage counters of tables and indexes since the node began to serve, for pg_stat_user_tables and similar views.

As in PostgreSQL, changes of transactions that were rolled back count too.
"""

from __future__ import annotations


class Counts:
    """The counters of one table or index. A table counts its full scans, an index the scans that it narrows."""

    __slots__ = ("deleted", "inserted", "rows_read", "scans", "updated")

    def __init__(self) -> None:
        self.scans = 0
        self.rows_read = 0
        self.inserted = 0
        self.updated = 0
        self.deleted = 0

    def values(self) -> tuple[int, int, int, int, int]:
        """Scans, and rows read, inserted, updated and deleted."""
        return self.scans, self.rows_read, self.inserted, self.updated, self.deleted

    def count_lookup(self, value: bytes | None) -> None:
        """A key was looked up, and had this value."""
        self.scans += 1
        if value is not None:
            self.rows_read += 1


class Usage:
    """Counts by oid."""

    __slots__ = ("counts",)

    def __init__(self) -> None:
        self.counts: dict[int, Counts] = {}

    def of(self, oid: int) -> Counts:
        """The counters of a table or index, to be read or added to."""
        found = self.counts.get(oid)
        if found is None:
            found = self.counts[oid] = Counts()
        return found
