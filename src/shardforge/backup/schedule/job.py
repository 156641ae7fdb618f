"""The job that makes scheduled backups according to the `backup.*` settings.

It runs on the *controller*, the one process of the cluster that runs cluster-wide jobs. A `Series` is the loop that
makes the backups. It reports to this job, which keeps a `Record` for the status and for the next controller.
Concurrently, a *round* runs every second:

1. It starts, stops or reconfigures the series to match the settings.
2. It records an event if the backups have started or stopped failing.
3. It releases the protected timestamps, which retain old row versions for backups, that are unneeded or too costly.
4. It persists the record.

The rounds never wait for the destination, so they continue while it hangs.
"""

from __future__ import annotations

import asyncio
import dataclasses
import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from shardforge import unpatched
from shardforge.backup.archive import Archive, Backup
from shardforge.backup.cluster import backups_in
from shardforge.backup.destination import StoredDestination
from shardforge.backup.local import LocalCluster
from shardforge.backup.retries import PATIENCE_SECONDS
from shardforge.backup.schedule import rules
from shardforge.backup.schedule.chores import CHAIN
from shardforge.backup.schedule.record import (
    ERROR_LENGTH_MAX,
    RECORD_KEY,
    SPANS_MAX,
    Record,
    decode_record,
    described,
    iso,
)
from shardforge.backup.schedule.series import Series, Spans
from shardforge.backup.standby.record import RECORD_KEY as STANDBY_KEY
from shardforge.config.live import ClusterRole
from shardforge.config.sections import BackupConfig
from shardforge.errors import ConsensusError, DatabaseError, QueryError, StorageError
from shardforge.rpc.calls import NOTHING, Method
from shardforge.rpc.retry import Backoff, is_unanswered, retry
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import Signal, cancel_all, spawn
from shardforge.sql.session.cluster.system_settings import read_settings
from shardforge.telemetry.counters import Labelled
from shardforge.txn.coordinator import Transaction
from shardforge.txn.feeds.protected_timestamps import Rows
from shardforge.txn.internal import transact
from shardforge.txn.store import Store

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

TICK_SECONDS: Final = 1.0
BACK_UP: Final = Method("backup.now", NOTHING, int, 86400.0)
METRICS: Final = (
    "backup_age_seconds",
    "backup_interval_seconds",
    "backup_failing",
    "backup_missing",
    "backup_chores_failing",
)
_REFUSED: Final = "55000"
"""The SQLSTATE for a destination that belongs to another cluster."""
_MISCONFIGURED: Final = "F0000"
_DESTINATION: Final = "backup.destination"

OpenArchive = Callable[[str, str, bool], Awaitable[Archive]]
"""Opens the archive at a destination, with a key file or "". The flag allows it to create a new archive."""

log = logging.getLogger("shardforge.backup")


async def open_stored(destination: str, key_file: str, create: bool) -> Archive:
    """Open the archive in a folder or an object store."""
    store = await StoredDestination.open(destination, create=create)
    return await Archive.open(store, Path(key_file) if key_file else None, create=create)


async def back_up_now(instance: Instance) -> int:
    """Ask the controller to back up to `backup.destination`. Returns the backup's time in microseconds since 1970.

    The backup includes every commit that was acknowledged before the call. Raises QueryError 55000 if there is no
    destination or the cluster is a standby, or else the error of the failed backup.
    """
    membership = instance.membership
    if membership is None:
        raise ConsensusError("this node cannot reach a majority at present", hint="Try again in a moment.")
    ask = partial(membership.calls.to_controller, BACK_UP, None)
    return await retry(ask, Backoff(0.1, 1.0), instance.clock, when=is_unanswered, seconds=PATIENCE_SECONDS)


class ScheduledBackups:
    """The backup job of one process. It runs while the process is the controller, and is its series' `Listener`."""

    def __init__(
        self, instance: Instance, store: Store, open_archive: OpenArchive, record_event: Callable[[str], object]
    ) -> None:
        self._instance = instance
        self._store = store
        self._open_archive = open_archive
        self._record_event = record_event
        self._is_failure_recorded = False
        """Whether the last backup event reported a failure."""
        self._record: Record | None = None
        """The current record. None until this controller has read it."""
        self._stored = Record()
        self._former_destination_ids: set[str] = set()
        """The ids of former destinations whose protected timestamps have yet to be released."""
        self._series: Series | None = None
        self._task: asyncio.Task[None] | None = None
        self._opened_with = ("", "")
        """The destination and the key file of the series."""
        self._configured_us = 0
        """The time at which this controller first saw the current destination."""
        self._changed = Signal()
        store.membership.calls.answer(BACK_UP, self._on_back_up)

    def job(self) -> Job:
        """Return the job that keeps the schedule in line with the configuration."""
        return Job(
            "backup schedule",
            Lifetime.CONTROLLER,
            self._round,
            self._wait,
            at_once=True,
            backoff=(0.1, TICK_SECONDS),
            end=self._end,
        )

    async def _wait(self) -> None:
        listeners = self._instance.live.listeners
        is_off = not self._config.destination and self._record == self._stored == Record()
        listeners.append(self._changed.send)
        try:
            await self._changed.wait(None if is_off and not self._former_destination_ids else TICK_SECONDS)
        finally:
            listeners.remove(self._changed.send)

    async def _end(self) -> None:
        self._record, self._configured_us = None, 0
        await self._stop()

    @property
    def _config(self) -> BackupConfig:
        return self._instance.config.backup

    @property
    def _terms(self) -> rules.Terms:
        return rules.Terms(self._config.every_seconds, self._config.keep_seconds, rules.OUTAGE_SECONDS)

    def _disabled_reason(self) -> str:
        """Return the reason why no backups are scheduled, or an empty string if they are."""
        if not self._config.destination:
            return "backup.destination is not set"
        return "a standby makes no backups" if self._is_standby() else ""

    def _is_destination_missing(self) -> bool:
        """Whether this node has no destination, although an earlier controller's configuration had one.

        This is a misconfiguration, unless ALTER SYSTEM has turned the schedule off or the cluster is a standby.
        """
        if self._config.destination or _DESTINATION in self._instance.live.altered:
            return False
        return self._known().node not in (0, self._store.host.node) and not self._is_standby()

    def _is_standby(self) -> bool:
        """Whether the cluster is a standby, by its role or by its standby record.

        Both are checked because a promotion removes the record first, and changes the role later.
        """
        return self._instance.live.role is ClusterRole.STANDBY or self._row(STANDBY_KEY) is not None

    def _row(self, key: bytes) -> bytes | None:
        """Read a row without a transaction, which would wake an idle cluster. Raises DatabaseError."""
        leader = self._store.router.shard_of(key).local
        if leader is None:
            raise _not_ready()
        return next((value for _, value in leader.applied.newest_in(key, key + b"\x00")), None)

    def _known(self) -> Record:
        """Return the schedule's record. A new controller reads it on first use."""
        if self._record is None:
            row = self._row(RECORD_KEY)
            self._stored = self._record = Record() if row is None else decode_record(row)
            self._is_failure_recorded = bool(self._record.failing_us)
        return self._record

    # ---- a round ---------------------------------------------------------------------------------

    async def _round(self) -> None:
        await self._follow_configuration()
        self._record_change_of_health()
        await self._release()
        if (record := self._known()) != self._stored:
            await transact(self._store.coordinator, partial(_write, record))
            self._stored = record

    def _record_change_of_health(self) -> None:
        """Record an event when the health changes. Like the status, this counts overdue backups as failing."""
        status = self.status()
        if status is None or (status["state"] == "failing") == self._is_failure_recorded:
            return
        if status["state"] == "failing":
            self._record_event("the scheduled backups fail")
        elif status["state"] != "on":
            self._record_event("backups are no longer scheduled")
        elif status["last_backup"]:
            self._record_event("the scheduled backups succeed again")
        else:  # a new destination has had no successful backup yet
            return
        self._is_failure_recorded = not self._is_failure_recorded

    async def _follow_configuration(self) -> None:
        if self._known().destination not in ("", self._config.destination):
            await read_settings(self._instance)  # a new controller may have missed the last change
        config, is_wanted = self._config, not self._disabled_reason()
        destination = config.destination if is_wanted else ""
        if self._task is not None and (self._task.done() or self._opened_with != (destination, config.key_file)):
            await self._stop()
        if self._is_destination_missing():
            self._report_missing_destination()
            return
        if (record := self._known()).destination != destination:
            self._former_destination_ids |= {record.place} - {""}
            self._record = record = Record(destination)
            self._configured_us = 0
        if is_wanted:
            self._configured_us = self._configured_us or self._now_us()
            node = 0 if _DESTINATION in self._instance.live.altered else self._store.host.node
            self._record = replace(record, node=node)
        if self._series is not None:
            self._series.change(self._terms)
        elif is_wanted and self._task is None:  # a task without a series is backing off after a bug
            self._opened_with = destination, config.key_file
            cluster, wall_us = LocalCluster(self._instance), self._instance.clock.wall_us
            self._series = Series(cluster, self._open, self._terms, self, wall_us, scheduled=True, place=record.place)
            # With a key file, back up immediately, because only a backup proves that this node's file is correct.
            may_wait = record.newest and not record.failing_us and not config.key_file
            age = self._store.oracle.age_us(record.newest) / 1e6 if may_wait else inf
            self._task = spawn(self._run_series(self._series, age), name="scheduled backups")
        if self._series is not None:  # pause after `demote`: the backup that it reported must stay the last one
            self._series.rest(is_resting=self._instance.live.role is ClusterRole.DEMOTED)

    def _report_missing_destination(self) -> None:
        """Report the missing setting like any other outage: alerts fire, and old versions are retained for a while."""
        record = self._known()
        if not record.failing_us or record.sqlstate != _MISCONFIGURED:
            message = f"the controller's configuration lacks {_DESTINATION}, which was set on node {record.node}"
            hint = f"Set it on every node, or stop the schedule with ALTER SYSTEM SET {_DESTINATION} = ''."
            self.failed(QueryError(message, _MISCONFIGURED, hint=hint), None)

    def _open(self) -> Awaitable[Archive]:
        """Open the archive. A new one is created only at a destination that has never been opened successfully."""
        return self._open_archive(*self._opened_with, not self._known().place)

    async def _run_series(self, series: Series, age_seconds: float) -> None:
        try:
            await series.run(age_seconds)
        except Exception as error:  # every failure must be reported; a later round starts a new series
            log.exception("the scheduled backups stopped because of an internal error")
            self.failed(StorageError(f"an internal error ({type(error).__name__}): see error.log", "XX000"), None)
            self._series = None
            await unpatched.sleep(rules.RETRY_SECONDS_MAX)

    async def _stop(self) -> None:
        task, self._task, self._series = self._task, None, None
        await cancel_all([task])

    async def _release(self) -> None:
        """Release the protected timestamps that are no longer needed, or have become too costly."""
        record, former_ids = self._known(), self._former_destination_ids - {self._known().place}
        protected = self._store.protected_timestamps
        to_release: set[str] = set()
        for destination_id in sorted(former_ids):
            await protected.release(destination_id)  # waits for any commit that the stopped series left in flight
            to_release.update(rules.unneeded(await protected.rows(), destination_id))
        if record.place:
            rows = protected.local_rows()
            to_release.update(rules.left_over(rows, record.place, record.newest))
            series = self._series
            is_stuck = record.failing_us and (series is None or not series.is_advancing)
            stuck = (self._now_us() - record.failing_us) / 1e6 if is_stuck else None
            to_release.update(self._costly_holds(rows, stuck, beside=False))
            full_stuck = None if series is None else series.full_stuck_seconds
            to_release.update(self._costly_holds(rows, stuck if full_stuck is None else full_stuck, beside=True))
        done = set(self._former_destination_ids)
        for name in sorted(to_release):
            await protected.release(name)
        self._former_destination_ids -= done

    def _costly_holds(self, rows: Rows, stuck_seconds: float | None, *, beside: bool) -> list[str]:
        """Return the protected timestamps that retain too much while backups fail or a disk is low on space.

        With `beside`, those of the concurrent full backup are checked, and otherwise those of the periodic backups.
        """
        hold_names, oracle = rules.version_holds(rows, self._known().place, beside=beside), self._store.oracle
        if not hold_names:
            return []
        kept, horizon = oracle.age_us(min(rows[name].timestamp for name in hold_names)) / 1e6, oracle.horizon
        if not rules.must_give_way(
            self._terms, kept, stuck_seconds, short=horizon.lacks_space, full=bool(horizon.full)
        ):
            return []
        why = "a disk is nearly full" if horizon.lacks_space or horizon.full else "backups are failing"
        if beside:
            log.warning("abandoning the full backup that started %d s ago, because %s", kept, why)
        else:
            log.warning("discarding the recovery points of the last %d s, because %s", kept, why)
        return hold_names

    def _now_us(self) -> int:
        oracle = self._store.oracle
        return oracle.timeline.time_of(oracle.present)

    async def _on_back_up(self, _sender: int, _: None) -> int:
        if not self._store.controls:
            raise _not_ready()
        if self._disabled_reason():
            await read_settings(self._instance)  # the caller may have just changed a setting or the role
        if obstacle := self._disabled_reason():
            raise QueryError(obstacle, "55000")
        requested_at = await self._store.oracle.next()
        while (series := self._series) is not None and self._opened_with[0] == self._config.destination:
            backup = await series.now()
            if backup.until >= requested_at:  # else the attempt only finished an older, interrupted backup
                return backup.time_us
        self._changed.send()
        raise _not_ready()

    # ---- callbacks from the series ---------------------------------------------------------------

    def _note(self, record: Record) -> None:
        self._record = record
        self._changed.send()

    def opened(self, place: str) -> None:
        """Record the destination's id, which must not change from now on."""
        self._note(replace(self._known(), place=place))

    def made(self, backup: Backup, spans: Spans) -> None:
        """Record a finished backup."""
        level = logging.INFO if backup.full else logging.DEBUG
        log.log(level, "backup %s finished: %d bytes in %.1f s", backup.id, backup.size, backup.seconds)
        record = replace(self._known(), spans=spans[-SPANS_MAX:])
        if backup.beside:
            self._note(record)
            return
        # A take-over has since resolved the refusal.
        if record.failing_us and backup.full and record.sqlstate == _REFUSED:
            record = replace(record, error="", sqlstate="", error_us=0)
        self._note(replace(record, newest=backup.until, failing_us=0))

    def failed(self, error: DatabaseError, pause: float | None) -> None:
        """Record a failure. Only the first of consecutive failures, and each change of SQLSTATE, is logged."""
        record = self._known()
        if not record.failing_us or error.sqlstate != record.sqlstate:
            log.error("a backup has failed: %s", error.message)
        self._note(replace(self._with_error(error, ""), failing_us=record.failing_us or self._now_us()))

    def pruned(self, removed: Sequence[str], spans: Spans) -> None:
        """Record the recovery points that remain."""
        log.debug("pruned %d backups", len(removed))
        self._note(replace(self._known(), spans=spans[-SPANS_MAX:]))

    def chore_ended(self, chore: str, error: DatabaseError | None) -> None:
        """Record the outcome of background work, such as merging or pruning.

        Only the first of consecutive failures is logged, and it never replaces the error of a failing backup.
        """
        record = self._known()
        if error is None:
            if chore in record.neglected:
                self._note(replace(record, neglected=tuple(one for one in record.neglected if one != chore)))
            return
        if chore not in record.neglected:
            log.warning("%s fails: %s", chore, error.message)
        if not record.failing_us:
            record = self._with_error(error, f"{chore} fails: ")
        self._note(replace(record, neglected=tuple(sorted({*record.neglected, chore}))))

    def _with_error(self, error: DatabaseError, prefix: str) -> Record:
        text = f"{prefix}{error.message}. {error.hint}" if error.hint else f"{prefix}{error.message}"
        return replace(self._known(), error=text[:ERROR_LENGTH_MAX], sqlstate=error.sqlstate, error_us=self._now_us())

    # ---- status and metrics ----------------------------------------------------------------------

    def status(self) -> dict[str, Any] | None:
        """Return the `backups` key of the status document, or None unless this process is the controller."""
        if not self._store.controls:
            return None
        try:
            config, record, obstacle = self._config, self._known(), self._disabled_reason()
            if self._is_destination_missing():
                config, obstacle = dataclasses.replace(config, destination=record.destination), ""
            role = ClusterRole.STANDBY if self._is_standby() else self._instance.live.role
            destinations = backups_in(self._store.protected_timestamps.local_rows(), self._store.oracle.timeline)
        except DatabaseError:
            return None
        if obstacle or record.destination != config.destination:
            record = Record()
        last_us = max((last for _, last in record.spans), default=0)
        if obstacle:  # backups may still be made by commands
            last_us = max((destination.last_us for destination in destinations), default=0)
        elif role is ClusterRole.PRIMARY and record.destination and not record.failing_us:
            record = self._with_health_checked(record, last_us)
        state = "off" if obstacle else "failing" if record.failing_us else "on"
        return {
            "state": state if role is ClusterRole.PRIMARY else role.value,
            "destination": config.destination or None,
            "every_seconds": config.every_seconds,
            "keep_seconds": config.keep_seconds or None,
            "last_backup": iso(last_us),
            "age_seconds": round(max(0, self._now_us() - last_us) / 1e6, 1) if last_us else None,
            **described(record),
        }

    def _with_health_checked(self, record: Record, last_us: int) -> Record:
        """Mark the record as failing unless a recent backup is restorable, whatever has stopped the series."""
        if CHAIN in record.neglected:
            return replace(record, failing_us=last_us or record.error_us)
        now_us, is_advancing = self._now_us(), self._series is not None and self._series.is_advancing
        age = (now_us - (last_us or self._configured_us or now_us)) / 1e6
        overdue = rules.overdue_seconds(self._terms, age, has_backup=bool(last_us), is_advancing=is_advancing)
        if not overdue:
            return record
        error = StorageError(f"there is no recovery point in the last {age:.0f} s")
        return replace(self._with_error(error, ""), failing_us=now_us - round(overdue * 1e6))


def backup_metrics(status: dict[str, Any] | None) -> dict[str, Labelled]:
    """Derive the metrics from `ScheduledBackups.status`. Only the controller of a writable cluster has samples."""
    values: dict[str, float | None] = {}
    if status is not None and status["state"] in ("on", "failing", "off"):
        values = {
            "backup_age_seconds": status["age_seconds"],
            "backup_interval_seconds": None if status["state"] == "off" else status["every_seconds"],
            "backup_failing": int(status["state"] == "failing"),
            "backup_missing": int(status["last_backup"] is None),
            "backup_chores_failing": None if status["state"] == "off" else len(status["failing_chores"]),
        }
    return {name: Labelled((), {} if (value := values.get(name)) is None else {(): value}) for name in METRICS}


async def _write(record: Record, transaction: Transaction) -> None:
    await transaction.claim(RECORD_KEY)
    if record.destination:
        transaction.put(RECORD_KEY, msgspec.msgpack.encode(record))
    else:
        transaction.delete(RECORD_KEY)


def _not_ready() -> ConsensusError:
    return ConsensusError("the controller is not ready for a backup", hint="Try again in a moment.")
