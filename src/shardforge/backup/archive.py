"""Lists, reads and writes the backups at a destination, and works out which of them are usable.

A destination is a folder or an object store, in which each backup has a folder (see `layout`). An incremental backup
builds on a *base*, and the bases form a *chain* back to a full backup. A *recovery point* is a restorable timestamp.

A backup's manifest is written last and never modified. A folder without a manifest is an unfinished backup, which the
next attempt resumes or removes. A backup with a corrupt manifest or a missing file is skipped with a warning, as are
the backups that build on it. A merged backup supersedes the backups whose recovery points it covers (its *parts*), and
those are no longer listed as usable.

A full backup may be made concurrently with incremental ones (`Backup.beside`). Once it is finished, it becomes the base
of the incremental backup that spans its timestamp, whichever base that backup's manifest names. So the chain of changes
has no gap, and the backups before the full one can be pruned.
"""

from __future__ import annotations

import logging
import secrets
from asyncio import gather, to_thread
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from shardforge import limits
from shardforge.backup import blocks, documents
from shardforge.backup.blocks import Block, Codec, FileIndex, Pairs
from shardforge.backup.destination import Destination
from shardforge.backup.header import Header, check_header, copy_header, read_header, unlock
from shardforge.backup.keys import ORIGINAL, KeyFile, MissingKey, read_key_file
from shardforge.backup.layout import HEADER, last_claim_in
from shardforge.backup.lineage import Lineage, remembers, with_lineage
from shardforge.backup.listing import Listing, Names, Scope, by_folder
from shardforge.backup.process import Process, this_process
from shardforge.backup.started import Started
from shardforge.errors import StorageError
from shardforge.ids import Timestamp
from shardforge.shard.timeline.timeline import Segment, Timeline

RELIST_SECONDS: Final = limits.declare(__name__, "RELIST_SECONDS", 600, small=3)
"""The whole destination is listed again once its newest backup has advanced by this interval.

Only a complete listing detects what other processes have done to earlier backups.
"""

_TAIL_BYTES: Final = limits.declare(__name__, "_TAIL_BYTES", 64 << 10, small=128)
"""Number of bytes read from the end of a file in one request, to get its index."""
_LISTINGS_MAX: Final = 100
_READ_AT_ONCE: Final = limits.declare(__name__, "_READ_AT_ONCE", 16, small=2)

log = logging.getLogger("shardforge.backup")


class Run(Protocol):
    """Runs a function on a thread, as `asyncio.to_thread` does."""

    def __call__[S](self, call: Callable[[], S], /) -> Awaitable[S]:
        """Return the result of the call."""
        ...


class File(msgspec.Struct, frozen=True):
    """One file of a backup."""

    name: str
    size: int
    count: int


class Backup(msgspec.Struct, frozen=True):
    """The manifest of a finished backup, which holds the commits from `after` up to `until`."""

    format: int
    id: str
    after: Timestamp
    """The backup holds the commits after this timestamp; 0: all of them."""
    since: Timestamp
    """The backup holds every version from this timestamp on. Of a row's older versions it holds only the newest."""
    until: Timestamp
    base: str
    """The id of the backup that provides the state at `after`. Empty for a full backup."""
    files: tuple[File, ...]
    version: str
    """The release that made the backup."""
    seconds: float = 0.0
    timeline: tuple[Segment, ...] = ()
    """The segments that map the timestamps from `since` to `until` to wall-clock times."""
    cluster: str = ""
    """The cluster id. Empty if the command or the node that made the backup was of an earlier release."""
    level: int = 0
    """0 for an unmerged backup. A merged backup has a higher level than its parts."""
    subfolder: str = ""
    """The subfolder of a merged backup, inside the folder named by its id. Its file names have this prefix."""
    merged_at: Timestamp = Timestamp(0)
    """The timestamp of the newest backup at the destination when the merge finished."""
    beside: bool = False
    """Whether this is a full backup that was made concurrently with incremental ones, which then build on it."""
    lineage: Lineage = Lineage()
    ends: bytes = b""
    """The `until` of each backup that was merged into this one (`lineage.ends_of`)."""
    key: str = ORIGINAL
    """The id of the encryption key, if the destination is encrypted."""
    overlaps: tuple[Timestamp, ...] | None = None
    """The end timestamps (`until`) of other backups that overlap this one: they ended later than this one's `after`.

    Only backups that the cluster confirmed as its own are included. None if this was not checked, as in release 0.5.0.
    """

    @property
    def folder(self) -> str:
        """The folder of the manifest. A merged backup has the id of its last part, but its own folder."""
        return f"{self.id}/{self.subfolder}" if self.subfolder else self.id

    @property
    def time_us(self) -> int:
        """The wall-clock time of `until`, in microseconds since 1970."""
        return Timeline(self.timeline).time_of(self.until)

    @property
    def size(self) -> int:
        """The stored size in bytes."""
        return sum(file.size for file in self.files)

    @property
    def full(self) -> bool:
        """Whether this is a full backup, which needs no base."""
        return not self.base

    @property
    def first(self) -> Timestamp:
        """The earliest recovery point.

        It is never before the cluster's current history began (see `lineage`), as earlier commits may have been lost.
        """
        return min(max(self.since, self.lineage.began), self.until)

    def has(self, at: Timestamp) -> bool:
        """Whether this backup, together with its chain, can restore the state at a timestamp."""
        return self.first <= at <= self.until

    def stands_for(self, backup: str) -> bool:
        """Whether this is the backup with the given id, or a merged backup that covers its timestamp."""
        if not self.level:
            return backup == self.id
        return id_of(self.after) < backup and id_of(self.since) <= backup <= self.id


class Folder(NamedTuple):
    """The contents of the folder of one backup id."""

    names: Names
    backups: list[Backup]
    """The backups whose manifests could be read."""
    faults: dict[str, str]
    """The problem with each faulty manifest or its files, keyed by the manifest's folder."""


class Survey(NamedTuple):
    """The finished backups at a destination, classified as usable, unusable or superseded."""

    usable: list[Backup]
    """The usable backups, oldest first. The manifests of each one's whole chain are readable."""
    unusable: dict[str, str]
    """The reason why each unusable backup cannot be restored, keyed by its folder."""
    superseded: list[Backup]
    """The backups that still exist although a usable merged backup covers all their recovery points."""
    folders: Mapping[str, Folder]
    """The listing from which the survey was computed."""

    def without_manifest(self, after: str) -> list[str]:
        """Return the ids later than `after` of the backups that have lost their manifests.

        A backup in progress does not count. It is recognized by its `started` file.
        """
        return [
            name
            for name, folder in sorted(self.folders.items())
            if name > after and folder.names.is_unfinished and f"{name}/started" not in folder.names.sizes
        ]

    @property
    def locked(self) -> dict[str, str]:
        """The backups that are unusable because their key is missing."""
        return {name: why for name, why in self.unusable.items() if isinstance(why, MissingKey)}


def id_of(timestamp: Timestamp) -> str:
    """Return the id of the backup that ends at a timestamp, which is that timestamp formatted as UTC."""
    return f"{datetime.fromtimestamp(timestamp // 1_000_000, UTC):%Y%m%dT%H%M%S}.{timestamp % 1_000_000:06}Z"


class Archive:
    """The backups at one destination. Create it with `open`.

    The keys of an instance never change, so a backup is never written with two different keys.
    """

    def __init__(
        self,
        place: Destination,
        header: Header,
        codec: Codec,
        run: Run = to_thread,
        token: Callable[[], str] = secrets.token_hex,
        process: Process | None = None,
    ) -> None:
        """`run` executes CPU-heavy calls that release the GIL. `token` returns a unique string on each call."""
        self.place = place
        self.header = header
        self.codec = codec
        self.run, self.token, self.process = run, token, process or this_process()
        self.unmergeable: dict[str, StorageError] = {}
        """The backups that a merge could not read, with the error, keyed by folder. Merges do not retry them."""
        self.listed_claim = 0
        """The number of the last ownership claim (see `ownership`) in the listing. Earlier ones may have expired."""
        self._listing: Listing[Folder] = Listing()
        self._last: Survey | None = None
        self._listed_until = Timestamp(0)
        """The timestamp of the newest known backup when the whole destination was last listed."""
        self._warned: set[str] = set()

    @classmethod
    async def open(cls, place: Destination, key: Path | bytes | None = None, *, create: bool = False) -> Archive:
        """Open the archive at a destination. With `create`, initialize one if there is none.

        `key` is the path or the contents of a key file. Raises QueryError for a missing or wrong key.
        """
        file = await read_key_file(key) if isinstance(key, Path) else None if key is None else KeyFile(key)
        return cls(place, *await unlock(place, file, create=create))

    async def has_old_keys(self) -> bool:
        """Whether the key file has changed since `open`. If so, a long-running caller must open a new archive."""
        return self.codec.file is not None and await self.codec.file.has_changed()

    @property
    def damaged(self) -> dict[str, StorageError]:
        """The backups in which a merge found corruption that a listing cannot detect, keyed by folder."""
        return {folder: error for folder, error in self.unmergeable.items() if error.sqlstate == "XX001"}

    async def is_there(self) -> bool:
        """Whether the destination still has this archive's header."""
        return await read_header(self.place) == self.header

    async def ensure_header_copies(self) -> None:
        """Write any missing copies of the header, including those that full backups of earlier releases lack."""
        await check_header(self.place, self.header)
        survey = await self.remembered()
        for full in (backup.id for backup in survey.usable if backup.full):
            if await copy_header(self.place, self.header, full, survey.folders[full].names.sizes):
                await self.folder(full)

    async def revive(self) -> bool:
        """Rewrite the header after all its copies have expired, and return whether the destination has it now.

        This is done only if a known manifest proves that the destination is still the same one.
        """
        names, known = await self.place.names(), (await self.remembered()).folders.values()
        if not any(f"{backup.folder}/manifest" in names for folder in known for backup in folder.backups):
            return False
        await self.survey()  # the full backups have expired along with their copies of the header
        await self.place.put_new(HEADER, documents.encoded(self.header))
        return await self.is_there()

    # ---- backups ---------------------------------------------------------------------------------

    async def backups(self) -> list[Backup]:
        """Return the usable backups, oldest first. Each unusable one is logged once."""
        return self.warned(await self.survey()).usable

    def warned(self, survey: Survey) -> Survey:
        """Log the unusable backups of a survey that the previous call did not report, and return the survey."""
        for name in sorted(survey.unusable.keys() - self._warned):
            log.warning("backup %s is skipped: %s", name, survey.unusable[name])
        self._warned = set(survey.unusable)
        return survey

    async def survey(self, start: str = "") -> Survey:
        """List the destination, and read the manifests that are not cached yet.

        If `start` is given, only the folders from that id on are listed, and the cached listing is used for earlier
        ones. The whole destination is still listed the first time, after `RELIST_SECONDS`, and when something appears
        to be missing.
        """
        last = self._last
        if start and last is not None and last.usable and not self._is_stale(last):
            await self._look(Scope(min(start, last.usable[-1].id)))
            survey = await self.remembered()
            has_newest = bool(survey.usable) and survey.usable[-1].until >= last.usable[-1].until
            if has_newest and survey.unusable.keys() <= last.unusable.keys():
                return survey
        before, self._listed_until = self._listed_until, _newest_timestamp(last)  # so that other tasks skip the listing
        try:
            await self._look(Scope())
        except BaseException:
            self._listed_until = before
            raise
        survey = await self.remembered()
        self._listed_until = _newest_timestamp(survey)
        return survey

    async def recent(self) -> Survey:
        """Return a survey that lists only the newest known backup and later ones."""
        last = self._last
        return await self.survey(last.usable[-1].id if last is not None and last.usable else "")

    async def known(self) -> Survey:
        """Return the cached survey, unless a complete listing is due."""
        return await (self.survey() if self._last is None or self._is_stale(self._last) else self.remembered())

    async def folder(self, backup: str) -> Folder | None:
        """List the folder of one backup id again. Returns None if it is empty."""
        await self._look(Scope(backup, backup))
        return self._listing.folders.get(backup)

    async def folder_among_new(self, backup: str) -> Folder | None:
        """Like `folder`, but the listing also covers all folders after the newest known backup."""
        await self._look(Scope(min(backup, id_of(Timestamp(_newest_timestamp(await self.remembered()) + 1)))))
        return self._listing.folders.get(backup)

    def is_listing_overdue(self, now: Timestamp) -> bool:
        """Whether a complete listing is overdue. With short backup intervals, background work lists before that."""
        return 0 < self._listed_until <= now - 2 * RELIST_SECONDS * 1_000_000

    def _is_stale(self, survey: Survey) -> bool:
        return _newest_timestamp(survey) - self._listed_until >= RELIST_SECONDS * 1_000_000

    async def remembered(self) -> Survey:
        """Return a survey of the cached listing, without accessing the destination."""
        while (survey := self._last) is None or survey.folders is not self._listing.folders:
            self._last = await self.run(partial(_survey, self._listing.folders))
        return survey

    async def _look(self, scope: Scope) -> None:
        await self._listing.renew(scope, partial(self._folders_in, scope))

    async def _folders_in(self, scope: Scope) -> dict[str, Folder]:
        """List the folders in a scope.

        A listing is not a snapshot, so it is repeated as long as it shows a new fault or a removed manifest.
        """
        is_one = scope.first == scope.last
        listing = partial(self.place.names, *((scope.first, "") if is_one else ("", scope.first)))
        previous = [folder for name, folder in self._listing.folders.items() if scope.has(name)]
        faults = {name for folder in previous for name in folder.faults}
        names = await listing()
        if not is_one:
            self.listed_claim = await self.run(partial(last_claim_in, names))
        for _ in range(_LISTINGS_MAX):
            listed = await self.run(partial(by_folder, names))
            read = await self._manifests(listed, previous)
            found = await self.run(partial(_folders, listed, read))
            seen_faults = {name for folder in found.values() for name in folder.faults}
            # A manifest that disappeared after the listing may have been merged into a backup that is not listed yet.
            if (seen_faults <= faults and None not in read.values()) or names == (later := await listing()):
                return found
            names, previous, faults = later, list(found.values()), faults | seen_faults
        raise StorageError(f"could not list the backups: they changed during each of {_LISTINGS_MAX} attempts")

    async def _manifests(self, listed: Mapping[str, Names], before: Sequence[Folder]) -> dict[str, Backup | str | None]:
        """Read the manifests that are new or whose size has changed. Only corruption changes a manifest."""
        cached = {
            (f"{backup.folder}/manifest", folder.names.sizes[f"{backup.folder}/manifest"]): backup
            for folder in before
            for backup in folder.backups
        }
        read: dict[str, Backup | str | None] = {
            name: cached.get((name, names.sizes[name])) for names in listed.values() for name in names.manifests
        }
        new = sorted(name for name, found in read.items() if found is None)
        for start in range(0, len(new), _READ_AT_ONCE):
            batch = new[start : start + _READ_AT_ONCE]
            read.update(zip(batch, await gather(*map(self._manifest, batch)), strict=True))
        return read

    async def _manifest(self, name: str) -> Backup | str | None:
        """Return the backup, or a description of the manifest's problem, or None if it has been removed."""
        found = await self.document(name, Backup)
        if isinstance(found, Backup) and not (
            0 < found.until < 2**57
            and 0 <= found.after <= found.since <= found.until
            and found.id == id_of(found.until)
            and name == f"{found.folder}/manifest"
        ):
            return blocks.damaged(name).message
        return found

    async def unfinished(self, survey: Survey | None = None) -> dict[str, Started | None]:
        """Return the backups without a manifest, by id. The value is None if `started` is missing or corrupt.

        Backups whose key is missing are omitted. So are those without a readable `started` that other backups build on,
        because their manifests may still be put back.
        """
        survey = await self.survey() if survey is None else survey
        broken = (one for name in survey.unusable for one in survey.folders[name.partition("/")[0]].backups)
        bases = {backup.base for backup in broken}
        found: dict[str, Started | None] = {}
        for folder in sorted(name for name, one in survey.folders.items() if one.names.is_unfinished):
            started = await self.document(f"{folder}/started", Started)
            if isinstance(started, Started):
                found[folder] = started
            elif not isinstance(started, MissingKey) and folder not in bases:
                found[folder] = None
        return found

    async def write(self, name: str, document: msgspec.Struct, *, once: bool = False) -> None:
        """Write a document, such as a manifest. With `once`, an existing document is not overwritten."""
        put = self.place.put_new if once else self.place.put
        await put(name, self.codec.seal_document(documents.encoded(document), name))

    async def document[S](self, name: str, kind: type[S]) -> S | str | None:
        """Return the document, or the reason why it cannot be read, or None if it does not exist."""
        return await documents.read(self.place, self.codec, name, kind)

    async def discard(self, names: Sequence[str]) -> None:
        """Delete files that no backup needs. If deletion is not permitted they remain, which is harmless."""
        try:
            await self.place.delete(names)
        except StorageError as error:
            log.warning("%s", error.message)

    async def discard_unfinished(self, backup: str) -> bool:
        """Delete the folder of a backup if it is still unfinished, and return whether it was."""
        folder = await self.folder(backup)
        if folder is None or not folder.names.is_unfinished:
            return False
        if f"{backup}/header" in folder.names.sizes:
            await check_header(self.place, self.header)  # this may be the last copy of the header
        await self.discard(sorted(folder.names.sizes))
        await self.folder(backup)
        return True

    async def remove(self, backup: str) -> None:
        """Delete a backup, starting with its manifests."""
        for names in by_folder(await self.place.names(backup)).values():
            await self.place.delete(names.manifests)
            await self.place.delete(sorted(names.sizes.keys() - names.manifests))
        await self.folder(backup.partition("/")[0])

    # ---- files -----------------------------------------------------------------------------------

    async def index(self, name: str, size: int) -> FileIndex:
        """Read the index of a file. Raises StorageError XX001."""
        if size < blocks.FOOTER_BYTES:
            raise blocks.damaged(name)
        start = max(0, size - _TAIL_BYTES)
        tail = await self.place.part(name, start, size - start)
        position, length, crc = blocks.parse_footer(tail[-blocks.FOOTER_BYTES :], name)
        if position + length + blocks.FOOTER_BYTES != size:
            raise blocks.damaged(name)
        if position >= start:
            stored = tail[position - start : position - start + length]
        else:
            stored = await self.place.part(name, position, length)
        return blocks.read_index(self.codec, stored, crc, name)

    async def pairs(self, name: str, block: Block) -> Pairs:
        """Read the key-value pairs of a block. Raises StorageError XX001."""
        stored = await self.place.part(name, block.offset, block.length)
        return await self.run(partial(blocks.read_block, self.codec, stored, block, name))

    async def packed(self, name: str, block: Block) -> bytes:
        """Read a block without decompressing it. Raises StorageError XX001."""
        stored = await self.place.part(name, block.offset, block.length)
        return await self.run(partial(blocks.packed_block, self.codec, stored, block, name))


def _newest_timestamp(survey: Survey | None) -> Timestamp:
    return survey.usable[-1].until if survey is not None and survey.usable else Timestamp(0)


def _folders(listed: Mapping[str, Names], read: Mapping[str, Backup | str | None]) -> dict[str, Folder]:
    """Build each `Folder` from its manifests, and record a fault for an unreadable manifest or a missing file."""
    folders = {}
    for name, names in listed.items():
        folder = folders[name] = Folder(names, [], {})
        for manifest in names.manifests:
            if isinstance(found := read[manifest], str):
                folder.faults[manifest.removesuffix("/manifest")] = found
            elif found is not None:
                folder.backups.append(found)
                for file in found.files:
                    if names.sizes.get(f"{name}/{file.name}") != file.size:
                        folder.faults[found.folder] = f"{name}/{file.name} is missing, or has another size"
                        break
    return folders


def _survey(listed: Mapping[str, Folder]) -> Survey:
    """Decide which of the backups whose manifests were read are usable."""
    backups = [backup for name in sorted(listed) for backup in listed[name].backups]
    faults = {name: why for folder in listed.values() for name, why in folder.faults.items()}
    intact = [with_lineage(backup, backups) for backup in backups if backup.folder not in faults]
    hidden = superseded(backups, _linked(intact))
    folders = {backup.folder for backup in hidden}
    usable = _linked([backup for backup in intact if backup.folder not in folders])
    folders.update(backup.folder for backup in usable)
    existing_ids = {name.partition("/")[0] for name in (*faults, *(backup.id for backup in backups))}
    for backup in intact:
        if backup.folder not in folders:
            fault = "cannot be restored" if backup.base in existing_ids else "is missing"
            faults[backup.folder] = f"backup {backup.base} {fault}, which {backup.id} continues"
    folders.update(backup.id for backup in usable)  # a merged backup stays usable if its last part is corrupt
    return Survey(usable, {name: why for name, why in sorted(faults.items()) if name not in folders}, hidden, listed)


def _linked(backups: Sequence[Backup]) -> list[Backup]:
    """Return the backups whose chains lead back to a full backup, oldest first, with their bases resolved.

    If a base was merged into another backup, the merged backup becomes the base. It may extend past the original base,
    which is harmless because both backups contain those later changes. For the same reason, a concurrent full backup
    becomes the base of the backup that spans its timestamp.
    """
    linked: list[Backup] = []
    ids: set[str] = set()
    concurrent_fulls = sorted((backup for backup in backups if backup.beside), key=lambda backup: -backup.until)
    for backup in sorted(backups, key=lambda backup: backup.after):
        base = backup.base and next((full.id for full in concurrent_fulls if _can_build_on(backup, full)), backup.base)
        if base and base not in ids:
            base = next((one.id for one in linked if one.cluster == backup.cluster and one.stands_for(base)), "")
            if not base:
                continue
        linked.append(backup if base == backup.base else replace(backup, base=base))
        ids.add(backup.id)
    return sorted(linked, key=lambda backup: backup.until)


def _can_build_on(backup: Backup, full: Backup) -> bool:
    """Whether `full` can be the base of `backup` without the loss of a recovery point.

    The cluster id alone does not prove this, because a copy of the cluster has the same id.
    """
    is_spanned = backup.after <= full.until < backup.until and full.since <= backup.since
    return is_spanned and backup.cluster == full.cluster and (backup.overlaps is None or remembers(backup, full.until))


def superseded(backups: Iterable[Backup], by: Iterable[Backup]) -> list[Backup]:
    """Return the `backups` whose recovery points are all covered by a single merged backup in `by`.

    A full backup is never superseded. Of two merges of the same parts the earlier one wins, so all processes agree.
    """
    merged = {backup.folder: backup for backup in by if backup.level}
    asked = {backup.folder: backup for backup in backups if not backup.full}
    widest: dict[str, Backup] = {}
    found = []
    for backup in sorted(
        (asked | merged).values(), key=lambda one: (one.since, -one.until, not one.level, one.merged_at, one.folder)
    ):
        cover = widest.get(backup.cluster)
        if cover is not None and cover.after < backup.until <= cover.until:
            if backup.folder in asked:
                found.append(backup)
        elif backup.folder in merged:
            widest[backup.cluster] = backup
    return found


def chain(backups: Sequence[Backup], last: Backup) -> list[Backup]:
    """Return the backups needed to restore the usable backup `last`, starting with the full backup."""
    by_id = {backup.id: backup for backup in backups}
    found = [last]
    while found[-1].base:
        found.append(by_id[found[-1].base])
    return found[::-1]


def timeline_of(backups: Sequence[Backup]) -> Timeline:
    """Return a timeline that covers all timestamps in the backups."""
    return Timeline(sorted({segment for backup in backups for segment in backup.timeline}))


def moments(backups: Sequence[Backup]) -> Iterator[tuple[Timestamp, Timestamp]]:
    """Yield the restorable timestamp ranges, with inclusive ends. Equal ends denote a single recovery point."""
    return joined((backup.first, backup.until) for backup in backups)


def joined(spans: Iterable[tuple[Timestamp, Timestamp]]) -> Iterator[tuple[Timestamp, Timestamp]]:
    """Yield the ranges in order, coalescing those that touch or overlap."""
    first = last = Timestamp(0)
    for start, end in sorted(spans):
        if start > last:
            if last:
                yield first, last
            first = start
        last = max(last, end)
    if last:
        yield first, last
