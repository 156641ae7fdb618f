"""The layout of a backup place: a header, and a folder for each backup, whose manifest is written last.

    shardforge-backup.json              the format's number, the place's id, whether all else is encrypted
    cluster-000001                      the cluster that may write there (`ownership`)
    20261218T140307.123456Z/started     of a backup that is not finished: what it needs to go on
    20261218T140307.123456Z/000001.sfb  its files (`blocks`)
    20261218T140307.123456Z/manifest    the backup: `Backup`, as JSON
    20261218T140307.123456Z/merged-01-5e1f09c2-20261218T140307.123456Z/
                                        files and manifest of a merged backup that ends with that one (`merging`)

No manifest is ever changed. A merged backup supersedes those whose moments it has, and a survey leaves them out.
A backup without a manifest is none: whoever makes the next one goes on with it, or removes it. A backup whose
manifest is damaged is left out, with a warning, and so are those that continue it.
"""

from __future__ import annotations

import logging
import re
import secrets
from asyncio import gather, to_thread
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, Protocol, TypeVar

import msgspec
from msgspec.structs import replace

from shardforge.backup import blocks
from shardforge.backup.blocks import Block, Codec, FileIndex, Pairs
from shardforge.backup.place import Place
from shardforge.errors import QueryError, StorageError
from shardforge.ids import Timestamp
from shardforge.shard.timeline.timeline import Segment, Timeline
from shardforge.txn.feeds.history import Wanted

FORMAT: Final = 1
HEADER: Final = "shardforge-backup.json"
_FOLDER: Final = re.compile(r"(\d{8}T\d{6}\.\d{6}Z)/(\w+)(\.sfb)?$")
MERGED_FOLDER: Final = re.compile(r"(\d{8}T\d{6}\.\d{6}Z)/merged-(\d\d)-\w+-\1(?=/)")
"""The beginning of the names of a merged backup's files, with its id and its level."""

_TAIL_BYTES: Final = 64 << 10
"""Read of a file at once, as its index is there."""
_READ_AT_ONCE: Final = 16
_UNREADABLE: Final = ("XX001", "42501")
"""Errors that concern one object, such as a damaged or an archived one. Others may concern the whole place."""

log = logging.getLogger("shardforge.backup")

S = TypeVar("S")


class Run(Protocol):
    """Runs a function on a thread, as `asyncio.to_thread` does."""

    def __call__(self, call: Callable[[], S], /) -> Awaitable[S]:
        """The call's result."""
        ...


class Header(msgspec.Struct, frozen=True):
    """The facts that hold for all backups at a place."""

    format: int
    place: str
    """The name under which clusters know it."""
    encrypted: bool = False
    salt: str = ""
    check: str = ""
    """A known text, encrypted: tells the right key."""


class Started(msgspec.Struct, frozen=True):
    """The record of a backup that has begun."""

    wanted: Wanted
    base: str
    """The backup that it continues, whose state is that at `wanted.after`; empty: it stands alone."""
    hold: str
    """The name under which the cluster keeps what it needs."""
    size_bytes: int
    """About how much is to be read."""
    host: str = ""
    process: int = 0
    """The id of the process that makes the backup."""
    timeline: tuple[Segment, ...] = ()
    cluster: str = ""
    """These two are as in `Backup`."""
    keep_seconds: float = 0.0
    """For how long the cluster is to keep every change afterwards, whoever finishes the backup."""
    scheduled: bool = False
    """Whether the process is the cluster's controller. The next controller need not wait for it."""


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

    def has(self, at: Timestamp) -> bool:
        """Whether it brings a moment, with those that it continues."""
        return at == self.until or self.since <= at < self.until

    def stands_for(self, backup: str) -> bool:
        """Whether it is the backup of that id, or a merged one that has the moment of that one."""
        if not self.level:
            return backup == self.id
        return id_of(self.after) < backup and id_of(self.since) <= backup <= self.id


class Survey(NamedTuple):
    """The finished backups at a place."""

    usable: list[Backup]
    """The usable backups, in order. The manifests of each, and of all that it continues, can be read."""
    unusable: dict[str, str]
    """Why each of the others cannot be restored, by its folder."""
    superseded: list[Backup]
    """Those that are still there, although a usable merged backup has all their moments."""
    names: Mapping[str, int]
    """The listing that all this was made from."""


def id_of(timestamp: Timestamp) -> str:
    """The name of a backup: the timestamp whose state it brings, written as a time in UTC."""
    return f"{datetime.fromtimestamp(timestamp // 1_000_000, UTC):%Y%m%dT%H%M%S}.{timestamp % 1_000_000:06}Z"


class Archive:
    """The backups at a place. Made by `open`."""

    def __init__(
        self,
        place: Place,
        header: Header,
        codec: Codec,
        run: Run = to_thread,
        token: Callable[[], str] = secrets.token_hex,
    ) -> None:
        """`run`: carries out what computes for a while and holds no interpreter; `token`: something new each time."""
        self.place = place
        self.header = header
        self.codec = codec
        self.run = run
        self.token = token
        self.unmergeable: set[str] = set()
        """The folders of backups that a merge could not read. It does not try them again."""
        self._known: dict[tuple[str, int], Backup] = {}
        """Manifests that were read, by name and size. Only damage changes one."""
        self._warned: set[str] = set()

    @classmethod
    async def open(cls, place: Place, key: Path | bytes | None = None, *, create: bool = False) -> Archive:
        """The archive there; `create`: begin one if there is none. `key`: a key file, or what is in one.

        Raises QueryError for a missing or wrong key.
        """
        secret = _secret(key) if isinstance(key, Path) else key
        data = await place.get(HEADER)
        if data is None and create:
            data = await _begin(place, secret)
        if data is None:
            raise QueryError("there is no backup at that place", "58P01")
        header = _read(data, Header, HEADER)
        if header.format > FORMAT:
            raise QueryError(
                f"the backups there have format {header.format}, and this release knows {FORMAT}",
                "0A000",
                hint="Use the release that made them, or a later one.",
            )
        if not header.encrypted:
            if secret is not None:
                raise QueryError("the backups there are not encrypted", "22023", hint="Leave out the key file.")
            return cls(place, header, Codec())
        if secret is None:
            raise QueryError("the backups there are encrypted", "28000", hint="Name their key with --key-file.")
        return cls(place, header, _codec_of(header, secret))

    async def check_header(self) -> None:
        """Raises StorageError 55006 if the header was replaced, as a store without conditional writes allows."""
        data = await self.place.get(HEADER)
        if data is not None and _read(data, Header, HEADER) != self.header:
            raise StorageError("another first backup has taken the place", "55006", hint="Make this one again.")

    # ---- backups ---------------------------------------------------------------------------------

    async def backups(self) -> list[Backup]:
        """The finished ones that can be restored, in order. Each of the others is logged once."""
        survey = await self.survey()
        for name in sorted(survey.unusable.keys() - self._warned):
            log.warning("backup %s is left out: %s", name, survey.unusable[name])
        self._warned = set(survey.unusable)
        return survey.usable

    async def survey(self) -> Survey:
        """List the place, and read the manifests that were not read before."""
        names = await self.place.names()
        while True:
            files = sorted(file for file in names.items() if file[0].endswith("/manifest"))
            read: dict[tuple[str, int], Backup | str | None] = {file: self._known.get(file) for file in files}
            new = [file for file in files if read[file] is None]
            for start in range(0, len(new), _READ_AT_ONCE):
                some = new[start : start + _READ_AT_ONCE]
                read.update(zip(some, await gather(*(self._manifest(name) for name, _ in some)), strict=True))
            self._known = {file: found for file, found in read.items() if isinstance(found, Backup)}
            # A manifest that has gone meanwhile may have been merged into one that the listing lacks.
            if all(read[file] is not None for file in new) or names == (later := await self.place.names()):
                break
            names = later
        damaged = {name.removesuffix("/manifest"): why for (name, _), why in read.items() if isinstance(why, str)}
        return await self.run(partial(_survey, list(self._known.values()), damaged, names))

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

    async def unfinished(self, names: Iterable[str] | None = None) -> dict[str, Started | None]:
        """The backups that have no manifest, by their ids; None for one whose `started` is gone or damaged.

        `names`: a listing of the place, if there is one at hand.
        """
        listed = list(await self.place.names() if names is None else names)
        finished = {name.partition("/")[0] for name in listed if name.endswith("/manifest")}
        others = (name for name in listed if name.partition("/")[0] not in finished)
        found = {}
        for folder in sorted({match[1] for name in others if (match := _FOLDER.fullmatch(name))}):
            started = await self.document(f"{folder}/started", Started)
            found[folder] = started if isinstance(started, Started) else None
        return found

    async def write(self, name: str, document: msgspec.Struct, *, once: bool = False) -> None:
        """Write a document, such as a manifest. `once`: leave one of that name as it is."""
        data = msgspec.json.format(msgspec.json.encode(document))
        put = self.place.put_new if once else self.place.put
        await put(name, self.codec.seal(data, name) if self.header.encrypted else data)

    async def document(self, name: str, kind: type[S]) -> S | str | None:
        """The document, or why it cannot be read; None if there is none."""
        try:
            data = await self.place.get(name)
            if data is None:
                return None
            return _read(self.codec.open(data, name) if self.header.encrypted else data, kind, name)
        except StorageError as error:
            if error.sqlstate not in _UNREADABLE:
                raise
            return error.message

    async def discard(self, names: Sequence[str]) -> None:
        """Remove files that no backup needs. Where deleting is not allowed they stay, and do no harm."""
        try:
            await self.place.delete(names)
        except StorageError as error:
            log.warning("%s", error.message)

    async def remove(self, backup: str) -> None:
        """Remove a backup: first what makes it one."""
        names = await self.place.names(backup)
        first = [name for name in names if name.endswith("/manifest")]
        await self.place.delete(first)
        await self.place.delete(sorted(name for name in names if name not in first))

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


def _survey(found: Sequence[Backup], damaged: Mapping[str, str], names: Mapping[str, int]) -> Survey:
    """Decide which of the backups whose manifests were read are usable."""
    faults = dict(damaged)
    for backup in found:
        if backup.level and any(names.get(f"{backup.id}/{file.name}") != file.size for file in backup.files):
            faults[backup.folder] = f"a file of backup {backup.folder} is missing, or has another size"
    whole = [backup for backup in found if backup.folder not in faults]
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
    return Survey(usable, {name: why for name, why in sorted(faults.items()) if name not in folders}, hidden, names)


def _linked(backups: Sequence[Backup]) -> list[Backup]:
    """Those that lead back to a full one, in order. One whose base was merged into another continues that one.

    The merged one may reach further than that base. No harm comes of it, as both backups have those later changes.
    """
    linked: list[Backup] = []
    ids: set[str] = set()
    for backup in sorted(backups, key=lambda backup: backup.after):
        base = backup.base
        if base and base not in ids:
            base = next((one.id for one in linked if one.cluster == backup.cluster and one.stands_for(base)), "")
            if not base:
                continue
        linked.append(backup if base == backup.base else replace(backup, base=base))
        ids.add(backup.id)
    return sorted(linked, key=lambda backup: backup.until)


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
    first = last = Timestamp(0)
    for backup in sorted(backups, key=lambda backup: backup.since):
        if backup.since > last:
            if last:
                yield first, last
            first = backup.since
        last = max(last, backup.until)
    if last:
        yield first, last


async def _begin(place: Place, secret: bytes | None) -> bytes | None:
    """Write the header of an empty place. Returns the one that is there now: another process may have been first."""
    is_empty = not await place.names()
    if is_empty:
        name, salt = secrets.token_hex(8), secrets.token_bytes(16)
        header = Header(FORMAT, name)
        if secret is not None:
            check = Codec.of_key(secret, salt).seal(b"shardforge", name)
            header = Header(FORMAT, name, True, salt.hex(), check.hex())
        await place.put_new(HEADER, msgspec.json.format(msgspec.json.encode(header)))
    found = await place.get(HEADER)
    if found is None and not is_empty:
        raise QueryError("there are other things at that place", "55000", hint="Choose an empty folder.")
    return found


def _codec_of(header: Header, secret: bytes) -> Codec:
    """The codec of an encrypted place. A copy of the key file may have lost or gained its last line end."""
    bare = secret.rstrip(b"\r\n")
    keys = [key for key in (secret, bare + b"\n", bare, bare + b"\r\n") if len(key) >= blocks.KEY_BYTES_MIN]
    for key in keys or [secret]:
        codec = Codec.of_key(key, bytes.fromhex(header.salt))
        with suppress(StorageError):
            codec.open(bytes.fromhex(header.check), header.place)
            return codec
    raise QueryError("the key file is not the one of these backups", "28P01")


def _read(data: bytes, kind: type[S], name: str) -> S:
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise blocks.damaged(name) from error


def _secret(file: Path) -> bytes:
    try:
        return file.read_bytes()
    except OSError as error:
        raise QueryError(f"the key file cannot be read: {error.strerror}", "58P01") from error
