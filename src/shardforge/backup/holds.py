"""Manages *holds*: the protected timestamps from which the cluster retains old versions and deleted keys for backups.

`creation` calls these functions in this order:

1. `hold_present` protects the versions that the attempt will read.
2. `adopt` and `adopt_concurrent_full` report to the cluster a full backup whose attempt died just after it wrote the
   manifest.
3. `renewed` keeps the hold from expiring while the files are written.
4. `keep_for_next` leaves the holds that the next backup needs.

Holds are also the cluster's record of its last backup and its last full one. A cluster that was started from a copy of
another's disks has the same id, so a backup with this id counts as its own only if the holds confirm that.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from shardforge import unpatched
from shardforge.backup.archive import Archive, Backup, Survey, chain, id_of, joined
from shardforge.backup.cluster import (
    PROTECTION_SECONDS,
    Cluster,
    Held,
    full_protection,
)
from shardforge.backup.retries import patient
from shardforge.backup.started import Started
from shardforge.errors import DatabaseError, StorageError
from shardforge.ids import Timestamp
from shardforge.scheduler.waiting import spawn
from shardforge.txn.feeds.history import Wanted
from shardforge.txn.feeds.protected_timestamps import DELETIONS_SECONDS


async def hold_present(cluster: Cluster, hold: str, *, wants_changes: bool) -> tuple[Held, bool]:
    """Protect the current timestamp, and every change since `Held.last` if the cluster still has them.

    The second result is whether it has those changes.
    """
    while True:
        held = await patient(lambda: cluster.hold(hold))
        if held.last and (wants_changes or held.keep_seconds) and await _try_hold(cluster, hold, held.last):
            return held, True
        if not held.keep_seconds:
            return held, False
        # The hold failed although changes are retained, so another backup has just finished: retry from its timestamp.


async def _try_hold(
    cluster: Cluster, hold: str, since: Timestamp, seconds: float = PROTECTION_SECONDS, *, must_exist: bool = False
) -> bool:
    """Protect all versions from a timestamp on. Returns False if they are no longer available."""
    try:
        await patient(lambda: cluster.keep(hold, since, seconds, versions=True, must_exist=must_exist))
    except DatabaseError as error:
        if error.sqlstate != "55000":
            raise
        return False
    return True


async def renew_hold(cluster: Cluster, started: Started) -> bool:
    """Renew a backup's own protected timestamp. Returns False if it no longer exists.

    It is not enough that the old versions exist. A cluster that was reverted to a disk snapshot may have them, but lack
    commits that the stored files contain.
    """
    return await _try_hold(cluster, started.hold, started.wanted.since, _held_seconds(started), must_exist=True)


def _held_seconds(started: Started) -> float:
    """Return the lifetime of a backup's hold.

    The hold of a concurrent full backup must last until after the next incremental backup.
    """
    return max(PROTECTION_SECONDS, started.keep_seconds if started.beside else 0.0)


@contextmanager
def renewed(cluster: Cluster, started: Started) -> Iterator[None]:
    """Renew a backup's hold periodically during the block. On a slow link, one upload can outlast the hold."""

    async def renew() -> None:
        while True:
            await unpatched.sleep(PROTECTION_SECONDS / 10)
            with suppress(DatabaseError):  # the next read fails for the same reason, or finds the versions gone
                await _try_hold(cluster, started.hold, started.wanted.since, _held_seconds(started))

    renewing = spawn(renew())
    try:
        yield
    finally:
        renewing.cancel()


async def keep_for_next(cluster: Cluster, archive: Archive, backup: Backup, own: float, left: float) -> None:
    """Make the cluster retain what the backup after `backup` needs.

    The cluster retains every change for `own` seconds, which is the caller's own request. If `own` is 0, it does so for
    the `left` seconds that remained of another process's request. If both are 0, it retains only deletions.

    Raises StorageError 55006 if the backup cannot be restored. The protected timestamps are then unchanged.
    """
    name, until = archive.header.place, backup.until
    backups = (await archive.survey(backup.base or backup.id)).usable
    if not any(one.stands_for(backup.id) for one in reversed(backups)):
        message = f"the base backup {backup.base} was removed or corrupted meanwhile"
        raise StorageError(message, "55006", hint="Make the backup again.")
    if backup.full:
        await record_full_backup(cluster, archive, backup)
    # `own` is 0 for a one-off backup, and `left` then belongs to `backup run`. That command had to wait for this
    # backup, so its request gets all the time that remained when this backup began. A one-off backup also releases no
    # versions: it may have gone to a copy of the destination, which has the same id, while `backup run` writes to the
    # original.
    changes = joined((one.since, one.until) for one in backups)
    since = next(first for first, last in changes if first <= until <= last) if own else until
    seconds = own or left
    await patient(lambda: cluster.keep(name, until, seconds or DELETIONS_SECONDS, versions=bool(seconds), since=since))


async def record_full_backup(cluster: Cluster, archive: Archive, full: Backup) -> None:
    protection = full_protection(archive.header.place)
    await patient(lambda: cluster.keep(protection, full.until, DELETIONS_SECONDS, versions=False))


async def adopt(cluster: Cluster, archive: Archive, survey: Survey, held: Held, keep_seconds: float) -> bool:
    """Register a full backup whose attempt was interrupted just after it wrote the manifest.

    Returns whether there is such a backup. Without this step it would be made again, and the recovery points in between
    would be lost.
    """
    last = survey.usable[-1] if survey.usable else None
    if last is None or not last.full or last.until != held.newest or (last.until == held.full and held.last):
        return False
    try:
        await keep_for_next(cluster, archive, last, keep_seconds, 0.0)
    except DatabaseError as error:
        if error.sqlstate != "55000":  # the changes since then are no longer retained
            raise
    return True


async def adopt_concurrent_full(cluster: Cluster, archive: Archive, survey: Survey, held: Held) -> None:
    """Like `adopt`, for a concurrent full backup. Otherwise deleted keys would be retained for another week."""
    last = next((backup for backup in reversed(survey.usable) if backup.full), None)
    if last is None or not (last.beside and last.cluster == held.cluster and last.until > held.full > 0):
        return
    # The full backup may have been made by a clone of the cluster, so require that our newest backup builds on it.
    own = [backup for backup in survey.usable if backup.until == held.newest]
    if any(chain(survey.usable, backup)[0].id == last.id for backup in own):
        await record_full_backup(cluster, archive, last)


async def own_overlaps(cluster: Cluster, archive: Archive, wanted: Wanted, held: Held) -> tuple[Timestamp, ...]:
    """Return the end timestamps of this cluster's other backups within the range of `wanted` (`Backup.overlaps`).

    The candidates come from the cached listing, and `held` is from the start of the attempt. A copy of the cluster's
    disks has the same cluster id. So an unfinished backup counts only if this cluster has its hold, and a finished one
    only if this cluster has recorded it. The cluster is queried only if the listing has a candidate.
    """
    after, since, until = wanted
    survey, own_ends = await archive.remembered(), {held.last, held.newest}
    low, newest_own_id, high = id_of(after), id_of(max(own_ends)), id_of(until)
    has_others = False
    for name in sorted(name for name in survey.folders if low < name < high):
        is_unfinished = survey.folders[name].names.is_unfinished
        started = await archive.document(f"{name}/started", Started) if is_unfinished else None
        if isinstance(started, Started) and await renew_hold(cluster, started):
            own_ends.add(started.wanted.until)
        elif name > newest_own_id:
            has_others = True
    if has_others:  # checked last, because a backup may have finished since the listing
        probe_hold = f"{archive.header.place}+{archive.token()}"
        own_ends.add((await patient(lambda: cluster.hold(probe_hold))).newest)
        await patient(lambda: cluster.release(probe_hold))
    return tuple(sorted(end for end in own_ends if after < end < until and end != since))
