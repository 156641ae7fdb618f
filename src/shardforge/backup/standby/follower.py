"""The controller's work on a standby: it looks for backups, applies them, and carries out a promotion.

It keeps nothing that the next controller would miss, because each step begins at the record.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from shardforge.backup.archive import Archive, Backup, Survey, chain, id_of
from shardforge.backup.standby.applying import Applier, sequence_positions
from shardforge.backup.standby.record import RECORD_KEY, Record, locked_record, read_record, record_in, write_record
from shardforge.backup.standby.source import SILENCE_SECONDS, OpenFollowed, SourceError, watched
from shardforge.backup.standby.steps import followed_line, is_at_its_goal, next_step
from shardforge.backup.state import State, Versions, shown
from shardforge.encoding.keys import prefix_end
from shardforge.errors import ConsensusError, DatabaseError, NetworkError, TransactionError
from shardforge.rpc.calls import NOTHING, Method
from shardforge.txn.coordinator import Transaction
from shardforge.txn.internal import transact
from shardforge.versions import ClusterVersion

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

LOOK_SECONDS: Final = 1.0
"""How often the follower looks at the record, and on a standby at the place."""
FORGET: Final = Method("standby.forget", NOTHING, NOTHING, since=ClusterVersion.V0_5)
"""Has a process give up the numbers that it reserved before its cluster was a standby."""
_DAMAGED: Final = "XX001"
_UNREADABLE: Final = "08P01"
_PASSING: Final = (ConsensusError, NetworkError, TransactionError)
"""The errors of a lost leader or lock. The next attempt goes on, so nobody is told of them."""

log = logging.getLogger("shardforge.standby")


class Follower:
    """One process's part in following. `run` is the controller's."""

    def __init__(self, instance: Instance, open_archive: OpenFollowed) -> None:
        self._instance = instance
        self._coordinator = instance.store.coordinator
        self._open = open_archive
        self._applier = Applier(instance)
        self._opened: tuple[tuple[str, str], Archive] | None = None
        self._failing_ns: int | None = None
        """Since when a promotion has waited for the place."""
        self._coordinator.membership.calls.answer(FORGET, self._forget)

    async def _forget(self, _sender: int = 0, _: None = None) -> None:
        self._instance.catalog.forget_reserved()

    async def run(self) -> None:
        """Follow whenever the cluster is a standby, until cancelled."""
        self._failing_ns = None
        while True:
            try:
                if self._seen_record() is not None and await self._advance():
                    continue
            except DatabaseError as error:
                log.debug("the standby stays where it is for now: %s", error)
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
        if not record.promoting:
            self._failing_ns = None
        began_ns = self._instance.clock.monotonic_ns()
        try:
            return await self._follow(record)
        except DatabaseError as error:
            if isinstance(error, _PASSING) and error.sqlstate != _UNREADABLE:
                raise
            self._opened = None  # the key file or the place may be mended, or replaced
            await self._fail(record, error, began_ns)
            return False

    async def _follow(self, record: Record) -> bool:
        archive = await self._archive(record)
        survey = await archive.survey()
        line = followed_line(survey.usable, record)
        if line and line[-1].time_us > record.newest_us:
            await self._note(record, partial(replace, newest_us=line[-1].time_us))
            record = replace(record, newest_us=line[-1].time_us)
        step = next_step(line, record, self._instance.clock.wall_us())
        if step is not None:
            if step.is_whole and record.applied:
                log.warning("backup %s does not continue what the standby has: all rows are compared", step.backup.id)
            await self._applier.apply(archive, survey.usable, record, step)
            self._failing_ns = None
            return True
        hindrance = _hindrance(survey, line, record)
        if record.promoting and not is_at_its_goal(line, record):
            await self._give_up(record, hindrance or "there is no backup of that moment")
        elif record.promoting:
            await self._promote(record, await _later_positions(archive, survey, line, record), hindrance)
        else:
            await self._note_error(record, hindrance)
        return False

    async def _archive(self, record: Record) -> Archive:
        name = record.place, record.key_file
        if self._opened is None or self._opened[0] != name:
            self._opened = name, await watched(self._open(*name), self._is_promoting)
        return self._opened[1]

    async def _fail(self, record: Record, error: DatabaseError, began_ns: int) -> None:
        """Tell of an error. A promotion goes on without backups that cannot be read."""
        if record.promoting and (isinstance(error, SourceError) or error.sqlstate in (_DAMAGED, _UNREADABLE)):
            if self._failing_ns is None:  # one failure may mean that the backup was merged while it was read
                self._failing_ns = began_ns
            elif self._instance.clock.monotonic_ns() - self._failing_ns >= SILENCE_SECONDS * 1e9:
                if is_at_its_goal([], record):
                    await self._promote(record, {}, error.message)
                else:
                    await self._give_up(record, error.message)
                return
        if record.promoting and not record.applied and error.sqlstate == "55000":  # the cluster is not empty
            await self._give_up(record, error.message)
        else:
            await self._note_error(record, error.message)

    async def _give_up(self, record: Record, error: str) -> None:
        """End a promotion without effect. The standby goes on following, so it can be asked for again."""
        log.warning("the standby is not promoted: %s", error)
        await self._note(record, partial(replace, promoting=False, promote_to_us=0, error=error))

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


def _orders(record: Record) -> tuple[str, bool, int]:
    return record.place, record.promoting, record.promote_to_us


def _hindrance(survey: Survey, line: list[Backup], record: Record) -> str:
    """Why the standby will not get the newest backup at its place; empty if it will."""
    newest = max(line[-1].id if line else "", id_of(record.applied))
    if damaged := [name for name in survey.unusable if name > newest]:
        return f"backup {damaged[0]} cannot be applied: {survey.unusable[damaged[0]]}"
    if survey.usable and survey.usable[-1].id > newest:
        return f"another cluster, {survey.usable[-1].cluster}, has taken the place over"
    if record.applied and not survey.usable:  # a folder that is not mounted looks like an empty one
        return "the place has no backups any more"
    if record.promoting and record.promote_to_us > (line[-1].time_us if line else record.applied_us):
        return f"the place shows no backup up to {shown(record.promote_to_us)}"  # another node may see more of it
    return ""


async def _later_positions(archive: Archive, survey: Survey, line: list[Backup], record: Record) -> Versions:
    """The sequences of the newest backup, if a promotion leaves that out."""
    if not record.applied or not line or line[-1].until <= record.applied:
        return {}
    return await sequence_positions(State(archive, chain(survey.usable, line[-1]), line[-1].until))
