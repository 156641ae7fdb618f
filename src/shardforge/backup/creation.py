"""Making a backup: one moment of the whole cluster, read page by page while everybody goes on.

    protect old versions  ->  `started`  ->  pages, in key order  ->  `manifest`  ->  protect what the next one needs

Whoever comes after an interrupted one finds `started` and the finished files, and goes on behind the last of them, at
the same moment; unless the cluster has given up what it kept for it. Then its files are removed, and another begins.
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
from shardforge.backup.archive import FORMAT, Archive, Backup, File, Started, chain, id_of
from shardforge.backup.blocks import FileWriter
from shardforge.backup.cluster import DELETIONS_SECONDS, PROTECTION_SECONDS, Cluster, Held, Page, full_protection
from shardforge.backup.gauge import Gauge, Progress, silent
from shardforge.backup.patience import patient
from shardforge.errors import DatabaseError, QueryError, StorageError
from shardforge.ids import Timestamp
from shardforge.shard.oracle.timeline import Timeline
from shardforge.txn.feeds.history import Wanted

FILE_BYTES: Final = 32 << 20
"""A file ends with the block that reaches this."""
FULL_SECONDS: Final = 7 * 86400
"""After this long a backup is a full one again, so that older ones can go."""
CHAIN_MAX: Final = 24
"""A restore reads so many backups at most: then one carries all that has changed since the last full one."""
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
    every_change: bool = False,
    keep_seconds: float = 0.0,
    progress: Progress = silent,
) -> Backup:
    """Make a backup of this moment; of what changed since the last one, if that is known and not `full`.

    `every_change`: bring each version since then, so that any moment can be restored. `keep_seconds`: for so long the
    cluster keeps them for the next backup, which then can do the same.
    """
    name = archive.header.place
    if name in _making:
        raise QueryError("this process is making a backup there", "55006")
    _making.add(name)
    try:
        return await _make(cluster, archive, full, every_change, keep_seconds, progress)
    finally:
        _making.discard(name)


async def _make(
    cluster: Cluster, archive: Archive, full: bool, every_change: bool, keep_seconds: float, progress: Progress
) -> Backup:
    began = time.monotonic()
    name = archive.header.place
    place = await _unfinished(cluster, archive)
    if place is None:
        place = await _begin(cluster, archive, full=full, every_change=every_change)
    else:
        await _sign(archive, place, os.getpid())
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
    )
    await archive.write(f"{place.id}/manifest", backup)
    if backup.full:
        await patient(lambda: cluster.keep(full_protection(name), until, DELETIONS_SECONDS, versions=False))
    seconds = keep_seconds or DELETIONS_SECONDS
    await patient(lambda: cluster.keep(name, until, seconds, versions=bool(keep_seconds)))
    await patient(lambda: cluster.release(started.hold))
    await archive.discard([f"{place.id}/started"])
    return backup


async def _sign(archive: Archive, place: _Place, process: int) -> None:
    """Note which process of this machine makes the backup, if the place takes that soon."""

    async def write() -> None:
        with suppress(DatabaseError):  # some places let nothing be replaced
            signed = replace(place.started, host=socket.gethostname(), process=process)
            await archive.write(f"{place.id}/started", signed)

    writing = asyncio.ensure_future(write())
    try:
        await asyncio.wait({writing}, timeout=SIGN_SECONDS)
    finally:
        writing.cancel()


async def _unfinished(cluster: Cluster, archive: Archive) -> _Place | None:
    """The backup that was interrupted, if its moment can still be read. Raises QueryError 55006 while it is made."""
    found = None
    now = time.time_ns() // 1000
    for name, started in (await archive.unfinished()).items():
        if started is not None and started.process != NOBODY:
            is_local = started.host == socket.gethostname()
            began_us = Timeline(started.timeline).time_of(started.wanted.until)
            if not is_local and now - began_us < OTHERS_SECONDS * 1_000_000:
                continue  # it may be at work
            if is_local and started.process != os.getpid() and _runs(started.process):
                raise QueryError(f"process {started.process} is making a backup there", "55006")
        sizes = await archive.place.names(name)
        if f"{name}/manifest" in sizes:
            continue  # its process has finished it since the first listing
        resumed = None if found or started is None else await _resumed(cluster, archive, name, started, sizes)
        if resumed is None:
            await archive.discard(sorted(sizes))
        found = found or resumed
    return found


async def _resumed(
    cluster: Cluster, archive: Archive, name: str, started: Started, sizes: Mapping[str, int]
) -> _Place | None:
    """Where an interrupted backup goes on; None if it could not be finished, or not be restored then."""
    if started.base and started.base not in {backup.id for backup in await archive.backups()}:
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


async def _begin(cluster: Cluster, archive: Archive, *, full: bool, every_change: bool) -> _Place:
    hold = f"{archive.header.place}+{archive.token()}"  # its own: an attempt that was given up may still be heard of
    backups = await archive.backups()
    held = await patient(lambda: cluster.hold(hold))
    since = until = held.timestamp
    if (
        every_change
        and held.last in {backup.until for backup in backups}
        and await _held_from(cluster, hold, held.last)
    ):
        since = held.last
    base = None if full else _base(backups, held)
    after = Timestamp(0) if base is None else base.until
    host, process = socket.gethostname(), os.getpid()
    wanted = Wanted(after, since, until)
    timeline = Timeline(held.timeline).between(since, until)
    started = Started(wanted, "" if base is None else base.id, hold, held.size_bytes, host, process, timeline)
    made = id_of(until)
    await archive.write(f"{made}/started", started)
    return _Place(made, started, [], b"")


def _base(backups: Sequence[Backup], held: Held) -> Backup | None:
    """The backup to continue: this cluster's last one, or its last full one where the chain gets long; None: none."""
    known = {backup.until: backup for backup in backups}
    last, newest_full = known.get(held.last), known.get(held.full)
    if newest_full is None or Timeline(held.timeline).age_us(held.full, held.timestamp) > FULL_SECONDS * 1_000_000:
        return None
    return newest_full if last is None or len(chain(backups, last)) >= CHAIN_MAX else last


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
                    await archive.run(partial(writer.add, page.data, page.first, page.last, page.count))
                gauge.tell(len(page.data), page.passed)
                if not cursor:
                    break
            data = await archive.run(partial(writer.finish, cursor))
            await archive.place.put(writer.where, data)
            files.append(File(writer.where.partition("/")[2], len(data), writer.count))
            if not cursor:
                gauge.end()
                return _Place(name, started, files, b"")
    finally:
        coming.cancel()
