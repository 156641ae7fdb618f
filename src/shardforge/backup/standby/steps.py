"""Which backup a standby applies next, and up to which moment. PURE."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from shardforge.backup.archive import Backup
from shardforge.backup.standby.record import Record
from shardforge.backup.state import tells_changes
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


def next_step(backups: Sequence[Backup], record: Record, now_us: int, damaged: Collection[str] = ()) -> Step | None:
    """The step to take with the backups of the standby's line; None: it is as far as it can or may be.

    `damaged` are the folders of backups with a file that cannot be read.
    """
    limit_us, applied, landing = limit_of(record, now_us), record.applied, record.landing
    ahead = [(backup, at) for backup in backups if (at := _last_moment(backup, limit_us)) > applied]
    bridges = [found for found in ahead if tells_changes(found[0], applied) and found[0].folder not in damaged]
    broken = _without_state(backups, damaged)
    states = [found for found in ahead if found[0].id not in broken]
    if applied and bridges:
        backup, at = max(bridges, key=lambda found: (found[0].after, found[1]))
        # Rows that have landed for a later moment are no changes up to this one, so only a comparison finds them.
        if at >= landing or backup.id not in broken:
            step = Step(backup, at, is_whole=at < landing)
            if _is_put_off(step, record):
                return None
            return step._replace(at=landing) if applied < landing and _has_up_to(backup, landing, at) else step
    if not states:
        return None
    if not applied:
        begun = [(backup, landing) for backup, at in states if _has_up_to(backup, landing, at)]
        return Step(*max(begun or states, key=lambda found: found[1]), is_whole=True)
    step = Step(*max(states, key=lambda found: found[1]), is_whole=True)
    return None if _is_put_off(step, record) else step


def _without_state(backups: Sequence[Backup], damaged: Collection[str]) -> set[str]:
    """The ids of the damaged backups, and of those that continue one. The latter still tell their own changes."""
    broken: set[str] = set()
    for backup in backups if damaged else ():
        if backup.folder in damaged or backup.base in broken:
            broken.add(backup.id)
    return broken


def _is_put_off(step: Step, record: Record) -> bool:
    """Whether a delayed standby waits until it may go further into the backup."""
    least_us = max(_PART_US_MIN, record.delay_seconds * 1e6 / _PARTS_A_DELAY)
    is_short = step.time_us - record.applied_us < least_us or step.at < record.landing
    return is_short and step.at < step.backup.until and not record.promoting


def is_still_wanted(step: Step, before: Record, record: Record, now_us: int) -> bool:
    """Whether a step may go on. A promotion or a new delay may want an earlier moment than it was chosen for."""
    limit_us = limit_of(record, now_us)
    return limit_us is None or step.time_us <= limit_us or limit_of(record, 0) == limit_of(before, 0)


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
