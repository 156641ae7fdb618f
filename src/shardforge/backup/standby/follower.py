"""The job that keeps a standby cluster up to date by applying the primary's backups, and carries out its promotion.

The job is called the *follower*, and is unrelated to Raft followers. It runs on the standby's controller, the one
process that runs cluster-wide jobs. Each attempt does the following:

1. Read the standby's *record*, the row with its progress and the operator's requests.
2. List the backups at the destination.
3. Choose a *step* (`steps`), which is a backup and the timestamp to advance to, and apply it (`applying`). A step with
   a `Doubt` is a *comparison*: it checks all rows against the backup, instead of applying only the changes.
4. If no step is left, complete a requested promotion, or record what blocks the standby.

The job has no state that the next controller would need, because every attempt starts from the record.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from shardforge.backup.archive import Archive, Survey, id_of
from shardforge.backup.lineage import remembers
from shardforge.backup.standby.applying import Applier
from shardforge.backup.standby.failures import (
    Damage,
    Failures,
    is_damaged,
    is_passing,
    is_source_error,
)
from shardforge.backup.standby.history import Doubt, own_doubt
from shardforge.backup.standby.offer import RESYNC_HINT, Offer, hindrance, offer_of, readable
from shardforge.backup.standby.record import RECORD_KEY, Record, locked_record, read_record, record_in, write_record
from shardforge.backup.standby.sequences import advanced_positions
from shardforge.backup.standby.source import OpenFollowed, await_source, watched
from shardforge.backup.standby.status import Activity
from shardforge.backup.standby.steps import Step, is_at_its_goal, is_still_wanted, next_step
from shardforge.backup.state import Changes, UnreadableError, Versions, shown
from shardforge.encoding.keys import prefix_end
from shardforge.errors import DatabaseError, internal_error
from shardforge.rpc.calls import NOTHING, Method
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.scheduler.waiting import cancel_all, spawn
from shardforge.txn.coordinator import Transaction
from shardforge.txn.internal import transact

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

LOOK_SECONDS: Final = 1.0
"""The interval at which the follower polls the record and, on a standby, the destination."""
FORGET: Final = Method("standby.forget", NOTHING, NOTHING)
"""Makes a process discard the oids and other numbers that it reserved before its cluster became a standby."""

_Orders = tuple[object, ...]

log = logging.getLogger("shardforge.standby")


class Follower:
    """One process's instance of the job that applies backups. The job runs only on the controller."""

    def __init__(self, instance: Instance, open_archive: OpenFollowed) -> None:
        self._instance = instance
        self._coordinator = instance.store.coordinator
        self._open = open_archive
        self._applier = Applier(instance, self._note_progress)
        self._opened: tuple[tuple[str, str], Archive] | None = None
        self._must_reopen = False
        """Whether the destination has failed since it was opened. If so, it or the key file may have been replaced."""
        self._failures = Failures()
        self._orders: _Orders | None = None
        """The operator's requests as of the last attempt. When they change, the failures are forgotten."""
        self._position = b""
        """The key up to which rows were ingested as of the last attempt.

        When it advances, the failures are forgotten.
        """
        self._source_error = ""
        """The reason why `promote --now` proceeds without the destination. Empty if it does not."""
        self._damaged: dict[str, Damage] = {}
        """The corrupt backups that are skipped, keyed by folder. The next controller rediscovers them."""
        self._doubt: Doubt | None = None
        """The reason why the current step is a comparison."""
        self._succeeded_ns: int | None = None
        """The time of the last progress, or of the first attempt."""
        self._coordinator.membership.calls.answer(FORGET, self._forget)

    def activity(self, record: Record) -> Activity:
        """Return the status information that is not in the record. Only the controller's follower has it."""
        now_ns = self._instance.clock.monotonic_ns()
        if self._succeeded_ns is None:  # the job may never reach its first attempt
            self._succeeded_ns = now_ns
        return Activity(self._own_doubt(record) or self._doubt, (now_ns - self._succeeded_ns) / 1e9)

    def _own_doubt(self, record: Record) -> Doubt | None:
        return own_doubt(record, self._instance.cluster_id)

    def _note_progress(self) -> None:
        self._succeeded_ns = self._instance.clock.monotonic_ns()

    async def _forget(self, _sender: int = 0, _: None = None) -> None:
        self._instance.catalog.forget_reserved()

    def job(self) -> Job:
        """Return the job that applies backups whenever the cluster is a standby."""
        return Job("standby", Lifetime.CONTROLLER, self._round, self._pause, at_once=True, end=self._end)

    async def _round(self) -> None:
        while self._local_record() is not None and await self._advance():
            pass

    async def _end(self) -> None:
        self._orders = self._doubt = self._succeeded_ns = None

    async def _pause(self) -> None:
        """Wait for the next attempt. The backoff grows with each failure, but an operator's request cuts it short."""
        await self._instance.clock.sleep(LOOK_SECONDS)
        for _ in range(1, self._failures.pause_seconds):
            record = self._local_record()
            if record is None or record.promoting or _orders(record) != self._orders:
                return
            await self._instance.clock.sleep(LOOK_SECONDS)

    def _local_record(self) -> Record | None:
        """Read the record from this process's replica. This needs no timestamp, so it does not wake an idle cluster."""
        leader = self._coordinator.router.shard_of(RECORD_KEY).local
        rows = () if leader is None else leader.applied.newest_in(RECORD_KEY, prefix_end(RECORD_KEY))
        return next((record_in(row) for _, row in rows), None)

    def _forfeits(self) -> bool:
        record = self._local_record()
        return record is not None and record.forfeits

    async def _advance(self) -> bool:
        """Apply one step, or complete a promotion. Returns whether there may be more to do immediately."""
        if self._succeeded_ns is None:
            self._note_progress()
        record = await read_record(self._coordinator)
        if record is None:
            return False
        if _orders(record) != self._orders:
            self._orders, self._failures, self._source_error = _orders(record), Failures(), ""
            self._damaged = {}  # the operator may have repaired a backup
        if record.position != self._position:
            self._position, self._failures = record.position, Failures()
        try:
            has_more = await self._follow(record)
        except DatabaseError as error:
            await self._fail(record, error)
        except Exception as error:
            log.exception("the follower has failed")
            await self._fail(record, internal_error(error))
        else:
            self._failures, self._source_error = Failures(), ""
            return has_more
        return False

    async def _follow(self, record: Record) -> bool:
        if self._source_error:
            await self._promote(record, {}, self._source_error)
            return False
        archive = await self._archive(record)
        try:
            return await self._go_on(archive, await self._survey(archive, record), record)
        except UnreadableError as error:
            backup = next((one for one in readable(await archive.survey()) if one.folder == error.folder), None)
            if backup is None:  # it was merged or pruned, or the survey now skips it
                return True
            if not is_damaged(backup, error, await archive.place.names(backup.id)):
                raise
            log.warning("backup %s is skipped: %s", error.folder, error.message)
            self._damaged[error.folder] = Damage(error.message, self._instance.clock.monotonic_ns())
            return True

    async def _survey(self, archive: Archive, record: Record) -> Survey:
        """List as little of the destination as is needed to choose the next step.

        Only the newest backups are listed, as long as the next one starts exactly where the last applied backup (the
        *witness*) ended. Otherwise earlier folders matter too: a full backup finishes long after later ones, and the
        witness may be gone. If the next backup does not refer to the witness directly, everything is listed, because
        any backup in the chain between them may be gone.
        """

        def step_in(survey: Survey) -> Step | None:
            return next_step(self._offer(survey, record), record, self._instance.clock.wall_us())

        if not (record.promoting or record.error or self._damaged or self._own_doubt(record)):
            survey = await archive.recent()
            step = step_in(survey)
            if step is None or (step.doubt is None and step.backup.after == record.witness):
                return survey
        survey = await archive.survey("" if record.resync else id_of(record.applied))
        step = step_in(survey) if record.witness else None
        is_enough = step is None or step.doubt is not None or remembers(step.backup, record.witness)
        return survey if is_enough else await archive.survey()

    def _offer(self, survey: Survey, record: Record) -> Offer:
        return offer_of(survey, record, {folder: damage.reason for folder, damage in self._damaged.items()})

    async def _go_on(self, archive: Archive, survey: Survey, record: Record) -> bool:
        offer = self._offer(survey, record)
        if offer.backups and (last := offer.backups[-1]).until > record.newest:
            await self._note(record, partial(replace, newest=last.until, newest_us=last.time_us))
            record = replace(record, newest=last.until, newest_us=last.time_us)
        step = next_step(offer, record, self._instance.clock.wall_us(), self._own_doubt(record))
        if step is not None and step.doubt is not None and step.doubt is not self._doubt:
            log.warning("comparing all rows with backup %s, because %s", step.backup.id, step.doubt.value)
        self._doubt = None if step is None else step.doubt
        if step is not None:
            await self._take(archive, survey, record, step)
            self._doubt = None
        elif record.promoting:
            await self._finish_promotion(archive, survey, offer, record)
        elif self._retry_damaged():
            return True
        else:
            obstacle = self._obstacle(survey, offer, record)
            await self._record_error(record, obstacle)
            self._must_reopen = bool(obstacle) and not await archive.is_there()  # it may have been reinitialized
        self._note_progress()
        return step is not None

    def _obstacle(self, survey: Survey, offer: Offer, record: Record) -> str:
        """Return why a standby with no next step is behind the backups. Empty if it is not, or will catch up."""
        doubt = self._own_doubt(record)
        step = next_step(offer, replace(record, delay_seconds=0.0, promoting=False), 0, doubt)
        found = hindrance(survey, offer, record, can_advance=step is not None)
        if found or doubt is None or not doubt.is_break or record.forfeits:
            return found
        return f"no recovery point that the standby may use is fully readable. {RESYNC_HINT}"

    async def _finish_promotion(self, archive: Archive, survey: Survey, offer: Offer, record: Record) -> None:
        """Promote a standby that has no steps left, unless that would lose more than the operator has accepted."""
        obstacle, doubt = self._obstacle(survey, offer, record), self._own_doubt(record)
        if not obstacle and (lost := survey.without_manifest(id_of(record.applied))):
            if (await archive.survey(lost[0])).folders.get(lost[0]) != survey.folders[lost[0]]:
                return  # the backup was being finished during the listing
            obstacle = f"backup {lost[0]} has lost its manifest"
        is_complete = is_at_its_goal(offer.backups, record) and doubt is None and (record.promote_to_us or not obstacle)
        if is_complete or record.forfeits:
            later = [one for one in offer.backups if one.until > record.applied]
            # Advance the sequences past the values in the backups that are not applied. Backups of a newer release are
            # skipped, as their definitions may be unreadable, but a corrupt backup is read as far as possible.
            readable_backups = (one for one in later if one.folder in self._damaged or one.folder not in offer.refused)
            changes = [Changes(archive, one, record.applied, one.until) for one in readable_backups]
            positions = await advanced_positions(self._instance.catalog, changes, self._damaged)
            await self._promote(record, positions, obstacle)
        else:
            await self._abort_promotion(record, obstacle or "there is no backup for that time")

    async def _take(self, archive: Archive, survey: Survey, record: Record, step: Step) -> None:
        """Apply a step, unless an operator requests something else in the meantime."""
        catalog, clock = self._instance.catalog, self._instance.clock
        had_passwords = catalog.has_passwords
        if not record.applied:  # a sequence of the primary may have the storage number of one that was dropped here
            await self._forget()
        applying = spawn(self._applier.apply(archive, survey.usable, record, step))
        try:
            while not (await asyncio.wait({applying}, timeout=LOOK_SECONDS))[0]:
                seen = self._local_record()
                if seen is not None and not is_still_wanted(step, record, seen, clock.wall_us()):
                    log.info("stopped applying backup %s: a different recovery point was requested", step.backup.id)
                    return
            if (error := applying.exception()) is not None:  # if it is a bug, its task has already logged it
                raise error if isinstance(error, DatabaseError | OSError) else internal_error(error)
        finally:
            await cancel_all([applying])
        if had_passwords and not catalog.has_passwords:
            log.warning("no role has a password any more, because the primary has none")
        elif had_passwords and not record.applied:
            log.warning("the roles and passwords of the primary have replaced those of the standby")

    def _retry_damaged(self) -> bool:
        """Allow the corrupt backups that are due for a retry to be read again, and return whether there are any."""
        now_ns = self._instance.clock.monotonic_ns()
        due = [folder for folder, damage in self._damaged.items() if damage.is_due(now_ns)]
        for folder in due:
            del self._damaged[folder]
        return bool(due)

    async def _archive(self, record: Record) -> Archive:
        """Return the followed archive. The same object is reused if possible, because it caches the manifests."""
        name = record.place, record.key_file
        if self._opened is not None and await await_source(self._opened[1].has_old_keys(), self._forfeits):
            self._opened = None
        if self._opened is None or self._opened[0] != name or self._must_reopen:
            archive = await watched(self._open(*name), self._forfeits, self._note_progress)
            if self._opened is None or (self._opened[0], self._opened[1].header) != (name, archive.header):
                self._opened, self._damaged = (name, archive), {}
            self._must_reopen = False
        return self._opened[1]

    async def _fail(self, record: Record, error: DatabaseError) -> None:
        """Report an error. A persistent one aborts a promotion, but `--now` proceeds without the destination."""
        is_persistent = self._failures.add(error, self._instance.clock.monotonic_ns())
        self._must_reopen |= is_source_error(error)
        if record.forfeits and is_persistent and is_source_error(error):
            self._source_error = error.message
        elif record.promoting and is_persistent:
            await self._abort_promotion(record, error.message)
        elif is_persistent or not is_passing(error):
            await self._record_error(record, error.message)
        else:
            log.debug("the standby cannot advance for now: %s", error)

    async def _abort_promotion(self, record: Record, error: str) -> None:
        """Abort a promotion. The standby keeps following, so promotion can be requested again."""
        log.warning("the standby is not promoted: %s", error)
        await self._note(record, partial(replace, promoting=False, promote_to_us=0, promote_now=False, error=error))
        self._orders = None  # reset for the next promotion, even if its request is identical

    async def _promote(self, record: Record, positions: Versions, error: str) -> None:
        if (doubt := self._own_doubt(record)) is not None:
            error = "; ".join(filter(None, (f"the rows were not compared, although {doubt.value}", error)))
        await self._forget()
        await self._coordinator.membership.calls.everywhere(FORGET, None)
        await self._applier.promote(record, positions, error)
        log.info("the standby is promoted, with the commits up to %s", shown(record.applied_us))
        if error:
            log.warning("the destination may have later commits: %s", error)

    async def _record_error(self, record: Record, error: str) -> None:
        if error != record.error:
            if error:
                log.warning("the standby cannot follow: %s", error)
            await self._note(record, partial(replace, error=error))

    async def _note(self, known: Record, change: Callable[[Record], Record]) -> None:
        """Update the record, unless an operator has changed it since it was read."""

        async def write(transaction: Transaction) -> None:
            record = await locked_record(transaction)
            if record is not None and _orders(record) == _orders(known):
                write_record(transaction, change(record))

        await transact(self._coordinator, write)


def _orders(record: Record) -> _Orders:
    return record.place, record.key_file, record.resync, record.promoting, record.promote_to_us, record.promote_now
