"""The old versions and deleted keys that a cluster keeps for the backups at a place.

An attempt holds what it reads. A finished backup leaves the protections that the next one needs.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from shardforge import unpatched
from shardforge.backup.archive import Archive, Backup, Survey, chain, id_of, joined
from shardforge.backup.cluster import (
    DELETIONS_SECONDS,
    PROTECTION_SECONDS,
    Cluster,
    Held,
    full_protection,
)
from shardforge.backup.patience import patient
from shardforge.backup.started import Started
from shardforge.errors import DatabaseError, StorageError
from shardforge.ids import Timestamp
from shardforge.scheduler.waiting import spawn
from shardforge.txn.feeds.history import Wanted


async def hold_present(cluster: Cluster, hold: str, *, wants_changes: bool) -> tuple[Held, bool]:
    """Protect the present, and every change since `Held.last` if the cluster has them; whether it has."""
    while True:
        held = await patient(lambda: cluster.hold(hold))
        if held.last and (wants_changes or held.keep_seconds) and await _held_from(cluster, hold, held.last):
            return held, True
        if not held.keep_seconds:  # else another backup has just ended, and the changes are kept from its moment on
            return held, False


async def _held_from(
    cluster: Cluster, hold: str, since: Timestamp, seconds: float = PROTECTION_SECONDS, *, must_exist: bool = False
) -> bool:
    """Whether all versions from a timestamp on are there; then they are kept."""
    try:
        await patient(lambda: cluster.keep(hold, since, seconds, versions=True, must_exist=must_exist))
    except DatabaseError as error:
        if error.sqlstate != "55000":
            raise
        return False
    return True


async def still_held(cluster: Cluster, started: Started) -> bool:
    """Whether a backup still has its own protection, which is then renewed.

    A cluster that was put back to a snapshot may have the old versions, but lacks commits that the stored files have.
    """
    return await _held_from(cluster, started.hold, started.wanted.since, _held_seconds(started), must_exist=True)


def _held_seconds(started: Started) -> float:
    """A full backup beside the others is only taken up again after the next of them."""
    return max(PROTECTION_SECONDS, started.keep_seconds if started.beside else 0.0)


@contextmanager
def renewed(cluster: Cluster, started: Started) -> Iterator[None]:
    """Keep the old versions of a backup meanwhile: on a slow line one file outlasts their protection."""

    async def renew() -> None:
        while True:
            await unpatched.sleep(PROTECTION_SECONDS / 10)
            with suppress(DatabaseError):  # the next read fails for the same cause, or finds the versions gone
                await _held_from(cluster, started.hold, started.wanted.since, _held_seconds(started))

    renewing = spawn(renew())
    try:
        yield
    finally:
        renewing.cancel()


async def keep_for_next(cluster: Cluster, archive: Archive, backup: Backup, own: float, left: float) -> None:
    """Let the cluster keep what the next backup needs: every change for `own` seconds, or for those `left` to another.

    Raises: StorageError 55006 if the backup cannot be restored. The cluster then keeps what it has kept.
    """
    name, until = archive.header.place, backup.until
    backups = (await archive.survey(backup.base or backup.id)).usable
    if not any(one.stands_for(backup.id) for one in reversed(backups)):
        message = f"backup {backup.base}, which this one continues, was removed or damaged meanwhile"
        raise StorageError(message, "55006", hint="Make the backup again.")
    if backup.full:
        await tell_of_full(cluster, archive, backup)
    # `backup run` has had to wait for another's backup, so it gets all the time that was left when that began.
    # That backup releases nothing: a copy of a place has the same name, and `run` may be writing to the original.
    changes = joined((one.since, one.until) for one in backups)
    since = next(first for first, last in changes if first <= until <= last) if own else until
    seconds = own or left
    await patient(lambda: cluster.keep(name, until, seconds or DELETIONS_SECONDS, versions=bool(seconds), since=since))


async def tell_of_full(cluster: Cluster, archive: Archive, full: Backup) -> None:
    protection = full_protection(archive.header.place)
    await patient(lambda: cluster.keep(protection, full.until, DELETIONS_SECONDS, versions=False))


async def adopt(cluster: Cluster, archive: Archive, survey: Survey, held: Held, keep_seconds: float) -> bool:
    """Tell the cluster of a full backup whose attempt ended just after its manifest, and return whether there is one.

    Otherwise it would be made again, and the moments in between would be lost.
    """
    last = survey.usable[-1] if survey.usable else None
    if last is None or not last.full or last.until != held.newest or (last.until == held.full and held.last):
        return False
    try:
        await keep_for_next(cluster, archive, last, keep_seconds, 0.0)
    except DatabaseError as error:
        if error.sqlstate != "55000":  # the changes since then are not kept any more
            raise
    return True


async def adopt_beside(cluster: Cluster, archive: Archive, survey: Survey, held: Held) -> None:
    """The same for a full backup beside the others. Otherwise the cluster would keep deleted keys for another week."""
    last = next((backup for backup in reversed(survey.usable) if backup.full), None)
    if last is None or not (last.beside and last.cluster == held.cluster and last.until > held.full > 0):
        return
    # A copy of the cluster's disks may have made it.
    own = [backup for backup in survey.usable if backup.until == held.newest]
    if any(chain(survey.usable, backup)[0].id == last.id for backup in own):
        await tell_of_full(cluster, archive, last)


async def own_overlaps(cluster: Cluster, archive: Archive, wanted: Wanted, held: Held) -> tuple[Timestamp, ...]:
    """`Backup.overlaps` of a backup, by the last listing. `held` is from the beginning of its attempt.

    A copy of the cluster's disks has the same id. But it neither protects an unfinished backup of the other copy, nor
    has it noted a finished one as its newest. The cluster is only asked if the listing has such a backup.
    """
    after, since, until = wanted
    survey, own = await archive.remembered(), {held.last, held.newest}
    low, known, high = id_of(after), id_of(max(own)), id_of(until)
    has_others = False
    for name in sorted(name for name in survey.folders if low < name < high):
        is_unfinished = survey.folders[name].names.is_unfinished
        started = await archive.document(f"{name}/started", Started) if is_unfinished else None
        if isinstance(started, Started) and await still_held(cluster, started):
            own.add(started.wanted.until)
        elif name > known:
            has_others = True
    if has_others:  # one may have ended since the listing, so this is asked last
        look = f"{archive.header.place}+{archive.token()}"
        own.add((await patient(lambda: cluster.hold(look))).newest)
        await patient(lambda: cluster.release(look))
    return tuple(sorted(end for end in own if after < end < until and end != since))
