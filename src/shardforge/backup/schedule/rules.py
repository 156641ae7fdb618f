"""When a series of backups does what. PURE."""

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
"""The pause after an error that only an operator can end."""
PRUNE_SECONDS: Final = limits.declare(__name__, "PRUNE_SECONDS", 60.0, small=2.0)
"""A place is pruned after an attempt, but not more often than this."""
CHORE_SECONDS_MIN: Final = 10.0
CHORE_SECONDS_MAX: Final = 600.0
"""The pauses after a chore has failed."""
STALL_SECONDS: Final = 150.0
"""A backup stalls if it reads no page for so long, beyond the time that its file may take on the slowest line."""
_SLOWEST_BYTES_A_SECOND: Final = 25_000
OUTAGE_SECONDS: Final = 3600.0
"""The controller's backups may fail for so long, and lose no moment."""
GRACE_SECONDS: Final = 30.0
"""Versions are kept for so long even on a short disk. So many seconds of them cannot be what fills it."""
_ONE_LISTING_OBJECTS: Final = 1000
_SMALL_RELIST_SECONDS: Final = 10.0
_LATE_SECONDS: Final = 30.0
_LATE_WHILE_ADVANCING_SECONDS: Final = 300.0


class Terms(NamedTuple):
    """What a series is to do. All are seconds."""

    every: float
    keep: float
    """Older moments are removed; 0: none are."""
    outage: float
    """The cluster keeps every change for so long beyond a few intervals."""

    @property
    def held(self) -> float:
        """For how long after a backup the cluster keeps every change for the next one."""
        return 3 * self.every + self.outage


def pause_after(terms: Terms, failures: int, *, is_lasting: bool = False) -> float:
    """The seconds from one attempt to the next: from its beginning if it has succeeded, and else from its end."""
    if not failures:
        return terms.every
    return LASTING_SECONDS if is_lasting else min(terms.every, RETRY_SECONDS_MAX, 2.0 ** min(failures - 1, 10))


def overdue_seconds(terms: Terms, age_seconds: float, *, has_backup: bool, is_advancing: bool) -> float:
    """For how long the backups have been unhealthy, whether or not any error is known; 0: they are healthy.

    `age_seconds` is the age of the newest moment that can be restored, or else that of the schedule.
    """
    if not has_backup:  # the first one may take hours, and has an alert of its own
        return 0.0 if is_advancing else max(0.0, age_seconds - _LATE_SECONDS)
    return max(0.0, age_seconds - 2 * terms.every - (_LATE_WHILE_ADVANCING_SECONDS if is_advancing else _LATE_SECONDS))


def is_relisting_due(objects: int, unlisted_seconds: float) -> bool:
    """Whether to look for lost files before a backup. In a small place that takes only one request."""
    return 0 < objects <= _ONE_LISTING_OBJECTS and unlisted_seconds >= _SMALL_RELIST_SECONDS


def chore_pause(failures: int) -> float:
    """The seconds for which a chore rests after some failures in a row. Each attempt may cost many requests."""
    return min(CHORE_SECONDS_MAX, CHORE_SECONDS_MIN * 2.0 ** min(failures - 1, 10))


def stall_seconds(read_bytes: int) -> float:
    """For how long a backup that has read so much may give no sign. An upload tells nothing of itself."""
    return STALL_SECONDS + min(read_bytes, FILE_BYTES) / _SLOWEST_BYTES_A_SECOND


def pruned_before(terms: Terms, newest_us: int, now_us: int) -> int:
    """The time before which moments may go. Of two clocks the earlier counts: one that is ahead removes nothing."""
    return min(newest_us, now_us) - round(terms.keep * 1e6) if terms.keep else 0


def must_give_way(terms: Terms, kept_seconds: float, stuck_seconds: float | None, *, short: bool, full: bool) -> bool:
    """Whether to give up the old versions that are kept for a place, and with them the moments since the last backup.

    `kept_seconds` is the age of the oldest. `stuck_seconds` says for how long backups have failed; it is None while
    one may be advancing. A disk of the cluster may be `short` of room, or `full`.
    """
    if full or (short and stuck_seconds is not None):
        return kept_seconds > GRACE_SECONDS
    return stuck_seconds is not None and stuck_seconds > terms.outage and kept_seconds > terms.held


def keeping_versions(rows: Mapping[str, ProtectedTimestamp], place: str, *, beside: bool) -> list[str]:
    """The protections by which the schedule keeps old versions for a place. Commands look after their own.

    Those of a full backup `beside` the others are much older, and give way by themselves.
    """
    own, full = scheduled_protection(place), beside_protection(place)
    kept = (name for name, row in rows.items() if row.versions and (name == place or name.startswith(own)))
    return [name for name in kept if name.startswith(full) == beside]


def left_over(rows: Mapping[str, ProtectedTimestamp], place: str, newest: Timestamp) -> list[str]:
    """The protections of attempts that were given up before the `newest` scheduled backup began.

    That of a full backup beside the others is left over once the cluster knows of a later full one.
    """
    found = [name for name in keeping_versions(rows, place, beside=False) if rows[name].renewed < newest]
    if (full := rows.get(full_protection(place))) is not None:
        found += [name for name in keeping_versions(rows, place, beside=True) if rows[name].timestamp < full.timestamp]
    return [name for name in found if name != place]


def unneeded(rows: Mapping[str, ProtectedTimestamp], place: str) -> list[str]:
    """The protections that end when the schedule leaves a place.

    The note of the newest backup stays. Without it the cluster would take its own backups there for those of a twin.
    """
    own = scheduled_protection(place)
    return [name for name in rows if name in (place, full_protection(place)) or name.startswith(own)]
