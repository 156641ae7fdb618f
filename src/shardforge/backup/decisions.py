"""Decides the next step of a backup attempt, from the listing and the cluster's protected timestamps. PURE.

`creation` gathers the `Facts`, calls `next_step`, executes the step, and repeats until it has a backup to write.
Unfinished backups come first: each is left alone, discarded or resumed, or makes the attempt fail. If none is resumed,
`new_backup` plans an incremental backup if there is a chain of backups to continue, and otherwise a full one.

A *series* is the loop that makes backups at intervals. It makes its full backups concurrently with (`beside`) the
incremental ones. A *take-over* is a backup to a destination that another cluster has owned so far. It starts a new
history of backups (`Lineage`).
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from shardforge.backup.archive import Backup, Survey, chain
from shardforge.backup.cluster import Held
from shardforge.backup.levels import base_in, is_outweighed
from shardforge.backup.lineage import Lineage
from shardforge.backup.started import Maker, Started
from shardforge.ids import Timestamp
from shardforge.shard.timeline.timeline import Timeline
from shardforge.txn.feeds.history import Wanted

_GONE: Final = (Maker.GONE, Maker.LONG_GONE)


class Asked(NamedTuple):
    """The options of `creation.create`."""

    full: bool
    take_over: bool
    keep_seconds: float
    scheduled: bool
    in_series: bool
    full_seconds: float
    """The age of a chain at which a full backup is due."""


class Unfinished(NamedTuple):
    """A backup without a manifest."""

    started: Started | None
    maker: Maker
    """Whether the process that started the backup is still running."""
    has_files: bool


class Facts(NamedTuple):
    """The state of the cluster and of the destination, as an attempt has observed it."""

    held: Held
    has_changes: bool
    """Whether the cluster retains every change since `held.last`."""
    claim: int
    """The number of the file that records this cluster's ownership of the destination (`ownership`)."""
    lineage: Lineage
    key: str
    """The id of the key that encrypts new data."""
    usable: Sequence[Backup]
    unfinished: Mapping[str, Unfinished]
    damaged: Collection[str]
    """The folders of the usable backups in which corruption was found."""

    def without(self, name: str) -> Facts:
        """Return the facts without an unfinished backup that has been handled."""
        return self._replace(unfinished={other: one for other, one in self.unfinished.items() if other != name})


class Refuse(NamedTuple):
    """Fail because another backup command is running on this machine.

    This keeps slow commands, such as those started by cron, from piling up. A program may keep running after its
    attempt has failed, so the refusal applies only while the cluster still protects that backup's timestamp.
    """

    name: str
    started: Started


class Discard(NamedTuple):
    """Delete an unfinished backup that no process will finish."""

    name: str


class Resume(NamedTuple):
    """Resume an interrupted backup, or discard it if its timestamp can no longer be read."""

    name: str
    started: Started


class Begin(NamedTuple):
    """Make a new backup."""

    started: Started
    """The record to write. The caller still has to add its process and the name of its protected timestamp."""
    is_full_due: bool
    """Whether to start a concurrent full backup, unless `begun_full` can still be finished."""
    begun_full: Started | None


def next_step(asked: Asked, facts: Facts) -> Refuse | Discard | Resume | Begin:
    """Choose the next step. A series or a take-over never waits for another backup."""
    steps = [_step_for(name, one, asked, facts) for name, one in sorted(facts.unfinished.items())]
    resumable = [step for step in steps if isinstance(step, Resume)]
    if first := next((step for step in steps if isinstance(step, Refuse | Discard)), None):
        return first
    if len(resumable) > 1:
        return Discard(resumable[0].name)
    return resumable[0] if resumable else new_backup(asked, facts)


def _step_for(name: str, one: Unfinished, asked: Asked, facts: Facts) -> Refuse | Discard | Resume | None:
    """Choose the step for one unfinished backup. Returns None to leave it alone."""
    started = one.started
    if started is None:  # it may be the remainder of a large backup that the series is pruning
        return None if asked.in_series else Discard(name)
    if one.maker not in _GONE:
        are_commands = started.by_command and not (asked.in_series or asked.take_over)
        is_same_work = are_commands and (asked.full or not started.beside)
        return Refuse(name, started) if one.maker is Maker.RUNNING and is_same_work else None
    if started.beside and _is_own(started.cluster, facts.held):
        is_asked_again = started.by_command and asked.full
        if asked.in_series or not (is_asked_again or one.maker is Maker.LONG_GONE):
            return None  # the series finishes or discards it (see `left_fulls`)
        if not is_asked_again or name < last_full(facts.usable):
            return Discard(name)
    # If no file has been stored yet, restarting at a later timestamp costs nothing.
    is_worth_it = _can_go_on(started, asked, facts) and (one.has_files or not asked.scheduled)
    return Resume(name, started) if is_worth_it else Discard(name)


def _can_go_on(started: Started, asked: Asked, facts: Facts) -> bool:
    after, since, until = started.wanted
    if asked.take_over or (asked.full and started.base) or started.key != facts.key:
        return False
    if not _is_own(started.cluster, facts.held) or until < facts.lineage.began:
        return False
    return not 0 < after < min(since, facts.held.full)  # else a later full backup has released deletions that it needs


def new_backup(asked: Asked, facts: Facts) -> Begin:
    """Plan a new backup at the protected timestamp."""
    held, began = facts.held, facts.lineage.began
    backups = [backup for backup in facts.usable if _is_own(backup.cluster, held)]
    last, until = _reached([one for one in backups if one.until >= began], held), held.timestamp
    since = last if facts.has_changes else until
    needed = [] if asked.take_over else _chain_to_continue(backups, held, last, since)
    if needed and needed[0].until < began:  # a take-over was interrupted before its full backup
        needed = []
    has_ended = bool(needed) and (asked.full or _has_ended(needed, asked, facts))
    # A series keeps making incremental backups while the full backup runs.
    is_beside = has_ended and (asked.in_series or held.keep_seconds > 0)
    is_full_due = is_beside and asked.in_series
    base = base_in(needed) if needed and (is_full_due or not has_ended) else None
    started = Started(
        Wanted(Timestamp(0) if base is None else base.until, since, until),
        "" if base is None else base.id,
        "",
        held.size_bytes,
        timeline=Timeline(held.timeline).between(since, until),
        cluster=held.cluster,
        keep_seconds=asked.keep_seconds or held.keep_seconds,
        beside=is_beside and base is None,
        claim=facts.claim,
        lineage=facts.lineage,
        key=facts.key,
    )
    fulls = _fulls_beside(facts.unfinished, facts.usable, started)
    return Begin(started, is_full_due, next((full.started for full in fulls if full.is_wanted), None))


def _has_ended(needed: Sequence[Backup], asked: Asked, facts: Facts) -> bool:
    """Whether a full backup is due because the chain is too old, too large, corrupt, or uses an earlier key."""
    age_us = Timeline(facts.held.timeline).age_us(needed[0].until, facts.held.timestamp)
    is_spoilt = any(backup.folder in facts.damaged or backup.key != facts.key for backup in needed)
    return age_us > asked.full_seconds * 1_000_000 or is_outweighed(needed) or is_spoilt


def _is_own(cluster: str, held: Held) -> bool:
    """Whether a backup with this cluster id may belong to this cluster.

    A recovered cluster inherits its predecessor's records of backups, so those records alone do not prove it.
    """
    return not cluster or cluster == held.cluster


def _reached(backups: Sequence[Backup], held: Held) -> Timestamp:
    """Return the timestamp from which the next backup continues.

    That is `held.newest` if this cluster's backups have every change from `held.last` up to it, and otherwise
    `held.last`.
    """
    reached = held.last
    for backup in backups:
        if backup.cluster and backup.since <= reached < backup.until <= min(held.newest, held.timestamp):
            reached = backup.until
    return reached if reached == held.newest else held.last  # any other end may belong to a clone of the cluster


def _chain_to_continue(backups: Sequence[Backup], held: Held, last: Timestamp, since: Timestamp) -> list[Backup]:
    """Return the chain to build on: that of the backup ending at `last`, else the last full backup alone, else []."""
    known = {backup.until: backup for backup in backups if backup.until <= since}
    needed = chain(backups, known[last]) if last in known else []
    # The cluster is notified of a full backup only after the destination has it, so a concurrent full backup may be
    # newer than `held.full`.
    if needed and (needed[0].until == held.full or (needed[0].beside and needed[0].until > held.full > 0)):
        return needed
    return [known[held.full]] if held.full in known else []


def has_all(survey: Survey, held: Held) -> bool:
    """Whether a survey contains every backup that the cluster has a record of."""
    ends = {backup.until for backup in (*survey.usable, *survey.superseded)}
    return all(until in ends for until in (held.last, held.full, held.newest) if until)


# ---- concurrent full backups -----------------------------------------------------------------------


class LeftFull(NamedTuple):
    """An unfinished concurrent full backup that no other process is working on."""

    name: str
    started: Started
    is_wanted: bool
    """Whether the series should finish it. Otherwise it is discarded."""


def left_fulls(unfinished: Mapping[str, Unfinished], usable: Sequence[Backup], newest: Backup) -> list[LeftFull]:
    """Return the unfinished full backups that a series handles after its `newest` backup, oldest first."""
    return [full for full in _fulls_beside(unfinished, usable, newest) if full.name < newest.id]


def _fulls_beside(
    unfinished: Mapping[str, Unfinished], usable: Sequence[Backup], newest: Backup | Started
) -> list[LeftFull]:
    left = {
        name: started
        for name, (started, maker, _) in sorted(unfinished.items())
        if started is not None and started.beside and started.cluster == newest.cluster and maker in _GONE
    }
    last = max([last_full(usable), *left])
    return [LeftFull(name, started, name == last and started.key == newest.key) for name, started in left.items()]


def last_full(usable: Sequence[Backup]) -> str:
    """The id of the newest full backup; empty if there is none."""
    return max((backup.id for backup in usable if backup.full), default="")
