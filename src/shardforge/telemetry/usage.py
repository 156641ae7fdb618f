"""Usage counters of tables, indexes and databases, for pg_stat_user_tables, pg_stat_database and similar views.

As in PostgreSQL, changes made by rolled-back transactions are counted too.
"""

from __future__ import annotations

from typing import Final

_DEADLOCK: Final = "40P01"
_DAMAGE: Final = "XX001"


class Counts:
    """The counters of one table or index. A table counts its full scans, and an index counts its index scans."""

    __slots__ = ("deleted", "inserted", "rows_read", "scans", "updated")

    def __init__(self) -> None:
        self.scans = 0
        self.rows_read = 0
        self.inserted = 0
        self.updated = 0
        self.deleted = 0

    def reset(self) -> None:
        """Reset the counters in place, because running scans hold a reference to this object."""
        self.scans = self.rows_read = self.inserted = self.updated = self.deleted = 0

    def values(self) -> tuple[int, int, int, int, int]:
        """Scans, and rows read, inserted, updated and deleted."""
        return self.scans, self.rows_read, self.inserted, self.updated, self.deleted

    def count_lookup(self, value: bytes | None) -> None:
        """Count a key lookup that found `value`."""
        self.scans += 1
        if value is not None:
            self.rows_read += 1


class Usage:
    """Counts by oid."""

    __slots__ = ("counts",)

    def __init__(self) -> None:
        self.counts: dict[int, Counts] = {}

    def of(self, oid: int) -> Counts:
        """Return the counters of a table or index, creating them if needed."""
        found = self.counts.get(oid)
        if found is None:
            found = self.counts[oid] = Counts()
        return found


class DatabaseCounts:
    """The activity of one process's sessions in one database. Timestamps are microseconds since 1970."""

    def __init__(self) -> None:
        self.reset(0)

    def reset(self, now_us: int) -> None:
        """Reset the counters in place, because sessions hold a reference to this object."""
        self.reset_us: int = now_us
        self.committed: int = 0
        self.rolled_back: int = 0
        self.deadlocks: int = 0
        self.damaged_reads: int = 0
        self.last_damage_us: int = 0
        self.temp_files: int = 0
        self.temp_bytes: int = 0
        self.sessions: int = 0
        self.sessions_abandoned: int = 0
        self.sessions_fatal: int = 0
        self.sessions_killed: int = 0
        self.session_us: int = 0
        """The total duration of the sessions that have ended."""
        self.active_us: int = 0
        self.idle_in_transaction_us: int = 0

    def count_failure(self, sqlstate: str, now_us: int) -> None:
        """Count a failed statement, whether or not a routine catches the error."""
        if sqlstate == _DEADLOCK:
            self.deadlocks += 1
        elif sqlstate == _DAMAGE:
            self.damaged_reads += 1
            self.last_damage_us = now_us

    def time_since(self, started_us: int, now_us: int) -> int:
        """Return the part of a session's duration that lies after the last reset."""
        return max(now_us - max(started_us, self.reset_us), 0)
