"""The controller's work on a standby: it looks for backups, applies them, and carries out a promotion.

It keeps nothing that the next controller would miss, because each step begins at the record.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from shardforge.backup.archive import Archive, Backup, Survey, id_of, timeline_of
from shardforge.backup.standby.applying import Applier
from shardforge.backup.standby.record import RECORD_KEY, Record, locked_record, read_record, record_in, write_record
from shardforge.backup.standby.sequences import further_positions
from shardforge.backup.standby.source import OpenFollowed, watched
from shardforge.backup.standby.steps import Step, followed_line, is_at_its_goal, is_still_wanted, next_step
from shardforge.backup.standby.troubles import (
    Damage,
    Failures,
    is_damaged,
    is_of_the_place,
    is_passing,
)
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
"""How often the follower looks at the record, and on a standby at the place."""
FORGET: Final = Method("standby.forget", NOTHING, NOTHING)
"""Has a process give up the numbers that it reserved before its cluster was a standby."""

_Orders = tuple[str, str, bool, int]

log = logging.getLogger("shardforge.standby")


class Follower:
    """One process's part in following. `job` is the controller's."""

    def __init__(self, instance: Instance, open_archive: OpenFollowed) -> None:
        self._instance = instance
        self._coordinator = instance.store.coordinator
        self._open = open_archive
        self._applier = Applier(instance)
        self._opened: tuple[tuple[str, str], Archive] | None = None
        self._is_doubted = False
        """Whether the place has failed since it was opened. It or the key file may have been replaced."""
        self._failures = Failures()
        self._orders: _Orders | None = None
        """What the operator wanted when those attempts failed."""
        self._position = b""
        """How far a landing was then."""
        self._lost_place = ""
        """Why the promotion goes on without the place; empty: it does not."""
        self._damaged: dict[str, Damage] = {}
        """The backups that are left out, by their folders. The next controller finds them again."""
        self._coordinator.membership.calls.answer(FORGET, self._forget)

    async def _forget(self, _sender: int = 0, _: None = None) -> None:
        self._instance.catalog.forget_reserved()

    def job(self) -> Job:
        """The job that follows whenever the cluster is a standby."""
        return Job("standby", Lifetime.CONTROLLER, self._round, self._pause, at_once=True, end=self._end)

    async def _round(self) -> None:
        while self._seen_record() is not None and await self._advance():
            pass

    async def _end(self) -> None:
        self._orders = None

    async def _pause(self) -> None:
        """Wait for the next attempt. The pause grows with the failures, but no operator waits for it."""
        await self._instance.clock.sleep(LOOK_SECONDS)
        for _ in range(1, self._failures.pause_seconds):
            record = self._seen_record()
            if record is None or record.promoting or _orders(record) != self._orders:
                return
            await self._instance.clock.sleep(LOOK_SECONDS)

    def _seen_record(self) -> Record | None:
        """The record in this process's replica. Reading it there takes no timestamp, which would wake the cluster."""
        leader = self._coordinator.router.shard_of(RECORD_KEY).local
        rows = () if leader is None else leader.applied.newest_in(RECORD_KEY, prefix_end(RECORD_KEY))
        return next((record_in(row) for _, row in rows), None)

    def _is_promoting(self) -> bool:
        record = self._seen_record()
        return record is not None and record.promoting

    async def _advance(self) -> bool:
        """Take one step, or end a promotion. Return whether more may be done at once."""
        record = await read_record(self._coordinator)
        if record is None:
            return False
        if _orders(record) != self._orders:
            self._orders, self._failures, self._lost_place = _orders(record), Failures(), ""
            self._damaged = {}  # the operator may have mended a backup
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
            self._failures, self._lost_place = Failures(), ""
            return has_more
        return False

    async def _follow(self, record: Record) -> bool:
        if self._lost_place:
            await self._promote(record, {}, self._lost_place)
            return False
        archive = await self._archive(record)
        try:
            # A full backup ends long after later ones. It matters only to a standby that they do not take on.
            needs_all = record.promoting or record.error or self._damaged
            survey = await (archive.survey(id_of(record.applied)) if needs_all else archive.recent())
            return await self._go_on(archive, survey, record)
        except UnreadableError as error:
            backup = next((one for one in (await archive.survey()).usable if one.folder == error.folder), None)
            if backup is None:  # it is merged or pruned, or the survey leaves it out by now
                return True
            if not is_damaged(backup, error, await archive.place.names(backup.id)):
                raise
            log.warning("backup %s is left out: %s", error.folder, error.message)
            self._damaged[error.folder] = Damage(error.message, self._instance.clock.monotonic_ns())
            return True

    async def _go_on(self, archive: Archive, survey: Survey, record: Record) -> bool:
        line = followed_line(survey.usable, record)
        if line and line[-1].time_us > record.newest_us:
            await self._note(record, partial(replace, newest_us=line[-1].time_us))
            record = replace(record, newest_us=line[-1].time_us)
        step = next_step(line, record, self._instance.clock.wall_us(), self._damaged)
        if step is not None:
            await self._take(archive, survey, record, step)
            return True
        if not record.promoting and self._forget_damage():
            return True
        hindrance = _hindrance(survey, line, record, self._damaged)
        if not record.promoting:
            await self._note_error(record, hindrance)
        elif is_at_its_goal(line, record):
            later = [Changes(archive, one, record.applied, one.until) for one in line if one.until > record.applied]
            await self._promote(
                record, await further_positions(self._instance.catalog, later, self._damaged), hindrance
            )
        else:
            await self._give_up(record, hindrance or "there is no backup of that moment")
        return False

    async def _take(self, archive: Archive, survey: Survey, record: Record, step: Step) -> None:
        """Apply a step, unless an operator asks for an earlier moment meanwhile."""
        if step.is_whole and record.applied:
            log.warning("backup %s does not continue what the standby has: all rows are compared", step.backup.id)
        catalog, clock = self._instance.catalog, self._instance.clock
        had_passwords = catalog.has_passwords
        applying = spawn(self._applier.apply(archive, survey.usable, record, step))
        try:
            while not (await asyncio.wait({applying}, timeout=LOOK_SECONDS))[0]:
                seen = self._seen_record()
                if seen is not None and not is_still_wanted(step, record, seen, clock.wall_us()):
                    log.info("backup %s is not applied to its end: an earlier moment is wanted", step.backup.id)
                    return
            if (error := applying.exception()) is not None:  # its task has logged a bug already
                raise error if isinstance(error, DatabaseError | OSError) else internal_error(error)
        finally:
            await cancel_all([applying])
        if had_passwords and not catalog.has_passwords:
            log.warning("no role has a password any more, because the first cluster has none")
        elif had_passwords and not record.applied:
            log.warning("the roles and passwords of the first cluster have replaced those of the standby")

    def _forget_damage(self) -> bool:
        """Let the backups be read again for which that is due, and return whether there are any."""
        now_ns = self._instance.clock.monotonic_ns()
        due = [folder for folder, damage in self._damaged.items() if damage.is_due(now_ns)]
        for folder in due:
            del self._damaged[folder]
        return bool(due)

    async def _archive(self, record: Record) -> Archive:
        """The backups that are followed. They stay the same object where they can, because it knows the manifests."""
        name = record.place, record.key_file
        if self._opened is None or self._opened[0] != name or self._is_doubted:
            archive = await watched(self._open(*name), self._is_promoting)
            if self._opened is None or (self._opened[0], self._opened[1].header) != (name, archive.header):
                self._opened, self._damaged = (name, archive), {}
            self._is_doubted = False
        return self._opened[1]

    async def _fail(self, record: Record, error: DatabaseError) -> None:
        """Tell of an error. If it lasts, a promotion goes on without the place, or is given up."""
        lasts = self._failures.add(error, self._instance.clock.monotonic_ns())
        self._is_doubted |= is_of_the_place(error)
        if record.promoting and lasts and is_of_the_place(error) and is_at_its_goal([], record):
            self._lost_place = error.message
        elif record.promoting and lasts:
            await self._give_up(record, error.message)
        elif lasts or not is_passing(error):
            await self._note_error(record, error.message)
        else:
            log.debug("the standby stays where it is for now: %s", error)

    async def _give_up(self, record: Record, error: str) -> None:
        """End a promotion without effect. The standby goes on following, so it can be asked for again."""
        log.warning("the standby is not promoted: %s", error)
        await self._note(record, partial(replace, promoting=False, promote_to_us=0, error=error))
        self._orders = None  # the next promotion begins anew, although it may be asked for in the same words

    async def _promote(self, record: Record, positions: Versions, error: str) -> None:
        await self._forget()
        await self._coordinator.membership.calls.everywhere(FORGET, None)
        await self._applier.promote(record, positions, error)
        log.info("the standby is promoted, with the commits up to %s", shown(record.applied_us))
        if error:
            log.warning("the place may have later commits: %s", error)

    async def _note_error(self, record: Record, error: str) -> None:
        if error != record.error:
            if error:
                log.warning("the standby cannot follow: %s", error)
            await self._note(record, partial(replace, error=error))

    async def _note(self, known: Record, change: Callable[[Record], Record]) -> None:
        """Change the record, unless an operator has done so since it was read."""

        async def write(transaction: Transaction) -> None:
            record = await locked_record(transaction)
            if record is not None and _orders(record) == _orders(known):
                write_record(transaction, change(record))

        await transact(self._coordinator, write)


def _orders(record: Record) -> _Orders:
    return record.place, record.key_file, record.promoting, record.promote_to_us


def _hindrance(survey: Survey, line: list[Backup], record: Record, damaged: Mapping[str, Damage]) -> str:
    """Why a standby that has no step does not get the newest backup at its place; empty if it will in time."""
    undelayed = replace(record, delay_seconds=0.0)
    if damaged and next_step(line, undelayed, 0) is not None and next_step(line, undelayed, 0, damaged) is None:
        folder = max(damaged)
        return f"backup {folder} cannot be applied: {damaged[folder].reason}"
    newest = max(line[-1].id if line else "", id_of(record.applied))
    if unusable := [name for name in survey.unusable if name > newest]:
        return f"backup {unusable[0]} cannot be applied: {survey.unusable[unusable[0]]}"
    if survey.usable and survey.usable[-1].id > newest:
        return f"another cluster, {survey.usable[-1].cluster}, has taken the place over"
    if record.applied and not survey.usable:  # a folder that is not mounted looks like an empty one
        return "the place has no backups any more"
    if record.promoting and record.promote_to_us > (line[-1].time_us if line else record.applied_us):
        return f"the place shows no backup up to {shown(record.promote_to_us)}"  # another node may see more of it
    if line and not record.applied and not record.promoting:
        first_us = min(timeline_of([backup]).time_of(backup.since) for backup in line)
        return f"no backup is as old as the delay yet: the first moment is {shown(first_us)}"
    return ""
