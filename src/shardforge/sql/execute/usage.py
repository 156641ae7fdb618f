"""What has been done with tables and indexes since the node began to serve, for pg_stat_user_tables and its kin.

As in PostgreSQL, changes of transactions that were rolled back count too.
"""

from __future__ import annotations

INTERRUPTIBLE = False  # all sessions share its state


class Counts:
    """Of one table or index. A table's scans are those of all of it, an index's those that it narrows."""

    __slots__ = ("deleted", "inserted", "rows_read", "scans", "updated")

    def __init__(self) -> None:
        self.scans = 0
        self.rows_read = 0
        self.inserted = 0
        self.updated = 0
        self.deleted = 0


class Usage:
    """Counts by oid."""

    __slots__ = ("counts",)

    def __init__(self) -> None:
        self.counts: dict[int, Counts] = {}

    def of(self, oid: int) -> Counts:
        """Those of a table or index, to be read or added to."""
        found = self.counts.get(oid)
        if found is None:
            found = self.counts[oid] = Counts()
        return found
