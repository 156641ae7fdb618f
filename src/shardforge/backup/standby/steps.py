"""Which backup a standby applies next, and up to which moment. PURE."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from shardforge.backup.archive import Backup
from shardforge.backup.standby.record import Record
from shardforge.ids import Timestamp
from shardforge.shard.timeline.timeline import Timeline

_PART_US_MIN: Final = 10_000_000
_PARTS_A_DELAY: Final = 60
"""A delayed standby reads a backup again for each part of it, so its steps inside one are not too short."""


class Step(NamedTuple):
    """The next moment of a standby."""

    backup: Backup
    at: Timestamp
    is_whole: bool
    """Whether it takes the whole state at that moment, because the backup does not tell all changes that lead there."""

    @property
    def time_us(self) -> int:
        """The time of the moment, in microseconds since 1970."""
        return Timeline(self.backup.timeline).time_of(self.at)


def line_of(backups: Sequence[Backup], cluster: str) -> list[Backup]:
    """The backups that may be of a cluster. Those of release 0.4.0 name none."""
    return [backup for backup in backups if not cluster or backup.cluster in ("", cluster)]


def followed_line(backups: Sequence[Backup], record: Record) -> list[Backup]:
    """The backups that a standby may apply."""
    if record.cluster or not backups:
        return line_of(backups, record.cluster)
    if not record.applied:
        return line_of(backups, backups[-1].cluster)
    # It has followed release 0.4.0. After an upgrade the backups go on, but another cluster begins with a full one.
    first = next((backup for backup in backups if backup.cluster), None)
    if first is None or (first.full and first.since == first.until):
        return [backup for backup in backups if not backup.cluster]
    return line_of(backups, first.cluster)


def limit_of(record: Record, now_us: int) -> int | None:
    """The latest time that the standby may show; None: any."""
    if record.promoting:
        return record.promote_to_us or None
    return now_us - round(record.delay_seconds * 1e6) if record.delay_seconds else None


def next_step(backups: Sequence[Backup], record: Record, now_us: int) -> Step | None:
    """The step to take with the backups of the standby's line; None: it is as far as it can or may be."""
    limit_us, applied = limit_of(record, now_us), record.applied
    ahead = [(backup, at) for backup in backups if (at := _last_moment(backup, limit_us)) > applied]
    if not ahead:
        return None
    if not applied:
        begun = [(backup, record.landing) for backup, at in ahead if _has_up_to(backup, record.landing, at)]
        return Step(*max(begun or ahead, key=lambda found: found[1]), is_whole=True)
    if bridges := [found for found in ahead if _tells_changes(found[0], applied)]:
        step = Step(*max(bridges, key=lambda found: (found[0].after, found[1])), is_whole=False)
    else:
        step = Step(*max(ahead, key=lambda found: found[1]), is_whole=True)
    least_us = max(_PART_US_MIN, record.delay_seconds * 1e6 / _PARTS_A_DELAY)
    is_short = step.at < step.backup.until and step.time_us - record.applied_us < least_us
    return None if is_short and not record.promoting else step


def is_at_its_goal(backups: Sequence[Backup], record: Record) -> bool:
    """Whether a promotion may end where the standby is. One that names a moment ends at no earlier one."""
    wanted_us = record.promote_to_us
    if record.applied_us >= wanted_us:
        return bool(record.applied)
    # If the first cluster's clock has jumped, no timestamp may have just that time.
    return any(
        backup.time_us >= wanted_us and 0 < _last_moment(backup, wanted_us) <= record.applied for backup in backups
    )


def _has_up_to(backup: Backup, moment: Timestamp, last: Timestamp) -> bool:
    return 0 < moment <= last and backup.has(moment)


def _last_moment(backup: Backup, limit_us: int | None) -> Timestamp:
    """The last moment of a backup that is not after a time; 0 if it has none."""
    if limit_us is None or backup.time_us <= limit_us:
        return backup.until
    timeline = Timeline(backup.timeline)
    if limit_us < timeline.time_of(backup.since):
        return Timestamp(0)
    return max(backup.since, min(timeline.timestamp_at(limit_us), backup.until))


def _tells_changes(backup: Backup, applied: Timestamp) -> bool:
    """Whether a backup has every key that has changed since a moment. A full one lacks deletions before `since`."""
    return backup.since <= applied or 0 < backup.after <= applied
