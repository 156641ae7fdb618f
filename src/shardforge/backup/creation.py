"""Makes one backup: a snapshot of the whole cluster, read page by page without blocking other work.

    protect old versions  ->  `started`  ->  pages, in key order  ->  `manifest`  ->  protect what the next one needs

`started` and `manifest` are files at the destination. Old versions are protected by a *hold*, a named timestamp from
which the cluster retains them. Before it writes, an attempt checks the destination's *claim*, the file that names the
cluster which owns it (`ownership`). `decisions` chooses each step, and this module executes it.

After an interruption, the next attempt finds `started` and the finished files, and resumes after the last file at the
same timestamp. If the cluster has released the hold by then, the files are deleted and a new backup begins.

Making a backup never loses a recovery point (a restorable timestamp). While the cluster retains every change for a
destination, each backup to that destination includes those changes. Only a backup made by `backup run` lets the cluster
release them, and only as far as the destination has them without a gap.

A *series*, the loop that makes backups at intervals, does not pause for a full backup. It only writes the full backup's
`started`, just before an incremental backup, which therefore spans the full backup's timestamp. `finish_full` then
resumes the full backup like an interrupted one, while the incremental backups continue.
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
from shardforge.backup.retries import patient
from shardforge.backup.started import NOBODY, Maker, Started, maker_of
from shardforge.errors import DatabaseError, QueryError, StorageError
from shardforge.ids import Timestamp
from shardforge.scheduler.heap import reuse_large_blocks
from shardforge.scheduler.waiting import spawn
from shardforge.txn.feeds.history import Wanted
from shardforge.txn.feeds.protected_timestamps import DELETIONS_SECONDS

FULL_SECONDS: Final = limits.declare(__name__, "FULL_SECONDS", 7 * 86400, small=5)
"""Age of a chain at which the next backup is a full one, so that older backups can be pruned."""
SIGN_SECONDS: Final = 3.0


class _Draft(NamedTuple):
    """The stored part of an unfinished backup: its files, and the cursor from which reading continues."""

    id: str
    started: Started
    files: list[File]
    cursor: bytes
    suffix: str = ""
    """The suffix of this attempt's file names. A late upload from an earlier attempt must not overwrite a file."""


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
    """Make a backup of the current state. It is incremental if the changes are known and `full` is false.

    - `keep_seconds`: how long the cluster retains every change, so that the next backup can restore any point in time.
    - `take_over`: accept a destination that belongs to another cluster, which otherwise raises ForeignDestinationError.
    - `scheduled`: this process is the controller, so no earlier controller is still making backups.
    - `in_series`: the caller runs the slow work, `finish_full` and pruning, concurrently with its backups.
    - `on_full`: called when a full backup is started and left for `finish_full` to complete.
    """
    options = Asked(full or take_over, take_over, keep_seconds, scheduled, in_series, FULL_SECONDS)
    with ExitStack() as exit_stack:
        return await _Attempt(cluster, archive, options, progress, exit_stack).make(on_full)


class _Attempt:
    """One call of `create`."""

    def __init__(self, cluster: Cluster, archive: Archive, asked: Asked, progress: Progress, ending: ExitStack) -> None:
        self._cluster, self._archive, self._asked = cluster, archive, asked
        self._progress, self._exit_stack = progress, ending
        self._name = name = archive.header.place
        self._hold = (scheduled_protection(name) if asked.scheduled else f"{name}+") + archive.token()
        """The name of this attempt's protected timestamp.

        It is unique, because calls of an abandoned attempt may still arrive.
        """

    async def make(self, on_full: Callable[[], None]) -> Backup:
        cluster, archive, options = self._cluster, self._archive, self._asked
        began = asyncio.get_running_loop().time()
        survey = archive.warned(await (archive.survey() if options.take_over else archive.recent()))
        held, has_changes = await holds.hold_present(cluster, self._hold, wants_changes=bool(options.keep_seconds))
        try:
            facts = await self._gather_facts(survey, held, has_changes=has_changes)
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
        inherited_seconds = facts.held.keep_seconds or draft.started.keep_seconds
        await holds.keep_for_next(cluster, archive, backup, options.keep_seconds, inherited_seconds)
        await _clean_up(cluster, archive, draft)
        return backup

    async def _gather_facts(self, survey: Survey, held: Held, *, has_changes: bool) -> Facts:
        """Record this cluster as the destination's owner, and reconcile its protected timestamps with the listing."""
        cluster, archive, options = self._cluster, self._archive, self._asked
        claim, lineage = await admit(archive, survey.usable, held, take_over=options.take_over)
        # Another backup may have finished before the hold, and files may have disappeared during a long interval.
        if not decisions.has_all(survey, held) or archive.is_listing_overdue(held.timestamp):
            survey = await archive.survey()
        may_adopt = options.keep_seconds and not options.full
        if may_adopt and await holds.adopt(cluster, archive, survey, held, options.keep_seconds):
            held, has_changes = await holds.hold_present(cluster, self._hold, wants_changes=True)
        await holds.adopt_concurrent_full(cluster, archive, survey, held)
        unfinished = await _unfinished(archive, survey, held.cluster if options.scheduled else None)
        return Facts(held, has_changes, claim, lineage, archive.codec.key, survey.usable, unfinished, archive.damaged)

    async def _choose(self, facts: Facts, on_full: Callable[[], None]) -> _Draft:
        """Execute the steps that `decisions` chooses until this process owns a new or resumed backup."""
        cluster, archive = self._cluster, self._archive
        while True:
            facts = facts._replace(usable=(await archive.remembered()).usable)
            match step := decisions.next_step(self._asked, facts):
                case Refuse(_, started):
                    # Pass our hold's name, so as not to renew the other backup's hold.
                    if await holds.renew_hold(cluster, replace(started, hold=self._hold)):
                        raise QueryError(f"process {started.process} is making a backup at this destination", "55006")
                case Begin():
                    return await self._begin(step, facts, on_full)
                case Resume(name, started):
                    if draft := await _resumed(cluster, archive, name, self._with_maker(started), self._progress):
                        _mark_in_progress(archive, name, self._exit_stack)
                        await patient(lambda: cluster.release(self._hold))
                        await _record_maker(archive, name, draft.started)
                        return draft
                    await archive.discard_unfinished(name)
                case Discard(name):
                    await archive.discard_unfinished(name)
            facts = facts.without(step.name)

    async def _begin(self, step: Begin, facts: Facts, on_full: Callable[[], None]) -> _Draft:
        cluster, archive = self._cluster, self._archive
        # An unfinished full backup may be listed only because deletion is forbidden, so check that its hold exists.
        if step.is_full_due and not (step.begun_full and await holds.renew_hold(cluster, step.begun_full)):
            on_full()
            self._exit_stack.enter_context(holds.renewed(cluster, await self._begin_full(step.started)))
            held, has_changes = await holds.hold_present(cluster, self._hold, wants_changes=True)
            step = decisions.new_backup(self._asked, facts._replace(held=held, has_changes=has_changes))
        name, started = id_of(step.started.wanted.until), self._with_maker(replace(step.started, hold=self._hold))
        _mark_in_progress(archive, name, self._exit_stack)
        await archive.write(f"{name}/started", started)
        return _Draft(name, started, [], b"")

    async def _begin_full(self, planned: Started) -> Started:
        """Start a full backup at the timestamp of a planned backup. `finish_full` completes it."""
        cluster, (_, since, until) = self._cluster, planned.wanted
        hold = (beside_protection(self._name) if self._asked.scheduled else f"{self._name}+") + self._archive.token()
        started = replace(planned, wanted=Wanted(Timestamp(0), since, until), base="", hold=hold, beside=True)
        await patient(lambda: cluster.keep(hold, since, PROTECTION_SECONDS, versions=True))
        await self._archive.write(f"{id_of(until)}/started", self._with_maker(started))
        await holds.renew_hold(cluster, started)  # extend the hold, now that `started` refers to it
        return started

    def _with_maker(self, started: Started) -> Started:
        options = self._asked
        return started.signed(self._archive.process, scheduled=options.scheduled, by_command=not options.in_series)


async def finish_full(
    cluster: Cluster,
    archive: Archive,
    newest: Backup,
    *,
    scheduled: bool = False,
    progress: Progress = silent,
    on_file: Callable[[], None] = lambda: None,
) -> Backup | None:
    """Complete the full backup that a series started before its `newest` backup. Returns None if there is none.

    The full backup appears only after an incremental backup that spans it, so a standby that keeps up never has to read
    it. `on_file` is called after each file is stored.
    """
    began, survey = asyncio.get_running_loop().time(), await archive.known()
    unfinished = await _unfinished(archive, survey, newest.cluster if scheduled else None)
    for name, started, is_wanted in decisions.pending_fulls(unfinished, survey.usable, newest):
        signed = started.signed(archive.process, scheduled=scheduled, by_command=False)
        draft = await _resumed(cluster, archive, name, signed, progress) if is_wanted else None
        if draft is None:
            await patient(partial(cluster.release, started.hold))
            if await archive.discard_unfinished(name) and is_wanted:
                raise StorageError(f"backup {name} can no longer be finished, and will be restarted", "55000")
            continue
        await _record_maker(archive, name, signed)
        draft = await _store(cluster, archive, draft, progress, on_file)
        await check_claim(archive, started.claim, started.cluster)
        backup = _manifest(draft, started.cluster, began, ())
        await archive.write(f"{name}/manifest", backup)
        await archive.folder(name)
        # Else a backup command has made a later full backup.
        if decisions.last_full((await archive.remembered()).usable) == name:
            await holds.record_full_backup(cluster, archive, backup)
        await _clean_up(cluster, archive, draft)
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
    except BaseException:  # give up ownership: the node keeps running, and the retry may go to another node
        await _record_maker(archive, draft.id, replace(draft.started, process=NOBODY))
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


async def _clean_up(cluster: Cluster, archive: Archive, draft: _Draft) -> None:
    await patient(lambda: cluster.release(draft.started.hold))
    await archive.discard([f"{draft.id}/started"])


async def _record_maker(archive: Archive, name: str, started: Started) -> None:
    """Record which process is making the backup. Waits at most `SIGN_SECONDS`, and ignores failure."""

    async def write() -> None:
        with suppress(DatabaseError):  # some destinations forbid overwriting
            await archive.write(f"{name}/started", started)

    writing = spawn(write())
    try:
        await asyncio.wait({writing}, timeout=SIGN_SECONDS)
    finally:
        writing.cancel()


def _mark_in_progress(archive: Archive, name: str, exit_stack: ExitStack) -> None:
    """Mark a backup as in progress, so that other tasks of this process leave it alone.

    A node can make backups for gRPC clients concurrently with scheduled ones.
    """
    archive.process.making.add(backup := (archive.header.place, name))
    exit_stack.callback(archive.process.making.discard, backup)


async def _unfinished(archive: Archive, survey: Survey, controls: str | None) -> dict[str, Unfinished]:
    """Return the unfinished backups of a survey. `controls` is the cluster's id if the caller is its controller."""
    found, process = {}, archive.process
    for name, started in (await archive.unfinished(survey)).items():
        is_making = (archive.header.place, name) in process.making
        maker = Maker.GONE if started is None else maker_of(started, process, is_making=is_making, controls=controls)
        found[name] = Unfinished(started, maker, any(one.endswith(".sfb") for one in survey.folders[name].names.sizes))
    return found


async def _resumed(
    cluster: Cluster, archive: Archive, name: str, started: Started, progress: Progress
) -> _Draft | None:
    """Return the stored part of an interrupted backup, or None if its hold or base is gone, or a file is corrupt.

    Several attempts may have stored a file with the same number. A file is accepted only if it starts where the
    previous one ends.
    """
    folder = await archive.folder(name)
    if folder is None or not folder.names.is_unfinished:  # its process finished it after the first listing
        return None
    sizes = folder.names.sizes
    if started.base and not any(
        backup.stands_for(started.base) for backup in (await archive.survey(started.base)).usable
    ):
        return None
    if not await holds.renew_hold(cluster, started):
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
            # Release 0.4.0 does not record where a file starts, and names all files as a first attempt does.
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
    """Store the header. Raises StorageError 55006 if another process has removed or replaced a needed file."""
    await archive.ensure_header_copies()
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
    """Read and store the remaining pages, prefetching one page ahead of the writer."""
    name, started, files, cursor, suffix = draft
    gauge = Gauge(progress, started.size_bytes)

    def read(at: bytes) -> asyncio.Task[Page]:
        async def page() -> Page:
            return await cluster.read(started.wanted, at)

        return spawn(patient(page))

    if files and not cursor:
        return draft
    reuse_large_blocks()
    next_page = read(cursor)
    try:
        while True:
            writer, start = FileWriter(archive.codec, f"{_stem(name, len(files) + 1)}{suffix}.sfb"), cursor
            while writer.size < FILE_BYTES:
                page = await next_page
                cursor = page.cursor
                if cursor:
                    next_page = read(cursor)
                if page.count:
                    block = page.data, page.first, page.last, page.count
                    await archive.run(partial(writer.add, *block, is_compressed=page.is_compressed))
                gauge.tell(len(page.data), page.passed)
                if not cursor:
                    break
            data = await archive.run(partial(writer.finish, cursor, start))
            await archive.place.put(writer.where, data)
            files.append(File(writer.where.partition("/")[2], len(data), writer.count))
            del data  # so that the next file can reuse the memory
            on_file()
            if not cursor:
                gauge.end()
                return _Draft(name, started, files, b"")
    finally:
        next_page.cancel()
