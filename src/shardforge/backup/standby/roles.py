"""The changes of a cluster's role that an operator asks for: follow, promote, take over, demote.

Each is a series of durable steps, and each may be asked again after a lost answer. The order of the steps keeps one
invariant: a cluster takes the writes of clients only while it has no record, so never while it applies backups.
Moments are in microseconds since 1970.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from shardforge.backup.schedule.job import back_up_now
from shardforge.backup.schedule.record import iso
from shardforge.backup.schedule.series import spans_of
from shardforge.backup.standby import record as records
from shardforge.backup.standby.source import open_source
from shardforge.backup.standby.steps import followed_line
from shardforge.config import values
from shardforge.config.live import ClusterRole
from shardforge.errors import DatabaseError, QueryError
from shardforge.sql.session.cluster.system_settings import change_role, change_settings
from shardforge.txn.coordinator import Transaction
from shardforge.versions import ClusterVersion

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance

_AGAIN_SECONDS: Final = 0.2
_AHEAD_MAX_US: Final = 15_000_000
"""A take-over waits so long at most for its timestamps to pass those of the other cluster."""


async def follow(instance: Instance, place: str, key_file: str, delay_seconds: float) -> None:
    """Make an empty cluster a standby, or give a standby another key file and delay. Raises: 55000, and as a place."""
    _check_version(instance)
    _check_paths(place, key_file)
    await open_source(place, key_file)

    async def stop_writes(transaction: Transaction, _: ClusterRole) -> ClusterRole:
        if await records.locked_record(transaction) is None:
            await instance.catalog.catch_up()
            records.check_empty(instance.catalog)  # a wrong --host must not stop a cluster that is in use
        return ClusterRole.STANDBY

    before = instance.live.role
    await change_role(instance, stop_writes)
    try:
        await records.begin_following(instance, place, key_file, delay_seconds)
    except QueryError:  # a client has made something in between
        await _end_role(instance, before)
        raise
    await change_role(instance, _standby_while_recorded)  # a promotion may have come between the two steps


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


async def _end_role(instance: Instance, then: ClusterRole) -> None:
    """Give the cluster a role, unless it applies backups."""

    async def choose(transaction: Transaction, role: ClusterRole) -> ClusterRole:
        return then if await records.locked_record(transaction) is None else role

    await change_role(instance, choose)


async def promote(instance: Instance, to_us: int) -> tuple[int, str]:
    """Let the cluster take writes, after a standby has applied what there is up to `to_us`, or all of it for 0.

    Return the moment up to which it has the other cluster's commits, and why it may lack later backups, if it may.
    A demoted cluster has all commits, and returns no moment.
    Raises: 55000 for a cluster that never was a standby, 22023 for a moment that cannot be had.
    """
    _check_version(instance)
    coordinator = instance.store.coordinator
    last: records.Record | None = None
    if (record := await records.read_record(coordinator)) is not None:
        if to_us > record.applied_us:
            await _check_moment(record, to_us)
        await records.ask_promotion(coordinator, to_us)
        last = await records.wait_for_promotion(instance)
    elif instance.live.role is not ClusterRole.DEMOTED:
        last = await _promoted(instance)
        if last is None and instance.live.role is ClusterRole.PRIMARY:
            raise QueryError("this cluster is neither a standby nor demoted", "55000")
    if to_us:
        _check_reached(last, to_us)
    await _end_role(instance, ClusterRole.PRIMARY)
    return (0, "") if last is None else (last.applied_us, last.error)


async def _check_moment(record: records.Record, to_us: int) -> None:
    """Raises: 22023 unless the backups have a moment. A planned switch must not end at an earlier one."""
    spans = spans_of(followed_line(await (await open_source(record.place, record.key_file)).backups(), record))
    if not any(first <= to_us <= last for first, last in spans):
        earlier = max((last for _, last in spans if last < to_us), default=0)
        hint = f"The last one before it is {iso(earlier)}." if earlier else ""
        raise QueryError(f"the backups do not have the moment {iso(to_us)}", "22023", hint=hint)


def _check_reached(last: records.Record | None, to_us: int) -> None:
    """Raises: 22023 unless a standby has ended at that moment. The place may have failed during the promotion."""
    if last is None:
        raise QueryError("only a standby can be promoted to a moment", "22023", hint="Leave out --to.")
    if last.applied_us != to_us and (last.error or last.promote_to_us != to_us):
        message = f"the standby has stopped following at another moment, {iso(last.applied_us)}"
        raise QueryError(message, "22023", detail=last.error, hint="To go on from there, leave out --to.")


async def _promoted(instance: Instance) -> records.Record | None:
    return records.record_in(await instance.store.coordinator.read_latest(records.PROMOTED_KEY))


async def take_over(instance: Instance) -> str:
    """Claim the place that a promoted cluster has followed, back up to it, and return it.

    This returns after the first backup, because a new standby could only follow the old cluster before.
    """
    last = await _promoted(instance)
    if last is None or instance.live.role is not ClusterRole.PRIMARY:
        raise QueryError("only a standby that was promoted can take a place over", "55000")
    backups, oracle = await (await open_source(last.place, last.key_file)).backups(), instance.store.coordinator.oracle
    while backups and 0 <= backups[-1].until - await oracle.next() < _AHEAD_MAX_US:
        await instance.clock.sleep(_AGAIN_SECONDS)
    chosen = {"backup.destination": last.place, "backup.key_file": last.key_file}
    await change_settings(instance, lambda settings: settings | chosen)
    await back_up_now(instance, take_over=True)
    return last.place


async def demote(instance: Instance) -> int:
    """Stop the writes of clients, make a last backup, and return its moment. It has every commit.

    Raises: 55000 for a standby or a cluster without backups, and what a backup raises.
    """
    _check_version(instance)
    config = instance.config.backup
    if instance.live.role is ClusterRole.STANDBY:
        raise _is_standby()
    if not config.destination:
        hint = "Name the place that the standby follows: ALTER SYSTEM SET backup.destination = '...'"
        raise QueryError("this cluster has no place for its last backup", "55000", hint=hint)
    await open_source(config.destination, config.key_file)  # writes go on if the place is away

    async def stop_writes(_: Transaction, role: ClusterRole) -> ClusterRole:
        if role is ClusterRole.STANDBY:
            raise _is_standby()
        return ClusterRole.DEMOTED

    await change_role(instance, stop_writes)
    try:
        moment_us = await back_up_now(instance)
    except DatabaseError as error:
        error.hint = "The cluster takes no writes now. Demote it again, or call the switch off with `standby promote`."
        raise
    if instance.live.role is not ClusterRole.DEMOTED:
        raise QueryError("the cluster was promoted again meanwhile", "55000")
    return moment_us


def _is_standby() -> QueryError:
    return QueryError("this cluster is a standby, and cannot be demoted", "55000")


def _check_version(instance: Instance) -> None:
    if not instance.store.coordinator.client.host.gate.allows(ClusterVersion.V0_5):
        hint = "Upgrade all nodes first."
        raise QueryError(f"a standby needs cluster version {ClusterVersion.V0_5.label}", "55000", hint=hint)
