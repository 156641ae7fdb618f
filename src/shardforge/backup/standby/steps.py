"""Chooses a standby's next *step*: the backup that it applies, and the timestamp to advance to. PURE.

A step never passes the configured delay, or the target time of a promotion. `next_step` tries these in order:

1. If the standby's own rows are in doubt, a *comparison*, which checks all rows against a backup.
2. If the standby is empty, the latest complete state.
3. The changes in a backup that provably continues the standby's history (`history`).
4. A comparison with the latest complete state.

Large steps ingest rows as files before they commit (*landing*). An interrupted ingestion is completed if possible.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from shardforge.backup.archive import Backup
from shardforge.backup.standby.history import Doubt, continues, doubt_about
from shardforge.backup.standby.offer import Offer
from shardforge.backup.standby.record import Record, Stage
from shardforge.backup.state import has_changes_since
from shardforge.ids import Timestamp
from shardforge.shard.timeline.timeline import Timeline

_STEP_US_MIN: Final = 10_000_000
_STEPS_PER_DELAY: Final = 60
"""A delayed standby rereads a backup for each step within it, so these constants set a minimum step length."""


class Step(NamedTuple):
    """The next step of a standby: the backup to apply, and the timestamp to reach."""

    backup: Backup
    at: Timestamp
    doubt: Doubt | None = None
    """The reason to compare all rows. If None, the first step ingests a whole state, and later steps apply changes."""

    @property
    def time_us(self) -> int:
        """The wall-clock time of `at`, in microseconds since 1970."""
        return Timeline(self.backup.timeline).time_of(self.at)


def limit_of(record: Record, now_us: int) -> int | None:
    """Return the latest time that the standby may advance to, or None if there is no limit."""
    if record.promoting:
        return record.promote_to_us or None
    return now_us - round(record.delay_seconds * 1e6) if record.delay_seconds else None


def next_step(offer: Offer, record: Record, now_us: int, doubt: Doubt | None = None) -> Step | None:
    """Return the next step, or None if the standby cannot or must not advance.

    `doubt` is the reason, if any, why the standby's own rows may not match its recorded progress.
    """
    if record.forfeits:
        return None
    limit_us, with_state = limit_of(record, now_us), offer.with_state()
    allowed = [Step(one, _last_moment(one, limit_us)) for one in offer.backups if one.folder not in offer.refused]
    states = [step for step in allowed if step.backup.folder in with_state]
    if doubt is not None and ((step := _comparison_step(states, record, doubt)) is not None or doubt.is_break):
        return step
    states, linked = [step for step in states if step.at > record.applied], offer.linked()
    if not record.applied:
        return _first(states, record, linked)
    step = _incremental_step(allowed, record, linked)
    if step is None and (step := _latest(states)) is not None:
        step = step._replace(doubt=doubt_about(step.backup, record, linked))
    if step is None or _is_deferred(step, record):
        return None
    is_landing = step.doubt is None and record.landing > record.applied and _has_landing(step, record)
    return step._replace(at=record.landing) if is_landing else step


def _comparison_step(states: Sequence[Step], record: Record, doubt: Doubt) -> Step | None:
    """Choose a comparison that needs no new backup. Only one that an operator requested may go back in time."""
    present = [Step(step.backup, record.applied) for step in states if step.backup.has(record.applied)]
    min_timestamp = 1 if doubt is Doubt.ASKED else max(1, record.applied)
    step = _latest([step for step in (*states, *present) if step.at >= min_timestamp])
    return None if step is None else step._replace(doubt=doubt)


def _first(states: Sequence[Step], record: Record, listed: Sequence[Backup]) -> Step | None:
    """Choose the step of a standby that has no visible data yet. It completes a started ingestion if possible."""
    for step in states if record.stage is Stage.LANDING else ():
        if _has_landing(step, record) and continues(step.backup, record, listed):
            return step._replace(at=record.landing)
    last = _latest(states)
    return last if last is None or record.stage is Stage.EMPTY else last._replace(doubt=Doubt.GAP)


def _incremental_step(allowed: Sequence[Step], record: Record, listed: Sequence[Backup]) -> Step | None:
    """Choose the shortest backup that has all changes since `record.applied`, and continues the standby's history."""
    # A step must not end before the timestamp of rows that are already ingested. The changes up to an earlier timestamp
    # would not undo those rows, so only a comparison can find them.
    ahead = (step for step in allowed if step.at > record.applied and step.at >= record.landing)
    bridges = (step for step in ahead if has_changes_since(step.backup, record.applied))
    proven = (step for step in bridges if continues(step.backup, record, listed))
    return max(proven, key=lambda step: (step.backup.after, step.at), default=None)


def _latest(steps: Sequence[Step]) -> Step | None:
    return max(steps, key=lambda step: step.at, default=None)


def _is_deferred(step: Step, record: Record) -> bool:
    """Whether a delayed standby should wait until it can take a longer step within the backup."""
    min_step_us = max(_STEP_US_MIN, record.delay_seconds * 1e6 / _STEPS_PER_DELAY)
    is_short = step.time_us - record.applied_us < min_step_us or step.at < record.landing
    return is_short and step.at < step.backup.until and not record.promoting


def is_still_wanted(step: Step, before: Record, record: Record, now_us: int) -> bool:
    """Whether a running step may continue. A promotion or a new delay may require an earlier timestamp."""
    if record.forfeits or (record.place, record.resync) != (before.place, before.resync):
        return False
    if record.promoting and step.doubt is Doubt.UPGRADED:  # a precautionary comparison must not prolong an outage
        return False
    limit_us = limit_of(record, now_us)
    return limit_us is None or step.time_us <= limit_us or limit_of(record, 0) == limit_of(before, 0)


def is_at_its_goal(backups: Sequence[Backup], record: Record) -> bool:
    """Whether a promotion may complete at the standby's position. It never completes before its target time."""
    target_us = record.promote_to_us
    if record.applied_us >= target_us:
        return bool(record.applied)
    # If the primary's clock jumped, there may be no timestamp with exactly that time.
    return any(
        backup.time_us >= target_us and 0 < _last_moment(backup, target_us) <= record.applied for backup in backups
    )


def _has_landing(step: Step, record: Record) -> bool:
    return record.landing <= step.at and step.backup.has(record.landing)


def _last_moment(backup: Backup, limit_us: int | None) -> Timestamp:
    """Return the latest recovery point of a backup that is not after `limit_us`, or 0 if there is none."""
    if limit_us is None or backup.time_us <= limit_us:
        return backup.until
    timeline = Timeline(backup.timeline)
    if limit_us < timeline.time_of(backup.first):
        return Timestamp(0)
    return max(backup.first, min(timeline.timestamp_at(limit_us), backup.until))
