"""Making a backup: one moment of the whole cluster, read page by page while everybody goes on.

    protect old versions  ->  `started`  ->  pages, in key order  ->  `manifest`  ->  protect what the next one needs

Whoever comes after an interrupted one finds `started` and the finished files, and goes on behind the last of them, at
the same moment; unless the cluster has given up what it kept for it. Then its files are removed, and another begins.

No backup costs a moment. While the cluster keeps every change for a place, each backup there carries them. Only one of
`backup run` lets the cluster give them up, and only as far as the place has them without a gap.

A series does not stop for a full backup. It only begins one, just before an incremental backup that so spans its
moment. `finish_full` then takes it up like an interrupted one, while the incremental backups go on.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge import __version__, limits
from shardforge.backup import holds
from shardforge.backup.archive import FORMAT, Archive, Backup, File, Started, Survey, chain, id_of
from shardforge.backup.blocks import FILE_BYTES, FileWriter
from shardforge.backup.cluster import (
    DELETIONS_SECONDS,
    PROTECTION_SECONDS,
    Cluster,
    Held,
    Page,
    beside_protection,
    newest_protection,
    scheduled_protection,
)
from shardforge.backup.gauge import Gauge, Progress, silent
from shardforge.backup.levels import base_in, is_outweighed
from shardforge.backup.lineage import Lineage
from shardforge.backup.ownership import admit, check_claim
from shardforge.backup.patience import patient
from shardforge.backup.process import Process
from shardforge.errors import DatabaseError, QueryError, StorageError
from shardforge.ids import Timestamp
from shardforge.scheduler.heap import reuse_large_blocks
from shardforge.scheduler.waiting import spawn
from shardforge.shard.timeline.timeline import Timeline
from shardforge.txn.feeds.history import Wanted

FULL_SECONDS: Final = limits.declare(__name__, "FULL_SECONDS", 7 * 86400, small=5)
"""After this long a backup is a full one again, so that older ones can go."""
OTHERS_SECONDS: Final = 7 * 86400
"""A backup that another machine has not finished is removed after this long."""
NOBODY: Final = 0
"""The process of a backup that was given up. Any machine may go on with it."""
SIGN_SECONDS: Final = 3.0


_making: set[tuple[str, str, int]] = set()
"""The places to which a backup is being made, with the host and the id of its process."""


class _Place(NamedTuple):
    """Where a backup stands."""

    id: str
    started: Started
    files: list[File]
    cursor: bytes
    suffix: str = ""
    """The names of this attempt's files end so. A file of an earlier attempt may yet arrive, and must replace none."""


class _Asked(NamedTuple):
    """The options of `create`."""

    full: bool
    take_over: bool
    keep_seconds: float
    scheduled: bool
    in_series: bool
    on_full: Callable[[], None]


async def create(
    cluster: Cluster,
    archive: Archive,
    *,
    full: bool = False,
    take_over: bool = False,
    keep_seconds: float = 0.0,
    scheduled: bool = False,
    in_series: bool = False,
    on_full: Callable[[], None] = lambda: None,
    progress: Progress = silent,
) -> Backup:
    """Make a backup of this moment; of what changed since the last one, if that is known and not `full`.

    `keep_seconds`: for so long the cluster keeps every change, so that the next backup lets any moment be restored.
    `take_over`: the place may be another cluster's. Without it, that raises ForeignPlaceError.
    `scheduled`: this process is the controller, so no earlier controller is at work any more.
    `in_series`: the caller does the long work beside its backups, by `finish_full` and by pruning.
    `on_full` is called when a full backup begins that is left to `finish_full`.
    """
    making = archive.header.place, archive.process.host, archive.process.pid
    if making in _making:
        raise QueryError("this process is making a backup there", "55006")
    _making.add(making)
    try:
        asked = _Asked(full or take_over, take_over, keep_seconds, scheduled, in_series, on_full)
        return await _make(cluster, archive, asked, progress)
    finally:
        _making.discard(making)


async def _make(cluster: Cluster, archive: Archive, asked: _Asked, progress: Progress) -> Backup:
    began = asyncio.get_running_loop().time()
    name = archive.header.place
    prefix = scheduled_protection(name) if asked.scheduled else f"{name}+"
    hold = prefix + archive.token()  # its own: an attempt that was given up may still be heard of
    survey = archive.warned(await (archive.survey() if asked.take_over else archive.recent()))
    held, has_changes = await holds.hold_present(cluster, hold, wants_changes=bool(asked.keep_seconds))
    try:
        claim, lineage = await admit(archive, survey.usable, held, take_over=asked.take_over)
        # Another backup may have ended before the hold, and files may have gone in a long interval.
        if not _has_all(survey, held) or archive.is_long_unlisted(held.timestamp):
            survey = await archive.survey()
        if (
            asked.keep_seconds
            and not asked.full
            and await holds.adopt(cluster, archive, survey, held, asked.keep_seconds)
        ):
            held, has_changes = await holds.hold_present(cluster, hold, wants_changes=True)
        await holds.adopt_beside(cluster, archive, survey, held)
        unfinished = await archive.unfinished(survey)
        place = await _unfinished(cluster, archive, held, unfinished, asked, lineage, progress)
    except QueryError:
        await patient(lambda: cluster.release(hold))
        raise
    beside = None
    if place is None:
        usable = (await archive.remembered()).usable
        started, is_full_due = _planned(archive, usable, hold, held, asked, lineage, has_changes=has_changes)
        begun = _own_full(archive.process, unfinished, held.cluster, scheduled=asked.scheduled)
        if is_full_due and not await _is_full_under_way(cluster, begun, _last_full(survey)):
            asked.on_full()
            beside = await _begin_full(cluster, archive, started, claim)
            held, has_changes = await holds.hold_present(cluster, hold, wants_changes=True)
            started, _ = _planned(archive, usable, hold, held, asked, lineage, has_changes=has_changes)
        place = _Place(id_of(started.wanted.until), started, [], b"")
        await archive.write(f"{place.id}/started", started)
    else:
        await patient(lambda: cluster.release(hold))
        await _sign(archive, place, archive.process.pid, scheduled=asked.scheduled)
    with holds.renewed(cluster, beside):
        place = await _store(cluster, archive, place, progress)
    await check_claim(archive, claim, held.cluster)
    backup = _manifest(place, held.cluster, began)
    if held.cluster:
        await patient(lambda: cluster.keep(newest_protection(name), backup.until, DELETIONS_SECONDS, versions=False))
    await archive.write(f"{place.id}/manifest", backup)
    await holds.keep_for_next(
        cluster, archive, backup, asked.keep_seconds, held.keep_seconds or place.started.keep_seconds
    )
    await _tidy(cluster, archive, place)
    return backup


def _has_all(survey: Survey, held: Held) -> bool:
    """Whether a survey has each backup that the cluster remembers."""
    ends = {backup.until for backup in (*survey.usable, *survey.superseded)}
    return all(until in ends for until in (held.last, held.full, held.newest) if until)


async def _store(
    cluster: Cluster, archive: Archive, place: _Place, progress: Progress, on_file: Callable[[], None] = lambda: None
) -> _Place:
    """Store the files that a backup still lacks."""
    try:
        with holds.renewed(cluster, place.started):
            place = await _read_all(cluster, archive, place, progress, on_file)
    except BaseException:  # a node outlives its attempt, and the next one may be asked of another node
        await _sign(archive, place, NOBODY)
        raise
    await _check_stored(archive, place)
    return place


def _manifest(place: _Place, cluster: str, began: float) -> Backup:
    started = place.started
    return Backup(
        FORMAT,
        place.id,
        *started.wanted,
        started.base,
        tuple(place.files),
        __version__,
        round(asyncio.get_running_loop().time() - began, 3),
        started.timeline,
        cluster,
        beside=started.beside,
        lineage=started.lineage,
    )


async def _tidy(cluster: Cluster, archive: Archive, place: _Place) -> None:
    await patient(lambda: cluster.release(place.started.hold))
    await archive.discard([f"{place.id}/started"])


# ---- a full backup beside the others ---------------------------------------------------------------


async def _begin_full(cluster: Cluster, archive: Archive, planned: Started, claim: int) -> Started:
    """Give the moment of a planned backup to a full one."""
    name, (_, since, until) = archive.header.place, planned.wanted
    hold = (beside_protection(name) if planned.scheduled else f"{name}+") + archive.token()
    started = replace(planned, wanted=Wanted(Timestamp(0), since, until), base="", hold=hold, beside=True, claim=claim)
    await patient(lambda: cluster.keep(hold, since, PROTECTION_SECONDS, versions=True))
    await archive.write(f"{id_of(until)}/started", started)
    await holds.still_held(cluster, started)  # for longer, now that somebody will find it
    return started


async def _is_full_under_way(cluster: Cluster, begun: Mapping[str, Started], last_full: str) -> bool:
    """Whether one of these can still be finished. A place that lets nothing be deleted also keeps the dead ones."""
    newest = max(begun, default="")
    return newest > last_full and await holds.still_held(cluster, begun[newest])


def _own_full(
    own: Process, unfinished: Mapping[str, Started | None], cluster: str, *, scheduled: bool
) -> dict[str, Started]:
    """The full backups beside the others that are left to this process."""
    return {
        name: started
        for name, started in unfinished.items()
        if started is not None and started.beside and started.cluster == cluster
        if not _is_at_work(own, started, cluster, scheduled=scheduled)
    }


async def finish_full(
    cluster: Cluster,
    archive: Archive,
    newest: Backup,
    *,
    scheduled: bool = False,
    progress: Progress = silent,
    on_file: Callable[[], None] = lambda: None,
) -> Backup | None:
    """Make the full backup that a series has begun before its `newest` backup; None if there is none.

    No standby meets it before an incremental backup that spans it, so none that keeps up has to read it.
    `on_file` is called for each file that is stored.
    """
    began, survey = asyncio.get_running_loop().time(), await archive.known()
    last_full = _last_full(survey)
    begun = _own_full(archive.process, await archive.unfinished(survey), newest.cluster, scheduled=scheduled)
    for name, started in begun.items():
        folder = await archive.folder(name) if name < newest.id else None
        if folder is None or not folder.names.is_unfinished:
            continue
        is_wanted = name == max(begun) and name > last_full
        place = await _resumed(cluster, archive, name, started, folder.names.sizes, progress) if is_wanted else None
        if place is None:
            await patient(partial(cluster.release, started.hold))
            await archive.discard_unfinished(name)
            if is_wanted:
                raise StorageError(f"backup {name} cannot be finished any more, and begins anew", "55000")
            continue
        await _sign(archive, place, archive.process.pid, scheduled=scheduled)
        place = await _store(cluster, archive, place, progress, on_file)
        await check_claim(archive, started.claim, started.cluster)
        backup = _manifest(place, started.cluster, began)
        await archive.write(f"{name}/manifest", backup)
        await archive.folder(name)
        if _last_full(await archive.remembered()) == name:  # else a command has made a later one meanwhile
            await holds.tell_of_full(cluster, archive, backup)
        await _tidy(cluster, archive, place)
        return backup
    return None


def _last_full(survey: Survey) -> str:
    return max((backup.id for backup in survey.usable if backup.full), default="")


# ---- the steps of a backup -------------------------------------------------------------------------


async def _sign(archive: Archive, place: _Place, process: int, *, scheduled: bool = False) -> None:
    """Note which process of this machine makes the backup, if the place takes that soon."""

    async def write() -> None:
        with suppress(DatabaseError):  # some places let nothing be replaced
            signed = replace(place.started, host=archive.process.host, process=process, scheduled=scheduled)
            await archive.write(f"{place.id}/started", signed)

    writing = spawn(write())
    try:
        await asyncio.wait({writing}, timeout=SIGN_SECONDS)
    finally:
        writing.cancel()


def _is_at_work(own: Process, started: Started, cluster: str, *, scheduled: bool) -> bool:
    """Whether another process may be making a backup."""
    is_inherited = scheduled and started.scheduled and started.cluster == cluster
    if started.process == NOBODY or is_inherited:
        return False
    if started.host == own.host:
        return started.process != own.pid and own.is_running(started.process)
    return not _is_old(own, started)


def _is_old(own: Process, started: Started) -> bool:
    began_us = Timeline(started.timeline).time_of(started.wanted.until)
    return own.wall_us() - began_us >= OTHERS_SECONDS * 1_000_000


async def _unfinished(
    cluster: Cluster,
    archive: Archive,
    held: Held,
    unfinished: Mapping[str, Started | None],
    asked: _Asked,
    lineage: Lineage,
    progress: Progress,
) -> _Place | None:
    """The cluster's backup that was interrupted, if its moment can still be read. The others are discarded.

    Raises QueryError 55006 while it is made.
    """
    found = None
    for name, started in unfinished.items():
        if started is None:
            if asked.in_series:
                continue  # it may be what is left of a large backup that is being pruned
        elif started.beside and _is_own(started.cluster, held):
            if asked.in_series or not _is_old(archive.process, started):
                continue
        elif _is_at_work(archive.process, started, held.cluster, scheduled=asked.scheduled):
            if started.host == archive.process.host and not started.beside:
                raise QueryError(f"process {started.process} is making a backup there", "55006")
            continue
        folder = await archive.folder(name)
        if folder is None or not folder.names.is_unfinished:
            continue  # its process has finished it since the first listing
        resumed = None
        if (
            not found
            and started is not None
            and name >= id_of(lineage.began)
            and _is_worth_resuming(started, folder.names.sizes, held, asked)
        ):
            resumed = await _resumed(cluster, archive, name, started, folder.names.sizes, progress)
        if resumed is None:
            await archive.discard_unfinished(name)
        found = found or resumed
    return found


def _is_worth_resuming(started: Started, sizes: Mapping[str, int], held: Held, asked: _Asked) -> bool:
    after, since, _ = started.wanted
    if asked.take_over or started.beside or not _is_own(started.cluster, held):
        return False
    if 0 < after < min(since, held.full):  # a full backup has let the cluster forget deletions that it needs
        return False
    return not asked.scheduled or any(file.endswith(".sfb") for file in sizes)  # else a later moment costs no more


async def _resumed(
    cluster: Cluster, archive: Archive, name: str, started: Started, sizes: Mapping[str, int], progress: Progress
) -> _Place | None:
    """Where an interrupted backup goes on; None if it could not be finished, or not be restored then.

    Several attempts may have stored a file of one number. Only one that begins where the last has ended is taken.
    """
    if started.base and not any(
        backup.stands_for(started.base) for backup in (await archive.survey(started.base)).usable
    ):
        return None
    if not await holds.still_held(cluster, started):
        return None
    by_number: dict[str, list[str]] = {}
    for file in sorted(file for file in sizes if file.endswith(".sfb")):
        by_number.setdefault(file.removesuffix(".sfb").partition("_")[0], []).append(file)
    files: list[File] = []
    cursor, are_first = b"", True
    while cursor or not files:
        stem = _stem(name, len(files) + 1)
        for file in by_number.get(stem, ()):
            try:
                index = await archive.index(file, sizes[file])
            except StorageError as error:
                if error.sqlstate != "XX001":
                    raise
                return None
            # Release 0.4.0 does not tell where a file begins, and names all as a first attempt does.
            if index.start == cursor or (index.start is None and are_first):
                files.append(File(file.partition("/")[2], sizes[file], sum(block.count for block in index.blocks)))
                cursor, are_first = index.cursor, are_first and file == f"{stem}.sfb"
                progress(0, started.size_bytes)
                break
        else:
            break
    return _Place(name, started, files, cursor, f"_{archive.token()[:16]}")


def _stem(backup: str, number: int) -> str:
    return f"{backup}/{number:06}"


async def _check_stored(archive: Archive, place: _Place) -> None:
    """Raises StorageError 55006 if another process has removed or replaced what this backup needs."""
    await archive.check_header()
    sizes = await archive.place.names(place.id)
    for file in place.files:
        if sizes.get(f"{place.id}/{file.name}") != file.size:
            message = f"{place.id}/{file.name} was changed by another process"
            raise StorageError(message, "55006", hint="Make the backup again.")


def _planned(
    archive: Archive,
    usable: Sequence[Backup],
    hold: str,
    held: Held,
    asked: _Asked,
    lineage: Lineage,
    *,
    has_changes: bool,
) -> tuple[Started, bool]:
    """The backup to make now, and whether a full one is due beside it."""
    backups = [backup for backup in usable if _is_own(backup.cluster, held)]
    last, until = _reached([one for one in backups if one.until >= lineage.began], held), held.timestamp
    since = last if has_changes else until
    needed = [] if asked.full else _chain_to_continue(backups, held, last, since)
    if needed and needed[0].until < lineage.began:  # a take-over was interrupted before its full backup
        needed = []
    is_full_due = bool(needed) and _has_ended(needed, held, archive)
    # Backups that name no cluster could not be joined to the full one.
    if is_full_due and not (asked.in_series and held.cluster):
        needed, is_full_due = [], False
    base = base_in(needed) if needed else None
    started = Started(
        Wanted(Timestamp(0) if base is None else base.until, since, until),
        "" if base is None else base.id,
        hold,
        held.size_bytes,
        archive.process.host,
        archive.process.pid,
        Timeline(held.timeline).between(since, until),
        held.cluster,
        asked.keep_seconds or held.keep_seconds,
        asked.scheduled,
        lineage=lineage,
    )
    return started, is_full_due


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


def _chain_to_continue(backups: Sequence[Backup], held: Held, last: Timestamp, since: Timestamp) -> list[Backup]:
    """The chain of the `last` backup, or else the newest full backup alone; empty if neither can be continued."""
    known = {backup.until: backup for backup in backups if backup.until <= since}
    needed = chain(backups, known[last]) if last in known else []
    # The cluster hears of a full backup only after the place has it.
    if needed and (needed[0].until == held.full or (needed[0].beside and needed[0].until > held.full > 0)):
        return needed
    return [known[held.full]] if held.full in known else []


def _has_ended(needed: Sequence[Backup], held: Held, archive: Archive) -> bool:
    """Whether a chain is too old, too heavy or damaged, so that a full backup is due."""
    is_old = Timeline(held.timeline).age_us(needed[0].until, held.timestamp) > FULL_SECONDS * 1_000_000
    return is_old or is_outweighed(needed) or not archive.damaged.keys().isdisjoint(one.folder for one in needed)


async def _read_all(
    cluster: Cluster, archive: Archive, place: _Place, progress: Progress, on_file: Callable[[], None]
) -> _Place:
    """Read what is left, a page ahead of the file that is written."""
    name, started, files, cursor, suffix = place
    gauge = Gauge(progress, started.size_bytes)

    def read(at: bytes) -> asyncio.Task[Page]:
        async def page() -> Page:
            return await cluster.read(started.wanted, at)

        return spawn(patient(page))

    if files and not cursor:
        return place
    reuse_large_blocks()
    coming = read(cursor)
    try:
        while True:
            writer, start = FileWriter(archive.codec, f"{_stem(name, len(files) + 1)}{suffix}.sfb"), cursor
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
            data = await archive.run(partial(writer.finish, cursor, start))
            await archive.place.put(writer.where, data)
            files.append(File(writer.where.partition("/")[2], len(data), writer.count))
            del data  # the next file takes its memory
            on_file()
            if not cursor:
                gauge.end()
                return _Place(name, started, files, b"")
    finally:
        coming.cancel()
