"""Reads the state at a timestamp from a chain of backups (a full one and its increments), as rows in key order.

Each backup is a sorted run of versions. The runs are merged block by block, up to the smallest key that all of them
have been read to. For each key, the newest backup that contains it wins. One or two blocks of each backup are in
memory. A restore reads only the catalog this way, and sends table rows as undecoded blocks (see `cutting`).

While a backup is being read, `merging` may replace it with a larger one and delete it. Reading then resumes in that
larger backup, after the last key. A standby reads the `Changes` of a single backup in the same way.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from bisect import bisect_left, bisect_right
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing, contextmanager
from datetime import datetime

from shardforge.backup.archive import Archive, Backup, chain, moments, timeline_of
from shardforge.backup.blocks import Block, Pairs
from shardforge.backup.cutting import Outlook, Source, pages_of
from shardforge.errors import QueryError, StorageError
from shardforge.ids import Bounds, Timestamp
from shardforge.scheduler.waiting import spawn
from shardforge.scheduler.yielding import yield_now
from shardforge.sql.bulk.restored_pages import Blocks
from shardforge.storage import mvcc
from shardforge.txn.feeds.history import PAIRS_A_TURN

Rows = list[tuple[bytes, bytes]]
Versions = dict[bytes, bytes | None]
"""Rows by key, in key order. None marks a deleted row."""

_PREFETCH_BLOCKS = 4
"""The total number of blocks to prefetch across all backups. At least one block of each backup is prefetched."""


class UnreadableError(StorageError):
    """A file of a backup could not be read. The cause may be the file, or the whole destination."""

    folder = ""
    """The folder of that backup."""


class _Reading(ABC):
    """Reads the value of each key at a timestamp from a list of backups."""

    def __init__(self, archive: Archive, backups: Sequence[Backup], after: int, at: Timestamp) -> None:
        """Keys whose newest version is not later than `after` are skipped."""
        self.backups = backups
        self.at = at
        self._archive = archive
        self._after = after
        self._runs = self._new_runs()

    def _new_runs(self) -> list[_Run]:
        prefetch = max(1, _PREFETCH_BLOCKS // len(self.backups))
        return [_Run(self._archive, backup, self._after, self.at, prefetch) for backup in self.backups]

    @abstractmethod
    def _needed(self, usable: Sequence[Backup], last: Backup) -> Sequence[Backup]:
        """Return the backups to read instead, given that `last` covers the timestamp. Empty if `last` is unsuitable."""

    async def _switch_to_merged(self) -> bool:
        """After a failed read, switch to the merged backups that replaced ours. Returns False if there are none."""
        backups = await self._archive.backups()
        if {backup.folder for backup in self.backups} <= {backup.folder for backup in backups}:
            return False
        lasts = (one for one in backups if one.stands_for(self.backups[-1].id) and one.has(self.at))
        found = next(filter(None, (self._needed(backups, last) for last in lasts)), None)
        if found is None:
            return False
        self.backups = found
        self._runs = self._new_runs()
        return True

    async def _read_resuming[T](
        self, read: Callable[[bytes], AsyncGenerator[tuple[T, bytes]]], behind: bytes
    ) -> AsyncGenerator[tuple[T, bytes]]:
        """Yield the batches that `read` produces after the key `behind`, each with its last key.

        If a merge deletes a backup meanwhile, `read` is called again and continues in the merged backup.
        """
        while True:
            try:
                async with aclosing(read(behind)) as parts:
                    async for part, behind in parts:
                        yield part, behind
            except StorageError:
                if not await self._switch_to_merged():
                    raise
            else:
                return

    async def versions(self, spans: Sequence[Bounds], behind: bytes = b"") -> AsyncGenerator[Versions]:
        """Yield the versions of the keys after `behind` in the spans, which must be sorted and disjoint."""
        async with aclosing(self._read_resuming(lambda key: _merged(self._runs, _left(spans, key)), behind)) as parts:
            async for part, _ in parts:
                yield part

    def blocks(self, spans: Sequence[Bounds], behind: bytes, page_bytes: int) -> AsyncGenerator[tuple[Blocks, bytes]]:
        """Yield pages of about `page_bytes`, each with its last key. They may include rows outside the spans."""

        async def read(key: bytes) -> AsyncGenerator[tuple[Blocks, bytes]]:
            wanted = [await run.wanted(_left(spans, key)) for run in self._runs]
            sources = [run.packed(blocks) for run, blocks in zip(self._runs, wanted, strict=True)]
            outlook = Outlook([block for _, block in wanted[0]])
            async with aclosing(pages_of(sources, self._archive.run, key, page_bytes)) as pages:
                async for page, high in pages:
                    yield Blocks(self.at, page, outlook.after(high), self._after), high

        return self._read_resuming(read, behind)


class Changes(_Reading):
    """The keys that one backup shows as changed after the timestamp `after`, with their values at `at`."""

    def __init__(self, archive: Archive, backup: Backup, after: Timestamp, at: Timestamp) -> None:
        super().__init__(archive, [backup], after, at)

    def _needed(self, usable: Sequence[Backup], last: Backup) -> Sequence[Backup]:
        return [last] if has_changes_since(last, max(self._after, self.backups[0].after)) else []

    async def written(self, span: Bounds) -> AsyncGenerator[Rows]:
        """Yield every row written in a span, including overwritten ones. After a merge, some may be yielded twice."""

        async def read(_: bytes) -> AsyncGenerator[tuple[Rows, bytes]]:
            async with aclosing(self._runs[0].pairs([span], with_replaced=True)) as blocks:
                async for pairs in blocks:
                    first, end = (bisect_left(pairs, (edge,)) for edge in mvcc.history_span(*span))
                    found = mvcc.all_pairs(pairs[first:end], self._after, self.at)
                    yield [(mvcc.key_of(key), value) for key, value in found if mvcc.is_row(key)], b""

        async with aclosing(self._read_resuming(read, b"")) as parts:
            async for rows, _ in parts:
                yield rows

    async def sample(self, spans: Sequence[Bounds]) -> list[bytes]:
        """Return the first and last key of each block that may overlap the spans, without reading any block."""
        while True:
            try:
                wanted = await self._runs[0].wanted(spans)
            except StorageError:
                if not await self._switch_to_merged():
                    raise
            else:
                return [mvcc.key_of(edge) for _, block in wanted for edge in (block.first, block.last)]


def has_changes_since(backup: Backup, after: int) -> bool:
    """Whether a backup has every key that changed after a timestamp.

    A full backup does not record the deletions before its `since`.
    """
    return backup.since <= after or 0 < backup.after <= after


class State(_Reading):
    """The state of a cluster at a timestamp. Create it with `find`."""

    def __init__(self, archive: Archive, backups: Sequence[Backup], at: Timestamp) -> None:
        """`backups` is a chain, starting with its full backup."""
        super().__init__(archive, backups, 1, at)

    def _needed(self, usable: Sequence[Backup], last: Backup) -> Sequence[Backup]:
        return chain(usable, last)

    @classmethod
    async def find(cls, archive: Archive, at: Timestamp | None, within_us: int = 0) -> State:
        """Find the state at `at`, or the state of the newest backup if `at` is None.

        If no backup covers `at`, the first backup that ends less than `within_us` after it is used. Raises 22023 if
        there is no such recovery point, 28P01 for a missing key, and XX001 if all backups are corrupt.
        """
        survey = archive.warned(await archive.survey())
        backups, locked = survey.usable, max(survey.locked, default="")
        if locked and (not backups or (at is None and locked > backups[-1].id)):
            hint = "Add that key." + (" To restore an earlier time without it, use --to." if backups else "")
            raise QueryError(f"backup {locked} cannot be read: {survey.locked[locked]}", "28P01", hint=hint)
        if not backups:
            unusable = "; ".join(survey.unusable.values())
            if unusable:
                raise StorageError(f"no backup at that destination can be restored: {unusable}", "XX001")
            raise QueryError("there is no finished backup at that destination", "58P01")
        if at is None:
            return cls(archive, chain(backups, backups[-1]), backups[-1].until)
        for backup in backups:
            if backup.has(at):
                return cls(archive, chain(backups, backup), at)
        for backup in backups:
            if at < backup.until < at + within_us:
                return cls(archive, chain(backups, backup), backup.until)
        time_text = shown(timeline_of(backups).time_of(at))
        raise QueryError(f"the backups have no recovery point at {time_text}", "22023", hint=_nearest(backups, at))

    @property
    def time_us(self) -> int:
        """The time of the state, in microseconds since 1970."""
        return timeline_of(self.backups).time_of(self.at)

    @property
    def size_bytes(self) -> int:
        """The stored size of the chain."""
        return sum(backup.size for backup in self.backups)

    @property
    def passed(self) -> float:
        """The fraction of the data for `rows` that has been read."""
        return sum(run.done_bytes for run in self._runs) / (sum(run.wanted_bytes for run in self._runs) or 1)

    async def rows(self, spans: Sequence[Bounds], behind: bytes = b"") -> AsyncGenerator[Rows]:
        """Yield the (key, value) of the rows after `behind` in the spans, which must be sorted and disjoint."""
        async with aclosing(self.versions(spans, behind)) as parts:
            async for part in parts:
                yield [(key, value) for key, value in part.items() if value is not None]


def _left(spans: Sequence[Bounds], after_key: bytes) -> list[Bounds]:
    return [(max(start, after_key + b"\x00") if after_key else start, end) for start, end in spans if end > after_key]


async def _merged(runs: Sequence[_Run], spans: Sequence[Bounds]) -> AsyncGenerator[tuple[Versions, bytes]]:
    """Merge the runs so that the newest backup wins for each key. Yields batches, each with its last key."""
    fronts = [_Front(run.read(spans)) for run in runs]
    try:
        while True:
            # Wait for all reads to finish before any reader is closed.
            for failure in await asyncio.gather(*(front.fill() for front in fronts), return_exceptions=True):
                if failure is not None:
                    raise failure
            last_keys = [front.last for front in fronts if front.last]
            if not last_keys:
                return
            parts = [part for front in fronts if (part := front.take(min(last_keys)))]
            merged = parts[0]
            if len(parts) > 1:
                combined: Versions = {}
                for part in parts:  # older ones first
                    combined.update(part)
                merged = dict(sorted(combined.items()))
            yield merged, min(last_keys)
            await yield_now()  # this may run on a node that is serving clients
    finally:
        for front in fronts:
            await front.reader.aclose()


class _Front:
    """The rows of one backup's current block that have not been consumed. Later blocks have greater keys."""

    def __init__(self, reader: AsyncGenerator[Versions]) -> None:
        self.reader = reader
        self._rows: Versions = {}
        self._keys: list[bytes] = []
        self._at = 0

    async def fill(self) -> None:
        """Buffer more rows if all buffered ones have been consumed."""
        if self._at == len(self._keys):
            self._rows = await anext(self.reader, {})
            self._keys, self._at = list(self._rows), 0

    @property
    def last(self) -> bytes:
        """The last buffered key, or b"" if there is none."""
        return self._keys[-1] if self._keys else b""

    def take(self, upto: bytes) -> Versions:
        """Consume and return the rows up to and including a key."""
        start, end = self._at, bisect_right(self._keys, upto, self._at)
        self._at = end
        if start == 0 and end == len(self._keys):
            return self._rows
        rows = self._rows
        return {key: rows[key] for key in self._keys[start:end]}


class _Run:
    """Reads one backup of a chain as a sorted run."""

    def __init__(self, archive: Archive, backup: Backup, after: int, at: Timestamp, prefetch: int) -> None:
        """`prefetch` is the number of blocks to prefetch."""
        self._archive = archive
        self._backup = backup
        self._after = after
        self._at = at
        self._prefetch = prefetch
        self.wanted_bytes = self.done_bytes = 0
        """The bytes that the latest read needs, and the bytes that it has read so far."""
        self._indexes: dict[str, Sequence[Block]] = {}

    @contextmanager
    def _as_unreadable_error(self) -> Iterator[None]:
        try:
            yield
        except StorageError as error:
            named = UnreadableError(error.message, error.sqlstate, detail=error.detail, hint=error.hint)
            named.folder = self._backup.folder
            raise named from error

    async def _indexes_from(self, start: bytes) -> list[tuple[str, Sequence[Block]]]:
        """Return the files that may have versions from `start` on, with their blocks.

        The indexes are read from the last file backwards, so a read of the catalog, which sorts last, needs few of
        them.
        """
        found = []
        for file in reversed(self._backup.files):
            name = f"{self._backup.id}/{file.name}"
            if name not in self._indexes:
                with self._as_unreadable_error():
                    self._indexes[name] = (await self._archive.index(name, file.size)).blocks
            found.append((name, blocks := self._indexes[name]))
            if blocks and blocks[0].first < start:
                break
        return found[::-1]

    async def wanted(self, spans: Sequence[Bounds], *, with_replaced: bool = False) -> list[tuple[str, Block]]:
        """Return (file, block) for each block that may have a version in the spans that is visible at the timestamp.

        With `with_replaced`, blocks that have only other versions are included too.
        """
        edges = [mvcc.history_span(start, end) for start, end in spans]
        ends = [end for _, end in edges]
        wanted: list[tuple[str, Block]] = []
        before = b""
        for name, blocks in await self._indexes_from(edges[0][0]) if edges else ():
            for block in blocks:
                at = bisect_right(ends, block.first)  # the first span that does not end before it
                is_inside = at < len(edges) and edges[at][0] <= block.last
                if is_inside and (with_replaced or not _can_skip(block, before, self._at)):
                    wanted.append((name, block))
                before = block.last
        self.wanted_bytes, self.done_bytes = sum(block.length for _, block in wanted), 0
        return wanted

    async def _fetched[T](
        self, wanted: Sequence[tuple[str, Block]], fetch: Callable[[str, Block], Awaitable[T]]
    ) -> AsyncGenerator[tuple[Block, T]]:
        """Yield each block with its contents, prefetching the next ones."""
        pending: list[asyncio.Future[T]] = []
        try:
            for position in range(len(wanted)):
                while len(pending) <= self._prefetch and position + len(pending) < len(wanted):
                    name, block = wanted[position + len(pending)]
                    pending.append(spawn(fetch(name, block)))
                with self._as_unreadable_error():
                    found = await pending.pop(0)
                self.done_bytes += wanted[position][1].length
                yield wanted[position][1], found
        finally:
            for task in pending:
                task.cancel()

    async def packed(self, wanted: Sequence[tuple[str, Block]]) -> Source:
        """Yield blocks without decompressing them."""
        async with aclosing(self._fetched(wanted, self._archive.packed)) as blocks:
            async for found in blocks:
                yield found

    async def pairs(self, spans: Sequence[Bounds], *, with_replaced: bool = False) -> AsyncGenerator[Pairs]:
        """Yield the versions in the blocks that `wanted` selects."""
        wanted = await self.wanted(spans, with_replaced=with_replaced)
        async with aclosing(self._fetched(wanted, self._archive.pairs)) as blocks:
            async for _, pairs in blocks:
                yield pairs

    async def read(self, spans: Sequence[Bounds]) -> AsyncGenerator[Versions]:
        """Yield the newest versions of each block's keys in the spans. None marks a deleted row."""
        last_key = b""
        async with aclosing(self.pairs(spans)) as blocks:
            async for pairs in blocks:
                for start in range(0, len(pairs), PAIRS_A_TURN):
                    newest = mvcc.newest_pairs(pairs[start : start + PAIRS_A_TURN], self._after, self._at, last_key)
                    if newest:
                        last_key = mvcc.key_of(newest[-1][0])
                        rows = {key[1:-8]: value if key[-1] & 1 else None for key, value in newest}
                        if rows := _rows_in_spans(rows, spans):
                            yield rows
                    else:
                        await yield_now()  # a standby may skip almost all of a full backup


def _can_skip(block: Block, before: bytes, at: Timestamp) -> bool:
    """Whether a block has only versions of one key, none of which is the version visible at `at`.

    `before` is the last engine key before the block. Without this check, a row that was written a million times would
    produce a single page with all its versions.
    """
    key = mvcc.key_of(block.last)
    is_decided = mvcc.key_of(before) == key and mvcc.seen_by(before, at)
    return mvcc.key_of(block.first) == key and (is_decided or not mvcc.seen_by(block.last, at))


def _rows_in_spans(rows: Versions, spans: Sequence[Bounds]) -> Versions:
    """Return the rows whose keys are in the spans."""
    keys = list(rows)
    at = bisect_right(spans, (keys[0], b"\xff" * 16)) - 1
    if at >= 0 and keys[-1] < spans[at][1]:
        return rows
    found: Versions = {}
    for start, end in spans[max(at, 0) :]:
        low = bisect_left(keys, start)
        if low == len(keys):
            break
        found.update((key, rows[key]) for key in keys[low : bisect_left(keys, end)])
    return found


async def moment_of(archive: Archive, at: datetime | None) -> tuple[Timestamp | None, int]:
    """Convert a time into the arguments of `State.find`. A whole second also matches a backup made within it."""
    if at is None:
        return None, 0
    backups, time_us = await archive.backups(), round(at.timestamp() * 1_000_000)
    if any(backup.until == time_us for backup in backups):  # the caller passed a manifest's exact timestamp
        return Timestamp(time_us), 0
    timeline = timeline_of(backups)
    timestamp = timeline.timestamp_at(time_us)
    return timestamp, 0 if at.microsecond else timeline.timestamp_at(time_us + 1_000_000) - timestamp


def shown(time_us: int) -> str:
    """Format a time to the second, in this machine's time zone."""
    return datetime.fromtimestamp(time_us // 1_000_000).astimezone().isoformat(" ")


def _nearest(backups: Sequence[Backup], at: Timestamp) -> str:
    timeline = timeline_of(backups)
    before = [timeline.time_of(last) for _, last in moments(backups) if last <= at]
    after = [timeline.time_of(first) for first, _ in moments(backups) if first >= at]
    found = [f"the last before it is {shown(before[-1])}"] if before else []
    found += [f"the first after it is {shown(after[0])}"] if after else []
    later = "" if after else " Under a schedule, `shardforge backup create` makes the latest changes restorable."
    return f"{' and '.join(found).capitalize()}.{later}"
