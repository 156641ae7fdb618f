"""Making a backup: one moment of the whole cluster, read page by page while everybody goes on.

    protect old versions  ->  `started`  ->  pages, in key order  ->  `manifest`  ->  protect what the next one needs

Whoever comes after an interrupted one finds `started` and the finished files, and goes on behind the last of them, at
the same moment; unless the cluster has given up what it kept for it. Then its files are removed, and another begins.

`decisions` chooses each step, and this module carries it out.

No backup costs a moment. While the cluster keeps every change for a place, each backup there carries them. Only one of
`backup run` lets the cluster give them up, and only as far as the place has them without a gap.

A series does not stop for a full backup. It only begins one, just before an incremental backup that so spans its
moment. `finish_full` then takes it up like an interrupted one, while the incremental backups go on.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge import __version__, limits
from shardforge.backup import decisions, holds
from shardforge.backup.archive import Archive, Backup, File, Survey, id_of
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
from shardforge.backup.decisions import Asked, Begin, Discard, Facts, Refuse, Resume, Unfinished
from shardforge.backup.gauge import Gauge, Progress, silent
from shardforge.backup.header import FORMAT, copy_header
from shardforge.backup.ownership import admit, check_claim
from shardforge.backup.patience import patient
from shardforge.backup.started import NOBODY, Maker, Started, maker_of
from shardforge.errors import DatabaseError, QueryError, StorageError
from shardforge.ids import Timestamp
from shardforge.scheduler.heap import reuse_large_blocks
from shardforge.scheduler.waiting import spawn
from shardforge.txn.feeds.history import Wanted

FULL_SECONDS: Final = limits.declare(__name__, "FULL_SECONDS", 7 * 86400, small=5)
"""After this long a backup is a full one again, so that older ones can go."""
SIGN_SECONDS: Final = 3.0


class _Draft(NamedTuple):
    """A backup as far as it is stored."""

    id: str
    started: Started
    files: list[File]
    cursor: bytes
    suffix: str = ""
    """The names of this attempt's files end so. A file of an earlier attempt may yet arrive, and must replace none."""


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
    asked = Asked(full or take_over, take_over, keep_seconds, scheduled, in_series, FULL_SECONDS)
    with ExitStack() as ending:
        return await _Attempt(cluster, archive, asked, progress, ending).make(on_full)


class _Attempt:
    """One call of `create`."""

    def __init__(self, cluster: Cluster, archive: Archive, asked: Asked, progress: Progress, ending: ExitStack) -> None:
        self._cluster, self._archive, self._asked = cluster, archive, asked
        self._progress, self._ending = progress, ending
        self._name = name = archive.header.place
        self._hold = (scheduled_protection(name) if asked.scheduled else f"{name}+") + archive.token()
        """The name of its own protected timestamp. An attempt that was given up may still be heard of."""

    async def make(self, on_full: Callable[[], None]) -> Backup:
        cluster, archive, asked = self._cluster, self._archive, self._asked
        began = asyncio.get_running_loop().time()
        survey = archive.warned(await (archive.survey() if asked.take_over else archive.recent()))
        held, has_changes = await holds.hold_present(cluster, self._hold, wants_changes=bool(asked.keep_seconds))
        try:
            facts = await self._facts(survey, held, has_changes=has_changes)
            draft = await self._choose(facts, on_full)
        except QueryError:
            await patient(lambda: cluster.release(self._hold))
            raise
        draft = await _store(cluster, archive, draft, self._progress)
        overlaps = await holds.own_overlaps(cluster, archive, draft.started.wanted, facts.held)
        await check_claim(archive, facts.claim, held.cluster)
        backup = _manifest(draft, held.cluster, began, overlaps)
        newest = newest_protection(self._name)
        await patient(lambda: cluster.keep(newest, backup.until, DELETIONS_SECONDS, versions=False))
        await archive.write(f"{draft.id}/manifest", backup)
        left = facts.held.keep_seconds or draft.started.keep_seconds
        await holds.keep_for_next(cluster, archive, backup, asked.keep_seconds, left)
        await _tidy(cluster, archive, draft)
        return backup

    async def _facts(self, survey: Survey, held: Held, *, has_changes: bool) -> Facts:
        """Claim the place, and let the cluster and the listing catch up with each other."""
        cluster, archive, asked = self._cluster, self._archive, self._asked
        claim, lineage = await admit(archive, survey.usable, held, take_over=asked.take_over)
        # Another backup may have ended before the hold, and files may have gone in a long interval.
        if not decisions.has_all(survey, held) or archive.is_long_unlisted(held.timestamp):
            survey = await archive.survey()
        may_adopt = asked.keep_seconds and not asked.full
        if may_adopt and await holds.adopt(cluster, archive, survey, held, asked.keep_seconds):
            held, has_changes = await holds.hold_present(cluster, self._hold, wants_changes=True)
        await holds.adopt_beside(cluster, archive, survey, held)
        unfinished = await _unfinished(archive, survey, held.cluster if asked.scheduled else None)
        return Facts(held, has_changes, claim, lineage, archive.codec.key, survey.usable, unfinished, archive.damaged)

    async def _choose(self, facts: Facts, on_full: Callable[[], None]) -> _Draft:
        """Take steps until a backup is signed by this process."""
        cluster, archive = self._cluster, self._archive
        while True:
            facts = facts._replace(usable=(await archive.remembered()).usable)
            match step := decisions.next_step(self._asked, facts):
                case Refuse(_, started):
                    if await holds.still_held(cluster, replace(started, hold=self._hold)):  # its own must expire
                        raise QueryError(f"process {started.process} is making a backup there", "55006")
                case Begin():
                    return await self._begin(step, facts, on_full)
                case Resume(name, started):
                    if draft := await _resumed(cluster, archive, name, self._signed(started), self._progress):
                        _note_making(archive, name, self._ending)
                        await patient(lambda: cluster.release(self._hold))
                        await _sign(archive, name, draft.started)
                        return draft
                    await archive.discard_unfinished(name)
                case Discard(name):
                    await archive.discard_unfinished(name)
            facts = facts.without(step.name)

    async def _begin(self, step: Begin, facts: Facts, on_full: Callable[[], None]) -> _Draft:
        cluster, archive = self._cluster, self._archive
        # A place that lets nothing be deleted also keeps the full backups that cannot be finished any more.
        if step.is_full_due and not (step.begun_full and await holds.still_held(cluster, step.begun_full)):
            on_full()
            self._ending.enter_context(holds.renewed(cluster, await self._begin_full(step.started)))
            held, has_changes = await holds.hold_present(cluster, self._hold, wants_changes=True)
            step = decisions.new_backup(self._asked, facts._replace(held=held, has_changes=has_changes))
        name, started = id_of(step.started.wanted.until), self._signed(replace(step.started, hold=self._hold))
        _note_making(archive, name, self._ending)
        await archive.write(f"{name}/started", started)
        return _Draft(name, started, [], b"")

    async def _begin_full(self, planned: Started) -> Started:
        """Give the moment of a planned backup to a full one, which `finish_full` makes."""
        cluster, (_, since, until) = self._cluster, planned.wanted
        hold = (beside_protection(self._name) if self._asked.scheduled else f"{self._name}+") + self._archive.token()
        started = replace(planned, wanted=Wanted(Timestamp(0), since, until), base="", hold=hold, beside=True)
        await patient(lambda: cluster.keep(hold, since, PROTECTION_SECONDS, versions=True))
        await self._archive.write(f"{id_of(until)}/started", self._signed(started))
        await holds.still_held(cluster, started)  # for longer, now that somebody will find it
        return started

    def _signed(self, started: Started) -> Started:
        asked = self._asked
        return started.signed(self._archive.process, scheduled=asked.scheduled, by_command=not asked.in_series)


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
    unfinished = await _unfinished(archive, survey, newest.cluster if scheduled else None)
    for name, started, is_wanted in decisions.left_fulls(unfinished, survey.usable, newest):
        signed = started.signed(archive.process, scheduled=scheduled, by_command=False)
        draft = await _resumed(cluster, archive, name, signed, progress) if is_wanted else None
        if draft is None:
            await patient(partial(cluster.release, started.hold))
            if await archive.discard_unfinished(name) and is_wanted:
                raise StorageError(f"backup {name} cannot be finished any more, and begins anew", "55000")
            continue
        await _sign(archive, name, signed)
        draft = await _store(cluster, archive, draft, progress, on_file)
        await check_claim(archive, started.claim, started.cluster)
        backup = _manifest(draft, started.cluster, began, ())
        await archive.write(f"{name}/manifest", backup)
        await archive.folder(name)
        if decisions.last_full((await archive.remembered()).usable) == name:  # else a command has made a later one
            await holds.tell_of_full(cluster, archive, backup)
        await _tidy(cluster, archive, draft)
        return backup
    return None


# ---- the steps of a backup -------------------------------------------------------------------------


async def _store(
    cluster: Cluster, archive: Archive, draft: _Draft, progress: Progress, on_file: Callable[[], None] = lambda: None
) -> _Draft:
    """Store the files that a backup still lacks."""
    try:
        with holds.renewed(cluster, draft.started):
            draft = await _read_all(cluster, archive, draft, progress, on_file)
    except BaseException:  # a node outlives its attempt, and the next one may be asked of another node
        await _sign(archive, draft.id, replace(draft.started, process=NOBODY))
        raise
    await _complete(archive, draft)
    return draft


def _manifest(draft: _Draft, cluster: str, began: float, overlaps: tuple[Timestamp, ...]) -> Backup:
    started = draft.started
    return Backup(
        FORMAT,
        draft.id,
        *started.wanted,
        started.base,
        tuple(draft.files),
        __version__,
        round(asyncio.get_running_loop().time() - began, 3),
        started.timeline,
        cluster,
        beside=started.beside,
        lineage=started.lineage,
        key=started.key,
        overlaps=overlaps,
    )


async def _tidy(cluster: Cluster, archive: Archive, draft: _Draft) -> None:
    await patient(lambda: cluster.release(draft.started.hold))
    await archive.discard([f"{draft.id}/started"])


async def _sign(archive: Archive, name: str, started: Started) -> None:
    """Note which process makes the backup, if the place takes that soon."""

    async def write() -> None:
        with suppress(DatabaseError):  # some places let nothing be replaced
            await archive.write(f"{name}/started", started)

    writing = spawn(write())
    try:
        await asyncio.wait({writing}, timeout=SIGN_SECONDS)
    finally:
        writing.cancel()


def _note_making(archive: Archive, name: str, ending: ExitStack) -> None:
    """Keep other tasks of this process away from a backup. A node makes those of gRPC beside those of its schedule."""
    archive.process.making.add(backup := (archive.header.place, name))
    ending.callback(archive.process.making.discard, backup)


async def _unfinished(archive: Archive, survey: Survey, controls: str | None) -> dict[str, Unfinished]:
    """The unfinished backups of a survey. `controls`: the cluster whose schedule asks."""
    found, own = {}, archive.process
    for name, started in (await archive.unfinished(survey)).items():
        is_making = (archive.header.place, name) in own.making
        maker = Maker.GONE if started is None else maker_of(started, own, is_making=is_making, controls=controls)
        found[name] = Unfinished(started, maker, any(one.endswith(".sfb") for one in survey.folders[name].names.sizes))
    return found


async def _resumed(
    cluster: Cluster, archive: Archive, name: str, started: Started, progress: Progress
) -> _Draft | None:
    """Where an interrupted backup goes on; None if it could not be finished, or not be restored then.

    Several attempts may have stored a file of one number. Only one that begins where the last has ended is taken.
    """
    folder = await archive.folder(name)
    if folder is None or not folder.names.is_unfinished:  # its process has ended it since the first listing
        return None
    sizes = folder.names.sizes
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
    return _Draft(name, started, files, cursor, f"_{archive.token()[:16]}")


def _stem(backup: str, number: int) -> str:
    return f"{backup}/{number:06}"


async def _complete(archive: Archive, draft: _Draft) -> None:
    """Add the header. Raises StorageError 55006 if another process has removed or replaced what the backup needs."""
    await archive.keep_header()
    folder = await archive.folder_among_new(draft.id)
    sizes = {} if folder is None else folder.names.sizes
    for file in draft.files:
        if sizes.get(f"{draft.id}/{file.name}") != file.size:
            message = f"{draft.id}/{file.name} was changed by another process"
            raise StorageError(message, "55006", hint="Make the backup again.")
    if not draft.started.base:
        await copy_header(archive.place, archive.header, draft.id, sizes)


async def _read_all(
    cluster: Cluster, archive: Archive, draft: _Draft, progress: Progress, on_file: Callable[[], None]
) -> _Draft:
    """Read what is left, a page ahead of the file that is written."""
    name, started, files, cursor, suffix = draft
    gauge = Gauge(progress, started.size_bytes)

    def read(at: bytes) -> asyncio.Task[Page]:
        async def page() -> Page:
            return await cluster.read(started.wanted, at)

        return spawn(patient(page))

    if files and not cursor:
        return draft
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
                return _Draft(name, started, files, b"")
    finally:
        coming.cancel()
