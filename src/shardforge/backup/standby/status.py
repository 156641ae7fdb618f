"""Builds the `standby` key of the status document. PURE.

A standby is a cluster that follows a primary cluster by applying its backups. The job that applies them (`follower`)
runs on the standby's controller, the process that runs cluster-wide jobs. The status combines the job's durable
progress (`Record`) with its in-memory state (`Activity`).

The standby is reported as failing if the record has an error, if the job has made no progress for `STALL_SECONDS`, or
if the standby may be serving data that the primary does not have (`Doubt.is_break`).
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from shardforge.backup.standby.history import Doubt
from shardforge.backup.standby.record import Record

STALL_SECONDS: Final = 30.0


class Activity(NamedTuple):
    """The in-memory state of the job that applies the backups."""

    doubt: Doubt | None = None
    """Why the standby is comparing all its rows with a backup, or is about to. None if it need not."""
    quiet_seconds: float = 0.0
    """The time since the job last read or compared rows, or found that no backup was due."""


def described(record: Record, activity: Activity, now_us: int) -> dict[str, Any]:
    """Return the status of a standby. `now_us` is the time by its own clock."""
    # Until the first backup is applied, measure the lag from when the cluster began to follow. Otherwise a standby
    # that never applies a backup would not trigger the ShardForgeStandbyBehind alert.
    since_us = record.applied_us or record.begun_us
    error = _error(record, activity)
    return {
        "place": record.place or None,
        "state": "comparing" if activity.doubt else "following" if record.applied else "starting",
        "moment_us": record.applied_us or None,
        "newest_backup_us": record.newest_us or None,
        "behind_seconds": round(max(0, now_us - since_us) / 1e6, 1) if since_us else None,
        "delay_seconds": record.delay_seconds,
        "promoting": record.promoting,
        "failing": bool(error),
        "error": error or None,
        "last_comparison": {"moment_us": record.compared_us, "reason": record.compared} if record.compared else None,
    }


def _error(record: Record, activity: Activity) -> str:
    doubt, error = activity.doubt, record.error
    if not error and activity.quiet_seconds > STALL_SECONDS:
        error = f"the standby has made no progress for {activity.quiet_seconds:.0f} s"
    if doubt is None or not doubt.is_break:
        return error
    return f"all rows have to be compared, because {doubt.value}" + (f"; {error}" if error else "")
