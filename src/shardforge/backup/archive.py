"""The backups at a place. Each has a folder (`layout`), whose manifest is written last.

No manifest is ever changed. A merged backup supersedes those whose moments it has, and a survey leaves them out.
A backup without a manifest is none: whoever makes the next one goes on with it, or removes it. A backup whose
manifest is damaged, or that lacks a file, is left out with a warning, and so are those that continue it.

A full backup may be made beside the incremental ones. Once it is finished, the one that spans its moment continues it,
whatever base its manifest names. So the chain of changes has no hole, and the backups before the full one can go.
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
from shardforge.backup.header import Header, check_header, copy_header, read_header, unlock
from shardforge.backup.keys import ORIGINAL, KeyFile, MissingKey, read_key_file
from shardforge.backup.layout import HEADER, last_claim_in
from shardforge.backup.lineage import Lineage, remembers, with_lineage
from shardforge.backup.listing import Listing, Names, Scope, by_folder
from shardforge.backup.place import Place
from shardforge.backup.process import Process, this_process
from shardforge.backup.started import Started
from shardforge.errors import StorageError
from shardforge.ids import Timestamp
from shardforge.shard.timeline.timeline import Segment, Timeline

RELIST_SECONDS: Final = limits.declare(__name__, "RELIST_SECONDS", 600, small=3)
"""The whole place is listed again when its newest backup has become this much later. Only that shows what others have
done to earlier backups."""

_TAIL_BYTES: Final = limits.declare(__name__, "_TAIL_BYTES", 64 << 10, small=128)
"""Read of a file at once, as its index is there."""
_LISTINGS_MAX: Final = 100
_READ_AT_ONCE: Final = limits.declare(__name__, "_READ_AT_ONCE", 16, small=2)

log = logging.getLogger("shardforge.backup")


class Run(Protocol):
    """Runs a function on a thread, as `asyncio.to_thread` does."""

    def __call__[S](self, call: Callable[[], S], /) -> Awaitable[S]:
        """The call's result."""
        ...


class File(msgspec.Struct, frozen=True):
    """One file of a backup."""

    name: str
    size: int
    count: int


class Backup(msgspec.Struct, frozen=True):
    """A finished backup."""

    format: int
    id: str
    after: Timestamp
    """The backup holds the commits after this timestamp; 0: all of them."""
    since: Timestamp
    """From this timestamp on, the backup holds every version. Of each row's older versions it holds the last."""
    until: Timestamp
    base: str
    """The backup whose state is that at `after`; empty: none is needed."""
    files: tuple[File, ...]
    version: str
    """The version of the product that made the backup."""
    seconds: float = 0.0
    timeline: tuple[Segment, ...] = ()
    """The segments that date the timestamps from `since` to `until`."""
    cluster: str = ""
    """The id of the cluster; empty if the command or the node was of an earlier release."""
    level: int = 0
    """0 for a backup as it was made. A merged one has a higher level than its parts."""
    subfolder: str = ""
    """Where a merged backup lies in the folder of its id. The names of its files begin with this."""
    merged_at: Timestamp = Timestamp(0)
    """The timestamp of the newest backup at the place when the merge ended."""
    beside: bool = False
    """Whether it is a full backup that was made beside incremental ones, which go on from it."""
    lineage: Lineage = Lineage()
    ends: bytes = b""
    """The `until` of each backup that was merged into this one (`lineage.ends_of`)."""
    key: str = ORIGINAL
    """The id of the key that has encrypted it, if the place is encrypted."""
    overlaps: tuple[Timestamp, ...] | None = None
    """The `until` of other backups behind `after` that its cluster has proved to be its own. None: as in release 0.5.0,
    nobody has asked."""

    @property
    def folder(self) -> str:
        """The folder of its manifest. A merged backup has the id of its last part, but a folder of its own."""
        return f"{self.id}/{self.subfolder}" if self.subfolder else self.id

    @property
    def time_us(self) -> int:
        """The time whose state it brings, in microseconds since 1970."""
        return Timeline(self.timeline).time_of(self.until)

    @property
    def size(self) -> int:
        """Stored bytes."""
        return sum(file.size for file in self.files)

    @property
    def full(self) -> bool:
        """Whether it needs no other."""
        return not self.base

    @property
    def first(self) -> Timestamp:
        """Its first moment. Before its lineage began, the cluster may have had commits that it has lost since."""
        return min(max(self.since, self.lineage.began), self.until)

    def has(self, at: Timestamp) -> bool:
        """Whether it brings a moment, with those that it continues."""
        return self.first <= at <= self.until

    def stands_for(self, backup: str) -> bool:
        """Whether it is the backup of that id, or a merged one that has the moment of that one."""
        if not self.level:
            return backup == self.id
        return id_of(self.after) < backup and id_of(self.since) <= backup <= self.id


class Folder(NamedTuple):
    """What lies under one backup's id."""

    names: Names
    backups: list[Backup]
    """Those whose manifests were read."""
    faults: dict[str, str]
    """What is wrong with a manifest or with its files, by the manifest's folder."""


class Survey(NamedTuple):
    """The finished backups at a place."""

    usable: list[Backup]
    """The usable backups, in order. The manifests of each, and of all that it continues, can be read."""
    unusable: dict[str, str]
    """Why each of the others cannot be restored, by its folder."""
    superseded: list[Backup]
    """Those that are still there, although a usable merged backup has all their moments."""
    folders: Mapping[str, Folder]
    """The listing that all this was made from."""

    def without_manifest(self, after: str) -> list[str]:
        """The backups after an id that have lost their manifests. One that is being made has its `started` instead."""
        return [
            name
            for name, folder in sorted(self.folders.items())
            if name > after and folder.names.is_unfinished and f"{name}/started" not in folder.names.sizes
        ]

    @property
    def locked(self) -> dict[str, str]:
        """Those of the unusable backups whose key is missing."""
        return {name: why for name, why in self.unusable.items() if isinstance(why, MissingKey)}


def id_of(timestamp: Timestamp) -> str:
    """The name of a backup: the timestamp whose state it brings, written as a time in UTC."""
    return f"{datetime.fromtimestamp(timestamp // 1_000_000, UTC):%Y%m%dT%H%M%S}.{timestamp % 1_000_000:06}Z"


class Archive:
    """The backups at a place. Made by `open`. Its keys never change, so no backup is written with two."""

    def __init__(
        self,
        place: Place,
        header: Header,
        codec: Codec,
        run: Run = to_thread,
        token: Callable[[], str] = secrets.token_hex,
        process: Process | None = None,
    ) -> None:
        """`run`: carries out what computes for a while and holds no interpreter; `token`: something new each time."""
        self.place = place
        self.header = header
        self.codec = codec
        self.run, self.token, self.process = run, token, process or this_process()
        self.unmergeable: dict[str, StorageError] = {}
        """Why a merge could not read some backups, by their folders. It does not try them again."""
        self.listed_claim = 0
        """The number of the last claim that was listed. Earlier ones may have expired."""
        self._listing: Listing[Folder] = Listing()
        self._last: Survey | None = None
        self._listed_until = Timestamp(0)
        """The newest backup that was known when the whole place was last listed."""
        self._warned: set[str] = set()

    @classmethod
    async def open(cls, place: Place, key: Path | bytes | None = None, *, create: bool = False) -> Archive:
        """The archive there; `create`: begin one if there is none. `key`: a key file, or what is in one.

        Raises QueryError for a missing or wrong key.
        """
        file = await read_key_file(key) if isinstance(key, Path) else None if key is None else KeyFile(key)
        return cls(place, *await unlock(place, file, create=create))

    async def has_old_keys(self) -> bool:
        """Whether the key file has changed since. Whoever keeps an archive for long must then open another."""
        return self.codec.file is not None and await self.codec.file.has_changed()

    @property
    def damaged(self) -> dict[str, StorageError]:
        """The backups in which a merge has found damage that no listing shows, by their folders."""
        return {folder: error for folder, error in self.unmergeable.items() if error.sqlstate == "XX001"}

    async def is_there(self) -> bool:
        """Whether the place still has this header."""
        return await read_header(self.place) == self.header

    async def keep_header(self) -> None:
        """Store the header wherever it is missing, also in the full backups of earlier releases. See `check_header`."""
        await check_header(self.place, self.header)
        survey = await self.remembered()
        for full in (backup.id for backup in survey.usable if backup.full):
            if await copy_header(self.place, self.header, full, survey.folders[full].names.sizes):
                await self.folder(full)

    async def revive(self) -> bool:
        """Put the header back after all its copies have expired, if a known manifest proves that this is the place."""
        names, known = await self.place.names(), (await self.remembered()).folders.values()
        if not any(f"{backup.folder}/manifest" in names for folder in known for backup in folder.backups):
            return False
        await self.survey()  # the full backups have gone with their copies
        await self.place.put_new(HEADER, documents.encoded(self.header))
        return await self.is_there()

    # ---- backups ---------------------------------------------------------------------------------

    async def backups(self) -> list[Backup]:
        """The finished ones that can be restored, in order. Each of the others is logged once."""
        return self.warned(await self.survey()).usable

    def warned(self, survey: Survey) -> Survey:
        """Log the backups that a survey leaves out, unless the last one did so too, and return it."""
        for name in sorted(survey.unusable.keys() - self._warned):
            log.warning("backup %s is left out: %s", name, survey.unusable[name])
        self._warned = set(survey.unusable)
        return survey

    async def survey(self, start: str = "") -> Survey:
        """List the place, and read the manifests that were not read before.

        With the id `start`, only the folders from that one on are listed, and the earlier ones are remembered.
        The whole place is still listed the first time, after `RELIST_SECONDS`, and when something seems to be missing.
        """
        last = self._last
        if start and last is not None and last.usable and not self._is_stale(last):
            await self._look(Scope(min(start, last.usable[-1].id)))
            survey = await self.remembered()
            has_newest = bool(survey.usable) and survey.usable[-1].until >= last.usable[-1].until
            if has_newest and survey.unusable.keys() <= last.unusable.keys():
                return survey
        before, self._listed_until = self._listed_until, _newest_in(last)  # others need not list it too meanwhile
        try:
            await self._look(Scope())
        except BaseException:
            self._listed_until = before
            raise
        survey = await self.remembered()
        self._listed_until = _newest_in(survey)
        return survey

    async def recent(self) -> Survey:
        """A survey that lists only the newest known backup and what has come after it."""
        last = self._last
        return await self.survey(last.usable[-1].id if last is not None and last.usable else "")

    async def known(self) -> Survey:
        """What is `remembered`, unless the whole place is due to be listed."""
        return await (self.survey() if self._last is None or self._is_stale(self._last) else self.remembered())

    async def folder(self, backup: str) -> Folder | None:
        """List the folder of one id anew; None if it is empty."""
        await self._look(Scope(backup, backup))
        return self._listing.folders.get(backup)

    async def folder_among_new(self, backup: str) -> Folder | None:
        """The same, by a listing that also shows all folders behind the newest known backup."""
        await self._look(Scope(min(backup, id_of(Timestamp(_newest_in(await self.remembered()) + 1)))))
        return self._listing.folders.get(backup)

    def is_long_unlisted(self, now: Timestamp) -> bool:
        """Whether the whole place is overdue to be listed. At short intervals a chore lists it earlier."""
        return 0 < self._listed_until <= now - 2 * RELIST_SECONDS * 1_000_000

    def _is_stale(self, survey: Survey) -> bool:
        return _newest_in(survey) - self._listed_until >= RELIST_SECONDS * 1_000_000

    async def remembered(self) -> Survey:
        """A survey of what was listed before, which never asks the place."""
        while (survey := self._last) is None or survey.folders is not self._listing.folders:
            self._last = await self.run(partial(_survey, self._listing.folders))
        return survey

    async def _look(self, scope: Scope) -> None:
        await self._listing.renew(scope, partial(self._folders_in, scope))

    async def _folders_in(self, scope: Scope) -> dict[str, Folder]:
        """List some folders. A listing is no snapshot, so it is repeated while it shows a new fault or a removal."""
        is_one = scope.first == scope.last
        listing = partial(self.place.names, *((scope.first, "") if is_one else ("", scope.first)))
        before = [folder for name, folder in self._listing.folders.items() if scope.has(name)]
        faults = {name for folder in before for name in folder.faults}
        names = await listing()
        if not is_one:
            self.listed_claim = await self.run(partial(last_claim_in, names))
        for _ in range(_LISTINGS_MAX):
            listed = await self.run(partial(by_folder, names))
            read = await self._manifests(listed, before)
            found = await self.run(partial(_folders, listed, read))
            seen = {name for folder in found.values() for name in folder.faults}
            # A manifest that has gone meanwhile may have been merged into one that the listing lacks.
            if (seen <= faults and None not in read.values()) or names == (later := await listing()):
                return found
            names, before, faults = later, list(found.values()), faults | seen
        raise StorageError(f"could not list the backups: they changed during each of {_LISTINGS_MAX} attempts")

    async def _manifests(self, listed: Mapping[str, Names], before: Sequence[Folder]) -> dict[str, Backup | str | None]:
        """Read the manifests that are new or have another size. Only damage changes one."""
        known = {
            (f"{backup.folder}/manifest", folder.names.sizes[f"{backup.folder}/manifest"]): backup
            for folder in before
            for backup in folder.backups
        }
        read: dict[str, Backup | str | None] = {
            name: known.get((name, names.sizes[name])) for names in listed.values() for name in names.manifests
        }
        new = sorted(name for name, found in read.items() if found is None)
        for start in range(0, len(new), _READ_AT_ONCE):
            some = new[start : start + _READ_AT_ONCE]
            read.update(zip(some, await gather(*map(self._manifest, some)), strict=True))
        return read

    async def _manifest(self, name: str) -> Backup | str | None:
        """The backup, or what is wrong with its manifest; None if it was removed meanwhile."""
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
        """The backups that have no manifest, by their ids; None for one whose `started` is gone or damaged.

        That leaves out those of a missing key, and those that others continue: their manifests may yet be put back.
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
        """Write a document, such as a manifest. `once`: leave one of that name as it is."""
        put = self.place.put_new if once else self.place.put
        await put(name, self.codec.seal_document(documents.encoded(document), name))

    async def document[S](self, name: str, kind: type[S]) -> S | str | None:
        """The document, or why it cannot be read; None if there is none."""
        return await documents.read(self.place, self.codec, name, kind)

    async def discard(self, names: Sequence[str]) -> None:
        """Remove files that no backup needs. Where deleting is not allowed they stay, and do no harm."""
        try:
            await self.place.delete(names)
        except StorageError as error:
            log.warning("%s", error.message)

    async def discard_unfinished(self, backup: str) -> bool:
        """Discard the folder of a backup if that is still unfinished, and return whether it was."""
        folder = await self.folder(backup)
        if folder is None or not folder.names.is_unfinished:
            return False
        if f"{backup}/header" in folder.names.sizes:
            await check_header(self.place, self.header)  # this may be its last copy
        await self.discard(sorted(folder.names.sizes))
        await self.folder(backup)
        return True

    async def remove(self, backup: str) -> None:
        """Remove a backup: first what makes it one."""
        for names in by_folder(await self.place.names(backup)).values():
            await self.place.delete(names.manifests)
            await self.place.delete(sorted(names.sizes.keys() - names.manifests))
        await self.folder(backup.partition("/")[0])

    # ---- files -----------------------------------------------------------------------------------

    async def index(self, name: str, size: int) -> FileIndex:
        """A file's index. Raises StorageError XX001."""
        if size < blocks.END_BYTES:
            raise blocks.damaged(name)
        start = max(0, size - _TAIL_BYTES)
        tail = await self.place.part(name, start, size - start)
        position, length, crc = blocks.index_place(tail[-blocks.END_BYTES :], name)
        if position + length + blocks.END_BYTES != size:
            raise blocks.damaged(name)
        if position >= start:
            stored = tail[position - start : position - start + length]
        else:
            stored = await self.place.part(name, position, length)
        return blocks.read_index(self.codec, stored, crc, name)

    async def pairs(self, name: str, block: Block) -> Pairs:
        """A block's pairs. Raises StorageError XX001."""
        stored = await self.place.part(name, block.offset, block.length)
        return await self.run(partial(blocks.read_block, self.codec, stored, block, name))

    async def packed(self, name: str, block: Block) -> bytes:
        """A block's pairs, still compressed. Raises StorageError XX001."""
        stored = await self.place.part(name, block.offset, block.length)
        return await self.run(partial(blocks.packed_block, self.codec, stored, block, name))


def _newest_in(survey: Survey | None) -> Timestamp:
    return survey.usable[-1].until if survey is not None and survey.usable else Timestamp(0)


def _folders(listed: Mapping[str, Names], read: Mapping[str, Backup | str | None]) -> dict[str, Folder]:
    """Compare the manifests that were read with the files that were listed."""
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
    found = [backup for name in sorted(listed) for backup in listed[name].backups]
    faults = {name: why for folder in listed.values() for name, why in folder.faults.items()}
    whole = [with_lineage(backup, found) for backup in found if backup.folder not in faults]
    hidden = superseded(found, _linked(whole))
    folders = {backup.folder for backup in hidden}
    usable = _linked([backup for backup in whole if backup.folder not in folders])
    folders.update(backup.folder for backup in usable)
    there = {name.partition("/")[0] for name in (*faults, *(backup.id for backup in found))}
    for backup in whole:
        if backup.folder not in folders:
            fault = "cannot be restored" if backup.base in there else "is missing"
            faults[backup.folder] = f"backup {backup.base} {fault}, which {backup.id} continues"
    folders.update(backup.id for backup in usable)  # a merged backup has outlived the damage of its last part
    return Survey(usable, {name: why for name, why in sorted(faults.items()) if name not in folders}, hidden, listed)


def _linked(backups: Sequence[Backup]) -> list[Backup]:
    """Those that lead back to a full one, in order. One whose base was merged into another continues that one.

    The merged one may reach further than that base. No harm comes of it, as both backups have those later changes.
    For the same reason, a backup continues a full one that was made beside it, if it spans the moment of that one.
    """
    linked: list[Backup] = []
    ids: set[str] = set()
    beside = sorted((backup for backup in backups if backup.beside), key=lambda backup: -backup.until)
    for backup in sorted(backups, key=lambda backup: backup.after):
        base = backup.base and next((full.id for full in beside if _goes_on_from(backup, full)), backup.base)
        if base and base not in ids:
            base = next((one.id for one in linked if one.cluster == backup.cluster and one.stands_for(base)), "")
            if not base:
                continue
        linked.append(backup if base == backup.base else replace(backup, base=base))
        ids.add(backup.id)
    return sorted(linked, key=lambda backup: backup.until)


def _goes_on_from(backup: Backup, full: Backup) -> bool:
    """Whether the two together have each moment of the incremental one. A copy of its cluster has the same id."""
    is_spanned = backup.after <= full.until < backup.until and full.since <= backup.since
    return is_spanned and backup.cluster == full.cluster and (backup.overlaps is None or remembers(backup, full.until))


def superseded(backups: Iterable[Backup], by: Iterable[Backup]) -> list[Backup]:
    """Those of some backups whose moments are all in one merged backup among `by`. A full backup is never superseded.

    Of two merges of the same parts the earlier one counts, so all processes agree on it.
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
    """The backups that a restore of a usable one needs: a full backup and those after it."""
    by_id = {backup.id: backup for backup in backups}
    found = [last]
    while found[-1].base:
        found.append(by_id[found[-1].base])
    return found[::-1]


def timeline_of(backups: Sequence[Backup]) -> Timeline:
    """The timeline that dates all that some backups hold."""
    return Timeline(sorted({segment for backup in backups for segment in backup.timeline}))


def moments(backups: Sequence[Backup]) -> Iterator[tuple[Timestamp, Timestamp]]:
    """The spans of timestamps that can be restored, each one in them; one with two equal ends is a single moment."""
    return joined((backup.first, backup.until) for backup in backups)


def joined(spans: Iterable[tuple[Timestamp, Timestamp]]) -> Iterator[tuple[Timestamp, Timestamp]]:
    """The spans in order, with those that touch each other as one."""
    first = last = Timestamp(0)
    for start, end in sorted(spans):
        if start > last:
            if last:
                yield first, last
            first = start
        last = max(last, end)
    if last:
        yield first, last
