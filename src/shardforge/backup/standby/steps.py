"""Which backup a standby applies next, and up to which moment. PURE."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from shardforge.backup.archive import Backup
from shardforge.backup.standby.history import Doubt, continues, doubt_about
from shardforge.backup.standby.offer import Offer
from shardforge.backup.standby.record import Record, Stage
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
    doubt: Doubt | None = None
    """Why all rows are compared. Without a doubt the first step lands a whole state, and later ones apply changes."""

    @property
    def time_us(self) -> int:
        """The time of the moment, in microseconds since 1970."""
        return Timeline(self.backup.timeline).time_of(self.at)


def limit_of(record: Record, now_us: int) -> int | None:
    """The latest time that the standby may show; None: any."""
    if record.promoting:
        return record.promote_to_us or None
    return now_us - round(record.delay_seconds * 1e6) if record.delay_seconds else None


def next_step(offer: Offer, record: Record, now_us: int, doubt: Doubt | None = None) -> Step | None:
    """The step to take; None: the standby is as far as it can or may be. `doubt` is that about its own rows."""
    if record.forfeits:
        return None
    limit_us, with_state = limit_of(record, now_us), offer.with_state()
    allowed = [Step(one, _last_moment(one, limit_us)) for one in offer.backups if one.folder not in offer.refused]
    states = [step for step in allowed if step.backup.folder in with_state]
    if doubt is not None and ((step := _verification(states, record, doubt)) is not None or doubt.is_break):
        return step
    states, linked = [step for step in states if step.at > record.applied], offer.linked()
    if not record.applied:
        return _first(states, record, linked)
    step = _by_changes(allowed, record, linked)
    if step is None and (step := _latest(states)) is not None:
        step = step._replace(doubt=doubt_about(step.backup, record, linked))
    if step is None or _is_put_off(step, record):
        return None
    is_landing = step.doubt is None and record.landing > record.applied and _has_landing(step, record)
    return step._replace(at=record.landing) if is_landing else step


def _verification(states: Sequence[Step], record: Record, doubt: Doubt) -> Step | None:
    """A comparison that needs no new backup. Only an operator's may lead to an earlier moment."""
    present = [Step(step.backup, record.applied) for step in states if step.backup.has(record.applied)]
    least = 1 if doubt is Doubt.ASKED else max(1, record.applied)
    step = _latest([step for step in (*states, *present) if step.at >= least])
    return None if step is None else step._replace(doubt=doubt)


def _first(states: Sequence[Step], record: Record, listed: Sequence[Backup]) -> Step | None:
    """The step of a standby that shows nothing yet. It ends the landing that was begun, if it can."""
    for step in states if record.stage is Stage.LANDING else ():
        if _has_landing(step, record) and continues(step.backup, record, listed):
            return step._replace(at=record.landing)
    last = _latest(states)
    return last if last is None or record.stage is Stage.EMPTY else last._replace(doubt=Doubt.GAP)


def _by_changes(allowed: Sequence[Step], record: Record, listed: Sequence[Backup]) -> Step | None:
    """The step by the shortest backup that has all changes since the standby's moment, and continues its history."""
    # Rows that have landed for a later moment are no changes up to an earlier one, so only a comparison finds them.
    ahead = (step for step in allowed if step.at > record.applied and step.at >= record.landing)
    bridges = (step for step in ahead if tells_changes(step.backup, record.applied))
    proven = (step for step in bridges if continues(step.backup, record, listed))
    return max(proven, key=lambda step: (step.backup.after, step.at), default=None)


def _latest(steps: Sequence[Step]) -> Step | None:
    return max(steps, key=lambda step: step.at, default=None)


def _is_put_off(step: Step, record: Record) -> bool:
    """Whether a delayed standby waits until it may go further into the backup."""
    least_us = max(_PART_US_MIN, record.delay_seconds * 1e6 / _PARTS_A_DELAY)
    is_short = step.time_us - record.applied_us < least_us or step.at < record.landing
    return is_short and step.at < step.backup.until and not record.promoting


def is_still_wanted(step: Step, before: Record, record: Record, now_us: int) -> bool:
    """Whether a step may go on. A promotion or a new delay may want an earlier moment than it was chosen for."""
    if record.forfeits or (record.place, record.resync) != (before.place, before.resync):
        return False
    if record.promoting and step.doubt is Doubt.UPGRADED:  # a mere precaution must not prolong an outage
        return False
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


def _has_landing(step: Step, record: Record) -> bool:
    return record.landing <= step.at and step.backup.has(record.landing)


def _last_moment(backup: Backup, limit_us: int | None) -> Timestamp:
    """The last moment of a backup that is not after a time; 0 if it has none."""
    if limit_us is None or backup.time_us <= limit_us:
        return backup.until
    timeline = Timeline(backup.timeline)
    if limit_us < timeline.time_of(backup.first):
        return Timestamp(0)
    return max(backup.first, min(timeline.timestamp_at(limit_us), backup.until))
