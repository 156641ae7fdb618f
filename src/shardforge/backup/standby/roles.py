"""The changes of a cluster's role that an operator asks for: follow, promote, take over, demote.

Each is a series of durable steps, and each may be asked again after a lost answer. The order of the steps keeps one
invariant: a cluster takes the writes of clients only while it has no record, so never while it applies backups.
A step that allows writes names the role that it ends, so a command that comes late undoes no later one.
Moments are in microseconds since 1970.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from shardforge.backup import ownership
from shardforge.backup.archive import Archive, Backup
from shardforge.backup.schedule.job import back_up_now
from shardforge.backup.schedule.record import iso
from shardforge.backup.schedule.series import spans_of
from shardforge.backup.standby import record as records
from shardforge.backup.standby.definitions import left_behind
from shardforge.backup.standby.history import descends, followed_line
from shardforge.backup.standby.offer import RESYNC_HINT, readable
from shardforge.backup.standby.source import OpenFollowed, watched
from shardforge.config import values
from shardforge.config.live import ClusterRole
from shardforge.errors import DatabaseError, QueryError
from shardforge.sql.session.cluster.system_settings import change_role, change_settings, read_settings
from shardforge.txn.coordinator import Transaction

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

_AGAIN_SECONDS: Final = 0.2
_AHEAD_MAX_US: Final = 15_000_000
"""A take-over waits so long at most for its timestamps to pass those of the other cluster."""
_NO_BACKUP: Final = "To stop the writes without a last backup, add --no-backup."
_FORCE: Final = "If you are sure that no other cluster takes the writes, add --force."
_BY_HAND: Final = "To take it all the same, make one backup with `shardforge backup create --take-over`."


class Roles:
    """The commands of `shardforge standby`, at any process. They raise DatabaseError."""

    def __init__(self, instance: Instance, open_place: OpenFollowed) -> None:
        self._instance = instance
        self._coordinator = instance.store.coordinator
        self._open = open_place

    # ---- follow ----------------------------------------------------------------------------------

    async def follow(self, place: str, key_file: str, delay_seconds: float, *, resync: bool = False) -> None:
        """Make an empty cluster a standby, or give a standby another place, key file and delay. Raises: 55000.

        `resync`: a standby replaces its rows with those of the newest backup there, whichever cluster has made it.
        """
        instance, before = self._instance, ClusterRole.STANDBY
        _check_paths(place, key_file)
        archive = await self._open(place, key_file)
        resync_with = await self._newest_for_resync(archive) if resync else None
        if not resync:
            await self._check_move(archive, place)

        async def stop_writes(transaction: Transaction, role: ClusterRole) -> ClusterRole:
            nonlocal before
            before = role
            if await records.locked_record(transaction) is None:
                await instance.catalog.catch_up()
                records.check_empty(instance.catalog)  # a wrong --host must not stop a cluster that is in use
            return ClusterRole.STANDBY

        await change_role(instance, stop_writes)
        try:
            await records.begin_following(instance, place, key_file, delay_seconds, resync_with)
        except QueryError:  # a client has made something in between, or a promotion has come
            if before is not ClusterRole.STANDBY:
                await self._leave_standby(before)
            raise
        await change_role(instance, _standby_while_recorded)  # a promotion may have come between the two steps

    async def _newest_for_resync(self, archive: Archive) -> Backup:
        if not (backups := await archive.backups()):
            raise QueryError("no backup at that place can be restored", "55000")
        return backups[-1]

    async def _check_move(self, archive: Archive, place: str) -> None:
        """Raises: 55000 if a standby that has rows would turn to a place that is not its primary's."""
        record = await records.read_record(self._coordinator)
        if record is None or record.place == place or record.stage is records.Stage.EMPTY:
            return
        backups = await archive.backups()
        if not record.cluster or (backups and not descends(backups[-1], record.cluster)):
            message = "this cluster is the standby of another place, and its primary has not made these backups"
            raise QueryError(message, "55000", hint=RESYNC_HINT)

    async def _leave_standby(self, then: ClusterRole) -> None:
        """Give a standby another role, unless it applies backups."""

        async def choose(transaction: Transaction, role: ClusterRole) -> ClusterRole:
            return then if role is ClusterRole.STANDBY and await records.locked_record(transaction) is None else role

        await change_role(self._instance, choose)

    # ---- promote ---------------------------------------------------------------------------------

    async def promote(self, to_us: int = 0, *, now: bool = False, force: bool = False) -> tuple[int, str]:
        """Let the cluster take writes. A standby first applies what there is up to `to_us`, or all of it for 0.

        `now`: a standby applies nothing more. `force`: a demoted cluster does not ask whose its place is.
        Return the moment up to which it has the other cluster's commits, and why it may lack later backups, if it may.
        A demoted cluster has all commits, and returns no moment.
        Raises: 55000 if the cluster cannot be promoted, 22023 for a moment that cannot be had.
        """
        if (record := await records.read_record(self._coordinator)) is not None:
            if to_us > record.applied_us:
                await self._check_moment(record, to_us)
            await records.ask_promotion(self._coordinator, to_us, now=now)
            last: records.Record | None = await records.wait_for_promotion(self._instance)
        else:
            last = await records.read_promoted(self._coordinator)
        if last is None or last == records.CALLED_OFF:
            await self._call_off(to_us, is_repeated=last is not None, force=force)
            return 0, ""
        if to_us and to_us not in (last.applied_us, last.promote_to_us):
            message = f"another promotion has ended the standby at {iso(last.applied_us)}"
            raise QueryError(message, "22023", hint="To go on from there, leave out --to.")
        await self._leave_standby(ClusterRole.PRIMARY)
        self._check_still(ClusterRole.PRIMARY)
        is_short = (now or last.promote_now) and last.newest_us > last.applied_us
        return last.applied_us, last.error or (f"it has a backup of {iso(last.newest_us)}" if is_short else "")

    async def lacking(self) -> list[str]:
        """The former primary's replication slots and subscriptions, which a promotion leaves, or has left, behind."""
        if await records.read_record(self._coordinator) is not None:
            return list(await left_behind(self._instance.catalog))
        last = await records.read_promoted(self._coordinator)
        return [] if last is None else list(last.lacking)

    async def _check_moment(self, record: records.Record, to_us: int) -> None:
        """Raises: 22023 unless the backups have a moment. The standby would run through its delay to find that out."""
        archive = await self._open(record.place, record.key_file)
        spans = spans_of(followed_line(readable(await archive.survey()), record))
        if not any(first <= to_us <= last for first, last in spans):
            earlier = max((last for _, last in spans if last < to_us), default=0)
            hint = f"The last one before it is {iso(earlier)}." if earlier else ""
            raise QueryError(f"the backups do not have the moment {iso(to_us)}", "22023", hint=hint)

    async def _call_off(self, to_us: int, *, is_repeated: bool, force: bool) -> None:
        """Undo `demote`, or a `follow` that has only stopped the writes."""
        await read_settings(self._instance)  # whoever has changed the role may have died before it told anybody
        seen = self._instance.live.role
        if seen is ClusterRole.PRIMARY and not is_repeated:
            raise QueryError("this cluster is neither a standby nor demoted", "55000")
        if to_us:
            raise QueryError("only a standby can be promoted to a moment", "22023", hint="Leave out --to.")
        if seen is not ClusterRole.PRIMARY and not force:
            await self._check_not_replaced()

        async def allow_writes(transaction: Transaction, role: ClusterRole) -> ClusterRole:
            if role is not seen or await records.locked_record(transaction) is not None:
                return role
            await records.write_promoted(transaction, records.CALLED_OFF)
            return ClusterRole.PRIMARY

        await change_role(self._instance, allow_writes)
        self._check_still(ClusterRole.PRIMARY)

    async def _check_not_replaced(self) -> None:
        """Raises unless the cluster still has its place. That is all that it can know of a promoted standby."""
        try:
            successor = await self._successor()
        except DatabaseError as error:
            error.hint = f"Only the place tells whether another cluster has replaced this one. {_FORCE}"
            raise
        if successor:
            message = f"another cluster, {successor}, has taken over the place of this cluster's backups"
            raise QueryError(message, "55000", hint=f"Both would take writes, so this one stays read only. {_FORCE}")

    async def _successor(self) -> str:
        """The other cluster that has `backup.destination` now; empty if there is none. Raises if the place is away."""
        config = self._instance.config.backup
        if not config.destination:
            return ""
        archive = await watched(self._open(config.destination, config.key_file), lambda: True)
        owner = await ownership.owner_of(archive)
        return "" if owner == self._instance.cluster_id else owner

    def _check_still(self, role: ClusterRole) -> None:
        if (found := self._instance.live.role) is not role:
            raise QueryError(f'another command has given the cluster the role "{found.value}" meanwhile', "55000")

    # ---- take over -------------------------------------------------------------------------------

    async def take_over(self) -> str:
        """Claim the place that a promoted cluster has followed, back up to it, and return it.

        This returns after the first backup, because a new standby could only follow the old cluster before.
        Raises: 55000 if the cluster was not promoted, or the place has gone to a third cluster since.
        """
        instance, oracle = self._instance, self._coordinator.oracle
        last = await records.read_promoted(self._coordinator)
        if last is None or last == records.CALLED_OFF or instance.live.role is not ClusterRole.PRIMARY:
            raise QueryError("only a standby that was promoted can take a place over", "55000", hint=_BY_HAND)
        archive = await self._open(last.place, last.key_file)
        backups = await archive.backups()
        while backups and 0 <= backups[-1].until - await oracle.next() < _AHEAD_MAX_US:
            await instance.clock.sleep(_AGAIN_SECONDS)
        followed = [last.cluster] if last.cluster else [backup.cluster for backup in followed_line(backups, last)]
        # The claim comes first, because the settings start the schedule, which another cluster's place would refuse.
        await ownership.inherit(archive, backups, instance.cluster_id, await oracle.next(), followed)
        chosen = {"backup.destination": last.place, "backup.key_file": last.key_file}
        await change_settings(instance, lambda settings: settings | chosen)
        await back_up_now(instance)
        return last.place

    # ---- demote ----------------------------------------------------------------------------------

    async def demote(self, *, back_up: bool = True) -> int:
        """Stop the writes of clients, make a last backup with every commit, and return its moment; 0 without one.

        Raises: 55000 for a standby or a cluster without a place of its own, and what a backup raises.
        """
        if self._instance.live.role is ClusterRole.STANDBY:
            raise _is_standby()
        successor = await self._look_before_demotion() if back_up else ""
        await change_role(self._instance, _demoted)
        if successor:
            message = f"the writes are stopped, but no backup is made: another cluster, {successor}, has the place"
            hint = "That cluster has replaced this one. Leave this one demoted, and save what you need of its rows."
            raise QueryError(message, "55000", hint=hint)
        try:
            moment_us = await back_up_now(self._instance) if back_up else 0
        except DatabaseError as error:
            error.hint = "The writes are stopped. Demote the cluster again, or call that off with `standby promote`."
            raise
        self._check_still(ClusterRole.DEMOTED)
        return moment_us

    async def _look_before_demotion(self) -> str:
        """As `_successor`. A planned switch that cannot succeed must not stop the writes."""
        if not self._instance.config.backup.destination:
            hint = f"Name the place that the standby follows: ALTER SYSTEM SET backup.destination = '...'. {_NO_BACKUP}"
            raise QueryError("this cluster has no place for its last backup", "55000", hint=hint)
        try:
            return await self._successor()
        except DatabaseError as error:
            is_writable = self._instance.live.role is ClusterRole.PRIMARY
            error.hint = f"The cluster still takes writes. {_NO_BACKUP}" if is_writable else "The writes stay stopped."
            raise


def _check_paths(place: str, key_file: str) -> None:
    """Raises: 22023 for what a take-over could not set as `backup.destination` and `backup.key_file`."""
    try:
        values.absolute_path(key_file)
        are_right = bool(values.destination(place))
    except ValueError:
        are_right = False
    if not are_right:
        hint = "Credentials come from the environment of the nodes."
        raise QueryError('expected absolute paths, or a place like "s3://bucket/folder"', "22023", hint=hint)


async def _standby_while_recorded(transaction: Transaction, role: ClusterRole) -> ClusterRole:
    return role if await records.locked_record(transaction) is None else ClusterRole.STANDBY


async def _demoted(transaction: Transaction, role: ClusterRole) -> ClusterRole:
    if role is ClusterRole.STANDBY or await records.locked_record(transaction) is not None:
        raise _is_standby()
    await records.write_promoted(transaction, None)  # the right to take a place over ends here
    return ClusterRole.DEMOTED


def _is_standby() -> QueryError:
    return QueryError("this cluster is a standby, and cannot be demoted", "55000")
