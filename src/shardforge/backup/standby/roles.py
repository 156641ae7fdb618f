"""Implements the role changes that an operator can request for a cluster.

    follow     makes an empty cluster a standby, which applies the backups at a destination
    promote    makes a standby or a demoted cluster accept writes
    take over  makes a promoted cluster the owner of the destination that it followed
    demote     stops the writes of a primary, and makes a final backup

Each is a sequence of durable steps, and can be retried after a lost response. The order of the steps maintains one
invariant: a cluster accepts client writes only while it has no standby record (`record`), and therefore never while it
applies backups. A step that enables writes specifies the role that it replaces, so a delayed command cannot undo a
later one.

Times are in microseconds since 1970.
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
from shardforge.backup.standby.history import descends, followed_backups
from shardforge.backup.standby.offer import RESYNC_HINT, readable
from shardforge.backup.standby.source import OpenFollowed, watched
from shardforge.config import values
from shardforge.config.live import ClusterRole
from shardforge.errors import DatabaseError, QueryError
from shardforge.sql.session.cluster.system_settings import change_role, change_settings, read_settings
from shardforge.txn.coordinator import Transaction

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

_RETRY_SECONDS: Final = 0.2
_AHEAD_MAX_US: Final = 15_000_000
"""The longest time that a take-over waits for this cluster's timestamps to pass those of the other cluster."""
_NO_BACKUP: Final = "To stop the writes without a last backup, add --no-backup."
_FORCE: Final = "If you are sure that no other cluster accepts writes, add --force."
_BY_HAND: Final = "To take it over anyway, make one backup with `shardforge backup create --take-over`."


class Roles:
    """The commands of `shardforge standby`. They work in any process, and raise DatabaseError."""

    def __init__(self, instance: Instance, open_archive: OpenFollowed) -> None:
        self._instance = instance
        self._coordinator = instance.store.coordinator
        self._open = open_archive

    # ---- follow ----------------------------------------------------------------------------------

    async def follow(self, place: str, key_file: str, delay_seconds: float, *, resync: bool = False) -> None:
        """Make an empty cluster a standby, or change a standby's destination, key file and delay. Raises 55000.

        With `resync`, a standby replaces its rows with those of the newest backup there, whichever cluster made it.
        """
        instance, before = self._instance, ClusterRole.STANDBY
        _check_paths(place, key_file)
        archive = await self._open(place, key_file)
        resync_with = await self._newest_for_resync(archive) if resync else None
        if not resync:
            await self._check_destination_change(archive, place)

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
        except QueryError:  # a client created an object in the meantime, or a promotion was requested
            if before is not ClusterRole.STANDBY:
                await self._leave_standby(before)
            raise
        await change_role(instance, _standby_while_recorded)  # a promotion may have run between the two steps

    async def _newest_for_resync(self, archive: Archive) -> Backup:
        if not (backups := await archive.backups()):
            raise QueryError("no backup at that destination can be restored", "55000")
        return backups[-1]

    async def _check_destination_change(self, archive: Archive, destination: str) -> None:
        """Raise 55000 if a standby that has rows would switch to a destination that is not its primary's."""
        record = await records.read_record(self._coordinator)
        if record is None or record.place == destination or record.stage is records.Stage.EMPTY:
            return
        backups = await archive.backups()
        if not record.cluster or (backups and not descends(backups[-1], record.cluster)):
            message = "this cluster follows another destination, and these backups were not made by its primary"
            raise QueryError(message, "55000", hint=RESYNC_HINT)

    async def _leave_standby(self, then: ClusterRole) -> None:
        """Change the role from standby to `then`, unless the cluster still has a standby record."""

        async def choose(transaction: Transaction, role: ClusterRole) -> ClusterRole:
            return then if role is ClusterRole.STANDBY and await records.locked_record(transaction) is None else role

        await change_role(self._instance, choose)

    # ---- promote ---------------------------------------------------------------------------------

    async def promote(self, to_us: int = 0, *, now: bool = False, force: bool = False) -> tuple[int, str]:
        """Make the cluster accept writes. A standby first applies the backups up to `to_us`, or all of them for 0.

        With `now`, a standby applies nothing more. With `force`, a demoted cluster does not check who owns its
        destination.

        Returns the time up to which the cluster has the other cluster's commits, and the reason, if any, why it may
        lack later backups. A demoted cluster has all commits, and returns 0 as the time. Raises 55000 if the cluster
        cannot be promoted, and 22023 for a time that cannot be reached.
        """
        if (record := await records.read_record(self._coordinator)) is not None:
            if to_us > record.applied_us:
                await self._check_target_time(record, to_us)
            await records.ask_promotion(self._coordinator, to_us, now=now)
            last: records.Record | None = await records.wait_for_promotion(self._instance)
        else:
            last = await records.read_promoted(self._coordinator)
        if last is None or last == records.DEMOTION_UNDONE:
            await self._call_off(to_us, is_repeated=last is not None, force=force)
            return 0, ""
        if to_us and to_us not in (last.applied_us, last.promote_to_us):
            message = f"another promotion has ended the standby at {iso(last.applied_us)}"
            raise QueryError(message, "22023", hint="To continue from there, leave out --to.")
        await self._leave_standby(ClusterRole.PRIMARY)
        self._check_role_is(ClusterRole.PRIMARY)
        is_behind = (now or last.promote_now) and last.newest_us > last.applied_us
        return last.applied_us, last.error or (f"it has a backup of {iso(last.newest_us)}" if is_behind else "")

    async def lacking(self) -> list[str]:
        """Describe the former primary's replication slots and subscriptions, which a promotion does not carry over."""
        if await records.read_record(self._coordinator) is not None:
            return list(await left_behind(self._instance.catalog))
        last = await records.read_promoted(self._coordinator)
        return [] if last is None else list(last.lacking)

    async def _check_target_time(self, record: records.Record, to_us: int) -> None:
        """Raise 22023 unless the backups cover the target time of a promotion.

        Without this check, a delayed standby would apply backups ahead of its delay for a promotion that then fails.
        """
        archive = await self._open(record.place, record.key_file)
        spans = spans_of(followed_backups(readable(await archive.survey()), record))
        if not any(first <= to_us <= last for first, last in spans):
            earlier = max((last for _, last in spans if last < to_us), default=0)
            hint = f"The last one before it is {iso(earlier)}." if earlier else ""
            raise QueryError(f"the backups have no recovery point at {iso(to_us)}", "22023", hint=hint)

    async def _call_off(self, to_us: int, *, is_repeated: bool, force: bool) -> None:
        """Undo `demote`, or a `follow` that only got as far as stopping the writes."""
        await read_settings(self._instance)  # the process that changed the role may have died before announcing it
        seen = self._instance.live.role
        if seen is ClusterRole.PRIMARY and not is_repeated:
            raise QueryError("this cluster is neither a standby nor demoted", "55000")
        if to_us:
            raise QueryError("only a standby can be promoted to a point in time", "22023", hint="Leave out --to.")
        if seen is not ClusterRole.PRIMARY and not force:
            await self._check_not_replaced()

        async def allow_writes(transaction: Transaction, role: ClusterRole) -> ClusterRole:
            if role is not seen or await records.locked_record(transaction) is not None:
                return role
            await records.write_promoted(transaction, records.DEMOTION_UNDONE)
            return ClusterRole.PRIMARY

        await change_role(self._instance, allow_writes)
        self._check_role_is(ClusterRole.PRIMARY)

    async def _check_not_replaced(self) -> None:
        """Raise unless the cluster still owns its destination, which is its only way to detect a promoted standby."""
        try:
            successor = await self._successor()
        except DatabaseError as error:
            error.hint = f"Only the destination shows whether another cluster has replaced this one. {_FORCE}"
            raise
        if successor:
            message = f"another cluster, {successor}, has taken over this cluster's backup destination"
            raise QueryError(message, "55000", hint=f"Both would accept writes, so this one stays read only. {_FORCE}")

    async def _successor(self) -> str:
        """Return the id of the other cluster that now owns `backup.destination`, or an empty string.

        Raises if the destination is unreachable.
        """
        config = self._instance.config.backup
        if not config.destination:
            return ""
        archive = await watched(self._open(config.destination, config.key_file), lambda: True)
        owner = await ownership.owner_of(archive)
        return "" if owner == self._instance.cluster_id else owner

    def _check_role_is(self, role: ClusterRole) -> None:
        if (found := self._instance.live.role) is not role:
            raise QueryError(f'another command has given the cluster the role "{found.value}" meanwhile', "55000")

    # ---- take over -------------------------------------------------------------------------------

    async def take_over(self) -> str:
        """Claim the destination that a promoted cluster used to follow, back up to it, and return it.

        This waits for the first backup, because until then a new standby could only follow the old cluster. Raises
        55000 if the cluster was not promoted, or a third cluster has claimed the destination since.
        """
        instance, oracle = self._instance, self._coordinator.oracle
        last = await records.read_promoted(self._coordinator)
        if last is None or last == records.DEMOTION_UNDONE or instance.live.role is not ClusterRole.PRIMARY:
            raise QueryError("only a standby that was promoted can take over a destination", "55000", hint=_BY_HAND)
        archive = await self._open(last.place, last.key_file)
        backups = await archive.backups()
        while backups and 0 <= backups[-1].until - await oracle.next() < _AHEAD_MAX_US:
            await instance.clock.sleep(_RETRY_SECONDS)
        followed = [last.cluster] if last.cluster else [backup.cluster for backup in followed_backups(backups, last)]
        # Claim first, because the settings start the schedule, which fails on another cluster's destination.
        await ownership.inherit(archive, backups, instance.cluster_id, await oracle.next(), followed)
        chosen = {"backup.destination": last.place, "backup.key_file": last.key_file}
        await change_settings(instance, lambda settings: settings | chosen)
        await back_up_now(instance)
        return last.place

    # ---- demote ----------------------------------------------------------------------------------

    async def demote(self, *, back_up: bool = True) -> int:
        """Stop client writes, make a final backup with every commit, and return its time, or 0 without a backup.

        Raises 55000 for a standby or a cluster without its own destination, and any error of the backup.
        """
        if self._instance.live.role is ClusterRole.STANDBY:
            raise _standby_demotion_error()
        successor = await self._check_before_demotion() if back_up else ""
        await change_role(self._instance, _demoted)
        if successor:
            message = (
                f"the writes are stopped, but no backup is made: another cluster, {successor}, owns the destination"
            )
            hint = "That cluster has replaced this one. Leave this one demoted, and save what you need of its rows."
            raise QueryError(message, "55000", hint=hint)
        try:
            backup_us = await back_up_now(self._instance) if back_up else 0
        except DatabaseError as error:
            error.hint = (
                "The writes are stopped. Demote the cluster again, or undo the demotion with `standby promote`."
            )
            raise
        self._check_role_is(ClusterRole.DEMOTED)
        return backup_us

    async def _check_before_demotion(self) -> str:
        """Return the id of another cluster that owns the destination, or "". Raises if it is unset or unreachable.

        This runs before the demotion, because a planned switchover that cannot succeed must not stop the writes.
        """
        if not self._instance.config.backup.destination:
            hint = f"Set the one that the standby follows: ALTER SYSTEM SET backup.destination = '...'. {_NO_BACKUP}"
            raise QueryError("this cluster has no destination for its last backup", "55000", hint=hint)
        try:
            return await self._successor()
        except DatabaseError as error:
            is_writable = self._instance.live.role is ClusterRole.PRIMARY
            error.hint = (
                f"The cluster still accepts writes. {_NO_BACKUP}" if is_writable else "The writes stay stopped."
            )
            raise


def _check_paths(destination: str, key_file: str) -> None:
    """Raise 22023 for values that a take-over could not set as `backup.destination` and `backup.key_file`."""
    try:
        values.absolute_path(key_file)
        are_valid = bool(values.destination(destination))
    except ValueError:
        are_valid = False
    if not are_valid:
        hint = "Credentials come from the environment of the nodes."
        raise QueryError('expected absolute paths, or a destination like "s3://bucket/folder"', "22023", hint=hint)


async def _standby_while_recorded(transaction: Transaction, role: ClusterRole) -> ClusterRole:
    return role if await records.locked_record(transaction) is None else ClusterRole.STANDBY


async def _demoted(transaction: Transaction, role: ClusterRole) -> ClusterRole:
    if role is ClusterRole.STANDBY or await records.locked_record(transaction) is not None:
        raise _standby_demotion_error()
    await records.write_promoted(transaction, None)  # this revokes the right to take over a destination
    return ClusterRole.DEMOTED


def _standby_demotion_error() -> QueryError:
    return QueryError("this cluster is a standby, and cannot be demoted", "55000")
