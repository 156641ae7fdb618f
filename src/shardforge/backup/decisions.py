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
from shardforge.backup.levels import base_in, has_too_many_changes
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


def next_step(options: Asked, facts: Facts) -> Refuse | Discard | Resume | Begin:
    """Choose the next step. A series or a take-over never waits for another backup."""
    steps = [_step_for(name, one, options, facts) for name, one in sorted(facts.unfinished.items())]
    resumable = [step for step in steps if isinstance(step, Resume)]
    if first := next((step for step in steps if isinstance(step, Refuse | Discard)), None):
        return first
    if len(resumable) > 1:
        return Discard(resumable[0].name)
    return resumable[0] if resumable else new_backup(options, facts)


def _step_for(name: str, unfinished: Unfinished, options: Asked, facts: Facts) -> Refuse | Discard | Resume | None:
    """Choose the step for one unfinished backup. Returns None to leave it alone."""
    started = unfinished.started
    if started is None:  # it may be the remainder of a large backup that the series is pruning
        return None if options.in_series else Discard(name)
    if unfinished.maker not in _GONE:
        are_commands = started.by_command and not (options.in_series or options.take_over)
        is_same_work = are_commands and (options.full or not started.beside)
        return Refuse(name, started) if unfinished.maker is Maker.RUNNING and is_same_work else None
    if started.beside and _is_own(started.cluster, facts.held):
        is_asked_again = started.by_command and options.full
        if options.in_series or not (is_asked_again or unfinished.maker is Maker.LONG_GONE):
            return None  # the series finishes or discards it (see `pending_fulls`)
        if not is_asked_again or name < last_full(facts.usable):
            return Discard(name)
    # If no file has been stored yet, restarting at a later timestamp costs nothing.
    should_resume = _can_resume(started, options, facts) and (unfinished.has_files or not options.scheduled)
    return Resume(name, started) if should_resume else Discard(name)


def _can_resume(started: Started, options: Asked, facts: Facts) -> bool:
    after, since, until = started.wanted
    if options.take_over or (options.full and started.base) or started.key != facts.key:
        return False
    if not _is_own(started.cluster, facts.held) or until < facts.lineage.began:
        return False
    return not 0 < after < min(since, facts.held.full)  # else a later full backup has released deletions that it needs


def new_backup(options: Asked, facts: Facts) -> Begin:
    """Plan a new backup at the protected timestamp."""
    held, began = facts.held, facts.lineage.began
    backups = [backup for backup in facts.usable if _is_own(backup.cluster, held)]
    last, until = _continuation_point([one for one in backups if one.until >= began], held), held.timestamp
    since = last if facts.has_changes else until
    base_chain = [] if options.take_over else _chain_to_continue(backups, held, last, since)
    if base_chain and base_chain[0].until < began:  # a take-over was interrupted before its full backup
        base_chain = []
    needs_full = bool(base_chain) and (options.full or _has_ended(base_chain, options, facts))
    # A series keeps making incremental backups while the full backup runs.
    is_concurrent = needs_full and (options.in_series or held.keep_seconds > 0)
    is_full_due = is_concurrent and options.in_series
    base = base_in(base_chain) if base_chain and (is_full_due or not needs_full) else None
    started = Started(
        Wanted(Timestamp(0) if base is None else base.until, since, until),
        "" if base is None else base.id,
        "",
        held.size_bytes,
        timeline=Timeline(held.timeline).between(since, until),
        cluster=held.cluster,
        keep_seconds=options.keep_seconds or held.keep_seconds,
        beside=is_concurrent and base is None,
        claim=facts.claim,
        lineage=facts.lineage,
        key=facts.key,
    )
    fulls = _concurrent_fulls(facts.unfinished, facts.usable, started)
    return Begin(started, is_full_due, next((full.started for full in fulls if full.is_wanted), None))


def _has_ended(needed: Sequence[Backup], asked: Asked, facts: Facts) -> bool:
    """Whether a full backup is due because the chain is too old, too large, corrupt, or uses an earlier key."""
    age_us = Timeline(facts.held.timeline).age_us(needed[0].until, facts.held.timestamp)
    is_spoilt = any(backup.folder in facts.damaged or backup.key != facts.key for backup in needed)
    return age_us > asked.full_seconds * 1_000_000 or has_too_many_changes(needed) or is_spoilt


def _is_own(cluster: str, held: Held) -> bool:
    """Whether a backup with this cluster id may belong to this cluster.

    A recovered cluster inherits its predecessor's records of backups, so those records alone do not prove it.
    """
    return not cluster or cluster == held.cluster


def _continuation_point(backups: Sequence[Backup], held: Held) -> Timestamp:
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
    by_until = {backup.until: backup for backup in backups if backup.until <= since}
    needed = chain(backups, by_until[last]) if last in by_until else []
    # The cluster is notified of a full backup only after the destination has it, so a concurrent full backup may be
    # newer than `held.full`.
    if needed and (needed[0].until == held.full or (needed[0].beside and needed[0].until > held.full > 0)):
        return needed
    return [by_until[held.full]] if held.full in by_until else []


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


def pending_fulls(unfinished: Mapping[str, Unfinished], usable: Sequence[Backup], newest: Backup) -> list[LeftFull]:
    """Return the unfinished full backups that a series handles after its `newest` backup, oldest first."""
    return [full for full in _concurrent_fulls(unfinished, usable, newest) if full.name < newest.id]


def _concurrent_fulls(
    unfinished: Mapping[str, Unfinished], usable: Sequence[Backup], newest: Backup | Started
) -> list[LeftFull]:
    abandoned = {
        name: started
        for name, (started, maker, _) in sorted(unfinished.items())
        if started is not None and started.beside and started.cluster == newest.cluster and maker in _GONE
    }
    last = max([last_full(usable), *abandoned])
    return [LeftFull(name, started, name == last and started.key == newest.key) for name, started in abandoned.items()]


def last_full(usable: Sequence[Backup]) -> str:
    """The id of the newest full backup; empty if there is none."""
    return max((backup.id for backup in usable if backup.full), default="")
