"""The timing rules for periodic backups (a *series*): intervals, backoff, stall detection and retention. PURE.

Between backups, the cluster retains every change by means of named *protected timestamps*, so that any point in time
can be restored later. The last functions here choose which of these to release. Their `rows` are the protected
timestamps by name, and `place` is the id of the backup destination. A *chore* is background work, such as pruning.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from shardforge import limits
from shardforge.backup.blocks import FILE_BYTES
from shardforge.backup.cluster import beside_protection, full_protection, scheduled_protection
from shardforge.ids import Timestamp
from shardforge.shard.timeline.horizon import ProtectedTimestamp

RETRY_SECONDS_MAX: Final = 30.0
LASTING_SECONDS: Final = 60.0
"""The retry delay after an error that only an operator can fix."""
PRUNE_SECONDS: Final = limits.declare(__name__, "PRUNE_SECONDS", 60.0, small=2.0)
"""The minimum interval at which a destination is pruned. Pruning follows a backup attempt."""
CHORE_SECONDS_MIN: Final = 10.0
CHORE_SECONDS_MAX: Final = 600.0
"""The bounds of the backoff after a chore has failed."""
STALL_SECONDS: Final = 150.0
"""A backup has stalled if it reads no page for this time, plus the time to upload its file over the slowest link."""
_MIN_BYTES_PER_SECOND: Final = 25_000
OUTAGE_SECONDS: Final = 3600.0
"""How long the controller's backups may fail without the loss of a recovery point."""
GRACE_SECONDS: Final = 30.0
"""Versions up to this age are retained even if disk space is low, because they cannot be what fills the disk."""
_ONE_LISTING_OBJECTS: Final = 1000
_SMALL_RELIST_SECONDS: Final = 10.0
_LATE_SECONDS: Final = 30.0
_LATE_WHILE_ADVANCING_SECONDS: Final = 300.0


class Terms(NamedTuple):
    """The parameters of a series, all in seconds."""

    every: float
    keep: float
    """The retention period. 0 disables pruning."""
    outage: float
    """How long backups may fail, beyond three intervals, before the cluster stops retaining every change."""

    @property
    def held(self) -> float:
        """How long after a backup the cluster retains every change for the next one."""
        return 3 * self.every + self.outage


def next_attempt_delay(terms: Terms, failures: int, *, is_lasting: bool = False) -> float:
    """Return the delay before the next attempt, from the start of a successful one or the end of a failed one."""
    if not failures:
        return terms.every
    return LASTING_SECONDS if is_lasting else min(terms.every, RETRY_SECONDS_MAX, 2.0 ** min(failures - 1, 10))


def overdue_seconds(terms: Terms, age_seconds: float, *, has_backup: bool, is_advancing: bool) -> float:
    """Return how long the backups have been overdue, whether or not an error is known. 0 means healthy.

    `age_seconds` is the age of the newest recovery point or, if there is none, of the schedule.
    """
    if not has_backup:  # the first backup may take hours, and has its own alert
        return 0.0 if is_advancing else max(0.0, age_seconds - _LATE_SECONDS)
    return max(0.0, age_seconds - 2 * terms.every - (_LATE_WHILE_ADVANCING_SECONDS if is_advancing else _LATE_SECONDS))


def is_relisting_due(objects: int, unlisted_seconds: float) -> bool:
    """Whether to check for lost files before a backup. For a small destination this takes only one request."""
    return 0 < objects <= _ONE_LISTING_OBJECTS and unlisted_seconds >= _SMALL_RELIST_SECONDS


def chore_backoff(failures: int) -> float:
    """Return a chore's backoff after consecutive failures. Each attempt may cost many requests."""
    return min(CHORE_SECONDS_MAX, CHORE_SECONDS_MIN * 2.0 ** min(failures - 1, 10))


def stall_seconds(read_bytes: int) -> float:
    """Return how long a backup that has read `read_bytes` may be silent. An upload reports no progress."""
    return STALL_SECONDS + min(read_bytes, FILE_BYTES) / _MIN_BYTES_PER_SECOND


def prune_cutoff(terms: Terms, newest_us: int, now_us: int) -> int:
    """Return the time before which recovery points may be pruned.

    The retention period is counted back from the earlier of the newest backup's time and the current time, so a clock
    that runs ahead cannot cause deletions.
    """
    return min(newest_us, now_us) - round(terms.keep * 1e6) if terms.keep else 0


def must_give_way(terms: Terms, kept_seconds: float, stuck_seconds: float | None, *, short: bool, full: bool) -> bool:
    """Whether to release a destination's old versions, which loses the recovery points since the last backup.

    `kept_seconds` is the age of the oldest retained version. `stuck_seconds` is how long backups have been failing, or
    None while one may be making progress. `short` and `full` mean that a disk in the cluster is low on space, or full.
    """
    if full or (short and stuck_seconds is not None):
        return kept_seconds > GRACE_SECONDS
    return stuck_seconds is not None and stuck_seconds > terms.outage and kept_seconds > terms.held


def version_holds(rows: Mapping[str, ProtectedTimestamp], place: str, *, beside: bool) -> list[str]:
    """Return the schedule's protected timestamps that retain versions. Commands manage their own.

    With `beside`, return those of a concurrent full backup instead. They are much older, and are released separately.
    """
    prefix, full_prefix = scheduled_protection(place), beside_protection(place)
    retaining = (name for name, row in rows.items() if row.versions and (name == place or name.startswith(prefix)))
    return [name for name in retaining if name.startswith(full_prefix) == beside]


def left_over(rows: Mapping[str, ProtectedTimestamp], place: str, newest: Timestamp) -> list[str]:
    """Return the protected timestamps of attempts that were abandoned before the `newest` scheduled backup began.

    A concurrent full backup counts as abandoned once the cluster knows of a later full backup.
    """
    found = [name for name in version_holds(rows, place, beside=False) if rows[name].renewed < newest]
    if (full := rows.get(full_protection(place))) is not None:
        found += [name for name in version_holds(rows, place, beside=True) if rows[name].timestamp < full.timestamp]
    return [name for name in found if name != place]


def unneeded(rows: Mapping[str, ProtectedTimestamp], destination_id: str) -> list[str]:
    """Return the protected timestamps to release when the schedule stops using a destination.

    The record of the newest backup is kept. Without it, the cluster would mistake its own backups at that destination
    for those of a copy of its disks.
    """
    own = scheduled_protection(destination_id)
    return [name for name in rows if name in (destination_id, full_protection(destination_id)) or name.startswith(own)]
