"""Making a backup: one moment of the whole cluster, read page by page while everybody goes on.

    protect old versions  ->  `started`  ->  pages, in key order  ->  `manifest`  ->  protect what the next one needs

Whoever comes after an interrupted one finds `started` and the finished files, and goes on behind the last of them, at
the same moment; unless the cluster has given up what it kept for it. Then its files are removed, and another begins.

No backup costs a moment. While the cluster keeps every change for a place, each backup there carries them. Only one of
`backup run` lets the cluster give them up, and only as far as the place has them without a gap.
"""

from __future__ import annotations

import asyncio
import os
import socket
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge import __version__
from shardforge.backup.archive import FORMAT, Archive, Backup, File, Started, chain, id_of, moments
from shardforge.backup.blocks import FILE_BYTES, FileWriter
from shardforge.backup.cluster import (
    DELETIONS_SECONDS,
    PROTECTION_SECONDS,
    Cluster,
    Held,
    Page,
    full_protection,
    newest_protection,
    scheduled_protection,
)
from shardforge.backup.gauge import Gauge, Progress, silent
from shardforge.backup.levels import base_in
from shardforge.backup.ownership import admit, check_claim
from shardforge.backup.patience import patient
from shardforge.errors import DatabaseError, QueryError, StorageError
from shardforge.ids import Timestamp
from shardforge.scheduler.heap import reuse_large_blocks
from shardforge.shard.timeline.timeline import Timeline
from shardforge.txn.feeds.history import Wanted

FULL_SECONDS: Final = 7 * 86400
"""After this long a backup is a full one again, so that older ones can go."""
OTHERS_SECONDS: Final = 7 * 86400
"""A backup that another machine has not finished is removed after this long."""
NOBODY: Final = 0
"""The process of a backup that was given up. Any machine may go on with it."""
SIGN_SECONDS: Final = 3.0


_making: set[str] = set()
"""The places to which this process is making a backup."""


class _Place(NamedTuple):
    """Where a backup stands."""

    id: str
    started: Started
    files: list[File]
    cursor: bytes


async def create(
    cluster: Cluster,
    archive: Archive,
    *,
    full: bool = False,
    take_over: bool = False,
    keep_seconds: float = 0.0,
    scheduled: bool = False,
    progress: Progress = silent,
) -> Backup:
    """Make a backup of this moment; of what changed since the last one, if that is known and not `full`.

    `keep_seconds`: for so long the cluster keeps every change, so that the next backup lets any moment be restored.
    `take_over`: the place may be another cluster's. Without it, that raises ForeignPlaceError.
    `scheduled`: this process is the controller, so no earlier controller is at work any more.
    """
    name = archive.header.place
    if name in _making:
        raise QueryError("this process is making a backup there", "55006")
    _making.add(name)
    try:
        return await _make(cluster, archive, full or take_over, take_over, keep_seconds, scheduled, progress)
    finally:
        _making.discard(name)


async def _make(
    cluster: Cluster,
    archive: Archive,
    full: bool,
    take_over: bool,
    keep_seconds: float,
    scheduled: bool,
    progress: Progress,
) -> Backup:
    began = time.monotonic()
    name = archive.header.place
    prefix = scheduled_protection(name) if scheduled else f"{name}+"
    hold = prefix + archive.token()  # its own: an attempt that was given up may still be heard of
    backups = await archive.backups()
    held, has_changes = await _hold(cluster, hold, wants_changes=bool(keep_seconds))
    try:
        claim = await admit(archive, backups, held, take_over=take_over)
        survey = await archive.survey()  # another backup may have ended before the hold
        unfinished = await archive.unfinished(survey.names)
        place = await _unfinished(cluster, archive, held, unfinished, resumes=not take_over, scheduled=scheduled)
    except QueryError:
        await patient(lambda: cluster.release(hold))
        raise
    if place is None:
        backups = await archive.backups() if unfinished else survey.usable
        seconds = keep_seconds or held.keep_seconds
        place = await _begin(archive, backups, hold, held, seconds, full=full, has_changes=has_changes)
    else:
        await patient(lambda: cluster.release(hold))
        await _sign(archive, place, os.getpid(), scheduled=scheduled)
    started = place.started
    renewing = asyncio.ensure_future(_renew_protection(cluster, started))
    try:
        place = await _read_all(cluster, archive, place, progress)
    except BaseException:  # a node outlives its attempt, and the next one may be asked of another node
        await _sign(archive, place, NOBODY)
        raise
    finally:
        renewing.cancel()
    await _check_stored(archive, place)
    await check_claim(archive, claim, held.cluster)
    until = started.wanted.until
    backup = Backup(
        FORMAT,
        place.id,
        *started.wanted,
        started.base,
        tuple(place.files),
        __version__,
        round(time.monotonic() - began, 3),
        started.timeline,
        held.cluster,
    )
    if held.cluster:
        await patient(lambda: cluster.keep(newest_protection(name), until, DELETIONS_SECONDS, versions=False))
    await archive.write(f"{place.id}/manifest", backup)
    await _keep_for_next(cluster, archive, backup, keep_seconds, held.keep_seconds or started.keep_seconds)
    await patient(lambda: cluster.release(started.hold))
    await archive.discard([f"{place.id}/started"])
    return backup


async def _keep_for_next(cluster: Cluster, archive: Archive, backup: Backup, own: float, left: float) -> None:
    """Let the cluster keep what the next backup needs: every change for `own` seconds, or for those `left` to another.

    Raises: StorageError 55006 if the backup cannot be restored. The cluster then keeps what it has kept.
    """
    name, until, backups = archive.header.place, backup.until, await archive.backups()
    if not any(one.stands_for(backup.id) for one in reversed(backups)):
        message = f"backup {backup.base}, which this one continues, was removed or damaged meanwhile"
        raise StorageError(message, "55006", hint="Make the backup again.")
    if backup.full:
        await patient(lambda: cluster.keep(full_protection(name), until, DELETIONS_SECONDS, versions=False))
    # `backup run` has had to wait for another's backup, so it gets all the time that was left when that began.
    # That backup releases nothing: a copy of a place has the same name, and `run` may be writing to the original.
    since = next(first for first, last in moments(backups) if first <= until <= last) if own else until
    seconds = own or left
    await patient(lambda: cluster.keep(name, until, seconds or DELETIONS_SECONDS, versions=bool(seconds), since=since))


async def _sign(archive: Archive, place: _Place, process: int, *, scheduled: bool = False) -> None:
    """Note which process of this machine makes the backup, if the place takes that soon."""

    async def write() -> None:
        with suppress(DatabaseError):  # some places let nothing be replaced
            signed = replace(place.started, host=socket.gethostname(), process=process, scheduled=scheduled)
            await archive.write(f"{place.id}/started", signed)

    writing = asyncio.ensure_future(write())
    try:
        await asyncio.wait({writing}, timeout=SIGN_SECONDS)
    finally:
        writing.cancel()


async def _unfinished(
    cluster: Cluster,
    archive: Archive,
    held: Held,
    unfinished: Mapping[str, Started | None],
    *,
    resumes: bool,
    scheduled: bool,
) -> _Place | None:
    """The cluster's backup that was interrupted, if it `resumes` one and its moment can still be read.

    Raises QueryError 55006 while it is made.
    """
    found = None
    now = time.time_ns() // 1000
    for name, started in unfinished.items():
        is_inherited = scheduled and started is not None and started.scheduled and started.cluster == held.cluster
        if started is not None and started.process != NOBODY and not is_inherited:
            is_local = started.host == socket.gethostname()
            began_us = Timeline(started.timeline).time_of(started.wanted.until)
            if not is_local and now - began_us < OTHERS_SECONDS * 1_000_000:
                continue  # it may be at work
            if is_local and started.process != os.getpid() and _runs(started.process):
                raise QueryError(f"process {started.process} is making a backup there", "55006")
        sizes = await archive.place.names(name)
        if any(file.endswith("/manifest") for file in sizes):
            continue  # its process has finished it since the first listing
        resumed = None
        # A file that the last controller has sent may yet arrive, and must not replace one of the same name.
        is_worth_it = not scheduled or any(file.endswith(".sfb") for file in sizes)
        if resumes and is_worth_it and not found and started is not None and _is_own(started.cluster, held):
            resumed = await _resumed(cluster, archive, name, started, sizes)
        if resumed is None:
            await archive.discard(sorted(sizes))
        found = found or resumed
    return found


async def _resumed(
    cluster: Cluster, archive: Archive, name: str, started: Started, sizes: Mapping[str, int]
) -> _Place | None:
    """Where an interrupted backup goes on; None if it could not be finished, or not be restored then."""
    if started.base and not any(backup.stands_for(started.base) for backup in await archive.backups()):
        return None
    files, cursor = [], b""
    for number, file in enumerate(sorted(file for file in sizes if file.endswith(".sfb")), 1):
        if file != _file_name(name, number):  # its removal was interrupted
            return None
        try:
            index = await archive.index(file, sizes[file])
        except StorageError as error:
            if error.sqlstate != "XX001":
                raise
            return None
        files.append(File(file.partition("/")[2], sizes[file], sum(block.count for block in index.blocks)))
        cursor = index.cursor
    return _Place(name, started, files, cursor) if await _still_held(cluster, started) else None


def _file_name(backup: str, number: int) -> str:
    return f"{backup}/{number:06}.sfb"


async def _renew_protection(cluster: Cluster, started: Started) -> None:
    """Keep the cluster's old versions until cancelled: on a slow line one file outlasts their protection."""
    while True:
        await asyncio.sleep(PROTECTION_SECONDS / 10)
        with suppress(DatabaseError):  # the next read fails for the same cause, or finds the versions gone
            await _still_held(cluster, started)


async def _check_stored(archive: Archive, place: _Place) -> None:
    """Raises StorageError 55006 if another process has removed or replaced what this backup needs."""
    await archive.check_header()
    sizes = await archive.place.names(place.id)
    for file in place.files:
        if sizes.get(f"{place.id}/{file.name}") != file.size:
            message = f"{place.id}/{file.name} was changed by another process"
            raise StorageError(message, "55006", hint="Make the backup again.")


def _runs(process: int) -> bool:
    try:
        os.kill(process, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True


async def _still_held(cluster: Cluster, started: Started) -> bool:
    return await _held_from(cluster, started.hold, started.wanted.since)


async def _held_from(cluster: Cluster, hold: str, since: Timestamp) -> bool:
    """Whether all versions from a timestamp on are there; then they are kept."""
    try:
        await patient(lambda: cluster.keep(hold, since, PROTECTION_SECONDS, versions=True))
    except DatabaseError as error:
        if error.sqlstate != "55000":
            raise
        return False
    return True


async def _hold(cluster: Cluster, hold: str, *, wants_changes: bool) -> tuple[Held, bool]:
    """Protect the present, and every change since `Held.last` if the cluster has them; whether it has."""
    while True:
        held = await patient(lambda: cluster.hold(hold))
        if held.last and (wants_changes or held.keep_seconds) and await _held_from(cluster, hold, held.last):
            return held, True
        if not held.keep_seconds:  # else another backup has just ended, and the changes are kept from its moment on
            return held, False


async def _begin(
    archive: Archive,
    usable: Sequence[Backup],
    hold: str,
    held: Held,
    keep_seconds: float,
    *,
    full: bool,
    has_changes: bool,
) -> _Place:
    backups = [backup for backup in usable if _is_own(backup.cluster, held)]
    last, until = _reached(backups, held), held.timestamp
    since = last if has_changes else until
    base = None if full else _base(backups, held, last, since)
    after = Timestamp(0) if base is None else base.until
    started = Started(
        Wanted(after, since, until),
        "" if base is None else base.id,
        hold,
        held.size_bytes,
        socket.gethostname(),
        os.getpid(),
        Timeline(held.timeline).between(since, until),
        held.cluster,
        keep_seconds,
        scheduled=hold.startswith(scheduled_protection(archive.header.place)),
    )
    made = id_of(until)
    await archive.write(f"{made}/started", started)
    return _Place(made, started, [], b"")


def _is_own(cluster: str, held: Held) -> bool:
    """Whether a backup that names a cluster may be of this one. A recovered cluster remembers its predecessor's."""
    return not cluster or not held.cluster or cluster == held.cluster


def _reached(backups: Sequence[Backup], held: Held) -> Timestamp:
    """`Held.last`, or the later moment up to which the cluster's backups have carried every change since."""
    reached = held.last
    for backup in backups:
        if backup.cluster and backup.since <= reached < backup.until <= min(held.newest, held.timestamp):
            reached = backup.until
    return reached


def _base(backups: Sequence[Backup], held: Held, last: Timestamp, since: Timestamp) -> Backup | None:
    """The backup to continue: the `last` one, or an earlier one where the chain gets long; None: none."""
    known = {backup.until: backup for backup in backups if backup.until <= since}
    newest_full = known.get(held.full)
    if newest_full is None or Timeline(held.timeline).age_us(held.full, held.timestamp) > FULL_SECONDS * 1_000_000:
        return None
    needed = chain(backups, known[last]) if last in known else [newest_full]
    return base_in(needed) if needed[0] == newest_full else newest_full


async def _read_all(cluster: Cluster, archive: Archive, place: _Place, progress: Progress) -> _Place:
    """Read what is left, a page ahead of the file that is written."""
    name, started, files, cursor = place
    gauge = Gauge(progress, started.size_bytes)

    def read(at: bytes) -> asyncio.Task[Page]:
        async def page() -> Page:
            return await cluster.read(started.wanted, at)

        return asyncio.ensure_future(patient(page))

    if files and not cursor:
        return place
    reuse_large_blocks()
    coming = read(cursor)
    try:
        while True:
            writer = FileWriter(archive.codec, _file_name(name, len(files) + 1))
            while writer.size < FILE_BYTES:
                page = await coming
                cursor = page.cursor
                if cursor:
                    coming = read(cursor)
                if page.count:
                    block = page.data, page.first, page.last, page.count
                    await archive.run(partial(writer.add, *block, is_compressed=page.is_compressed))
                gauge.tell(len(page.data), page.passed)
                if not cursor:
                    break
            data = await archive.run(partial(writer.finish, cursor))
            await archive.place.put(writer.where, data)
            files.append(File(writer.where.partition("/")[2], len(data), writer.count))
            del data  # the next file takes its memory
            if not cursor:
                gauge.end()
                return _Place(name, started, files, b"")
    finally:
        coming.cancel()
