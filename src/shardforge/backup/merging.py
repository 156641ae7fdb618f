"""Merges consecutive small backups (the *parts*) into a larger one that can restore all the same timestamps.

A merge works on the backup destination alone, and does not call the cluster. `levels` decides what to merge.

    merge the parts' blocks  ->  new files  ->  read back  ->  manifest  ->  `GRACE_SECONDS`  ->  delete the parts

Each attempt writes to a unique folder, and the merged backup becomes visible when its manifest is written. Until then
nothing changes for readers, so a merge may be interrupted at any point, and several processes may merge concurrently. A
reader that finds a part missing after the grace period continues in the merged backup (see `state`). Only one block of
each part and the output file are in memory.
"""

from __future__ import annotations

import asyncio
import logging
from bisect import bisect_right
from collections.abc import AsyncGenerator, Sequence
from functools import partial
from operator import itemgetter
from typing import Final

import msgspec
from msgspec.structs import replace

from shardforge import __version__, limits, unpatched
from shardforge.backup.archive import Archive, Backup, File, Survey, id_of, superseded, timeline_of
from shardforge.backup.blocks import FILE_BYTES, FileWriter, Pairs, damaged
from shardforge.backup.checking import problem_of
from shardforge.backup.cluster import PAGE_BYTES
from shardforge.backup.header import FORMAT
from shardforge.backup.levels import Merge, next_merge
from shardforge.backup.lineage import ends_of, overlaps_of
from shardforge.errors import StorageError
from shardforge.ids import Timestamp

GRACE_SECONDS: Final = limits.declare(__name__, "GRACE_SECONDS", 300, small=2)
"""The grace period: parts are deleted once the newest backup is this much later than their merge.

Most readers of the parts finish within it, and need not switch to the merged backup.
"""
_STEP_PAIRS: Final = limits.declare(__name__, "_STEP_PAIRS", 256, small=4)
"""The maximum number of versions taken from each part for one sort, which must be short as it holds the GIL."""
NODE_SLEEP_FACTOR: Final = 6.0
"""On a node, a merge sleeps for this multiple of its sorting time, because a sorting thread stalls the event loop."""

_key: Final = itemgetter(0)

log = logging.getLogger("shardforge.backup")


async def merge(archive: Archive, sleep_factor: float = 0.0) -> list[Backup]:
    """Perform all merges that are due, delete the parts of earlier merges, and return the new backups.

    After each sort it sleeps for `sleep_factor` times the duration of the sort. It starts from the archive's cached
    listing, and lists only the folders that it changes. Without permission to delete, nothing is merged, because
    merging would only make the destination grow. Raises StorageError.
    """
    return await _merge_after(archive, Timestamp(0), sleep_factor)


async def _merge_after(archive: Archive, after: Timestamp, sleep_factor: float) -> list[Backup]:
    new_backups: list[Backup] = []
    while True:
        unfinished = await archive.unfinished(await archive.known())
        for name in [name for name, started in unfinished.items() if started is None]:
            await archive.folder(name)  # a full backup may have just finished
        survey = await archive.remembered()
        cuts = [started.wanted.since for started in unfinished.values() if started is not None and started.beside]
        # Skip backups with an older key: if a chain used two keys, the loss of either would make it unreadable.
        excluded = {*archive.unmergeable, *(one.folder for one in survey.usable if one.key != archive.codec.key)}
        due = next_merge([backup for backup in survey.usable if backup.after >= after], excluded, cuts)
        try:
            await _remove_parts(archive, survey, is_merging=bool(after))
            if due is None:
                return new_backups
            # Tests the permission to delete; a finished backup does not need this file.
            await archive.place.delete([f"{due.parts[-1].id}/started"])
        except StorageError as error:
            if error.sqlstate != "42501":
                raise
            log.debug("backups are not merged: %s", error.message)
            return new_backups
        if (merged := await _merge_parts(archive, due, sleep_factor)) is not None:
            new_backups.append(merged)


async def _remove_parts(archive: Archive, survey: Survey, *, is_merging: bool) -> None:
    """Delete superseded backups whose grace period is over, and the leftovers of interrupted merges.

    The files of a merge in progress look like such leftovers, so no leftovers are deleted while this process
    `is_merging`.
    """
    past_grace = _ripe(survey)
    folders = [backup.id for backup in superseded(survey.superseded, past_grace)]
    if not is_merging:
        folders += _stray_files(survey, past_grace)
    if not folders:
        return
    survey = await archive.survey(min(folders))  # check that the merged backups still exist
    past_grace = _ripe(survey)
    if not is_merging:
        for names in _stray_files(survey, past_grace).values():
            await archive.place.delete(names)
    await remove_superseded(archive, survey, past_grace)
    await archive.survey(min(folders))


def _ripe(survey: Survey) -> list[Backup]:
    """Return the merged backups whose grace period is over."""
    return [
        backup
        for backup in (*survey.usable, *survey.superseded)
        if backup.level and backup.merged_at + GRACE_SECONDS * 1_000_000 <= survey.usable[-1].until
    ]


def _stray_files(survey: Survey, past_grace: Sequence[Backup]) -> dict[str, list[str]]:
    """Return the files of unfinished merges whose last part another merge has covered, keyed by folder id."""
    found: dict[str, list[str]] = {}
    for name, folder in survey.folders.items():
        for level, names in folder.names.strays:
            # The backup that ends at `since` is the last one of the previous run, and is not a part.
            if any(backup.level >= level and id_of(backup.since) < name <= backup.id for backup in past_grace):
                found.setdefault(name, []).extend(names)
    return found


async def remove_superseded(archive: Archive, survey: Survey, by: Sequence[Backup]) -> None:
    """Delete the backups that the merged backups in `by` supersede.

    The manifest is deleted last. So an interrupted deletion is found again, and never looks like an unfinished backup.
    """
    for backup in sorted(superseded(survey.superseded, by), key=lambda one: (-one.until, one.level)):
        manifest = f"{backup.folder}/manifest"
        names = survey.folders[backup.id].names.sizes
        await archive.place.delete(
            [one for one in names if one.rpartition("/")[0] == backup.folder and one != manifest]
        )
        await archive.place.delete([manifest])


async def _merge_parts(archive: Archive, due: Merge, sleep_factor: float) -> Backup | None:
    """Merge the parts. Returns None if a part is unreadable, or another process has merged or removed one."""
    first, last = due.parts[0], due.parts[-1]
    subfolder = f"merged-{due.level:02}-{archive.token()[:16]}-{last.id}"
    files: list[File] = []

    async def usable() -> list[Backup]:
        return (await archive.survey(first.id)).usable

    try:
        await _write_files(archive, due.parts, subfolder, files, sleep_factor)
        merged = _merged(due, subfolder, files)
        if problem := await problem_of(archive, merged, unpacks=False):
            raise StorageError(f"a merged backup cannot be read back: {problem}")
    except StorageError:
        await archive.discard([f"{last.id}/{file.name}" for file in files])
        if _are_usable(due.parts, await usable()) and _folders(due.parts).isdisjoint(archive.unmergeable):
            raise
        return None
    backups = await usable()
    if not _are_usable(due.parts, backups):
        await archive.discard([f"{last.id}/{file.name}" for file in files])
        return None
    merged = replace(merged, merged_at=backups[-1].until)
    await archive.write(f"{merged.folder}/manifest", merged)
    if _are_usable(due.parts, await usable()):  # otherwise the same merge would repeat forever
        raise StorageError(f"the destination does not list backup {merged.folder}, which was just written")
    return merged


def _merged(due: Merge, subfolder: str, files: Sequence[File]) -> Backup:
    first, last = due.parts[0], due.parts[-1]
    return Backup(
        FORMAT,
        last.id,
        first.after,
        first.since,
        last.until,
        first.base,
        tuple(files),
        __version__,
        round(sum(part.seconds for part in due.parts), 3),
        timeline_of(due.parts).segments,
        last.cluster,
        due.level,
        subfolder,
        lineage=last.lineage,
        ends=ends_of(due.parts),
        key=last.key,
        overlaps=overlaps_of(due.parts),
    )


def _folders(backups: Sequence[Backup]) -> set[str]:
    return {backup.folder for backup in backups}


def _are_usable(parts: Sequence[Backup], usable: Sequence[Backup]) -> bool:
    return _folders(parts) <= _folders(usable)


async def _write_files(
    archive: Archive, parts: Sequence[Backup], subfolder: str, files: list[File], rest: float
) -> None:
    """Store all versions of the parts, and add each stored file to `files`."""
    last, now = parts[-1], asyncio.get_running_loop().time

    def new_writer() -> FileWriter:
        return FileWriter(archive.codec, f"{last.id}/{subfolder}/{len(files) + 1:06}.sfb")

    async def store(writer: FileWriter, cursor: bytes) -> None:
        data = await archive.run(partial(writer.finish, cursor))
        await archive.place.put(writer.where, data)
        files.append(File(writer.where.partition("/")[2], len(data), writer.count))

    writer, sorter = new_writer(), _Sorter(len(parts))
    readers = [_versions(archive, part) for part in parts]
    try:
        while not sorter.is_done:
            for number in sorter.hungry():
                sorter.feed(number, await anext(readers[number], None))
            began = now()
            await archive.run(partial(sorter.sort_into, writer))
            if rest:
                await unpatched.sleep(rest * (now() - began))
            if writer.size >= FILE_BYTES and not sorter.is_done:
                await store(writer, sorter.last)
                writer = new_writer()
                await _merge_after(archive, last.until, rest)  # so new backups do not pile up behind a long merge
    finally:
        for reader in readers:
            await reader.aclose()
    await store(writer, b"")


async def _versions(archive: Archive, backup: Backup) -> AsyncGenerator[Pairs]:
    """Yield the blocks of a part. A corrupt, archived or incomplete part is recorded as unmergeable."""
    try:
        for file in backup.files:
            name, count = f"{backup.id}/{file.name}", 0
            for block in (await archive.index(name, file.size)).blocks:
                count += block.count
                yield await archive.pairs(name, block)
            if count != file.count:
                raise damaged(name)
    except StorageError as error:
        names = await archive.place.names(backup.id)
        is_complete = all(names.get(f"{backup.id}/{file.name}") == file.size for file in backup.files)
        if error.sqlstate in ("XX001", "42501") or not is_complete:
            archive.unmergeable[backup.folder] = error
            log.warning("backup %s is not merged: %s", backup.id, error.message)
        raise


class _Sorter:
    """Merges the versions of several backups into key order, and cuts them into blocks."""

    def __init__(self, count: int) -> None:
        self._blocks: dict[int, Pairs] = {number: [] for number in range(count)}
        """The current block of each backup that is not exhausted."""
        self._consumed = [0] * count
        self._sorted: Pairs = []
        self._size = 0
        self.last = b""
        """The key of the last version that was written."""

    @property
    def is_done(self) -> bool:
        """Whether all backups are exhausted."""
        return not self._blocks

    def hungry(self) -> list[int]:
        """Return the backups whose next block is needed."""
        return [number for number, block in self._blocks.items() if self._consumed[number] == len(block)]

    def feed(self, number: int, block: Pairs | None) -> None:
        """Supply the next block of a backup, or None if it has no more."""
        if block is None:
            del self._blocks[number]
        else:
            self._blocks[number], self._consumed[number] = block, 0

    def sort_into(self, writer: FileWriter) -> None:
        """Write versions until another block is needed or the file is full."""
        while self._blocks and not self.hungry() and writer.size < FILE_BYTES:
            for key, value in self._step():
                if key != self.last:  # two parts overlap if they were made concurrently
                    self._sorted.append((key, value))
                    self._size += len(key) + len(value)
                    self.last = key
                    if self._size >= PAGE_BYTES:
                        self._write(writer)
        if self._sorted and (self.is_done or writer.size >= FILE_BYTES):
            self._write(writer)

    def _step(self) -> Pairs:
        """Return the next versions in order, up to a key below which no backup has any unread version."""
        ends = {number: min(self._consumed[number] + _STEP_PAIRS, len(block)) for number, block in self._blocks.items()}
        high = min(block[ends[number] - 1][0] for number, block in self._blocks.items())
        found: Pairs = []
        for number, block in self._blocks.items():
            start = self._consumed[number]
            self._consumed[number] = end = bisect_right(block, high, start, ends[number], key=_key)
            found += block[start:end]
        found.sort(key=_key)
        return found

    def _write(self, writer: FileWriter) -> None:
        pairs, self._sorted, self._size = self._sorted, [], 0
        writer.add(msgspec.msgpack.encode(pairs), pairs[0][0], pairs[-1][0], len(pairs), is_compressed=False)
