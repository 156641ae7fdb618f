"""Reads rows from a replica's engine and row cache.

The engine holds only applied commits. A *pending commit* is still in flight, and may yet add versions below the
reader's timestamp.

Invariant: a result is correct for the reader's timestamp if no pending commit affected its key at the time of the read.
The caller must first check `knows` or `pending` (rule R2).
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from functools import partial

from shardforge.errors import QueryError
from shardforge.ids import INFINITY, Timestamp, TxnId
from shardforge.scheduler.yielding import preemptible, unbroken
from shardforge.shard.locks.key_spans import INDEX_PREFIX_BYTES
from shardforge.shard.locks.pending import Pending
from shardforge.shard.replica.replica import Replica
from shardforge.shard.state.command import Intent, KeyValue, decode_intent, intent_at
from shardforge.storage import mvcc, neighbours
from shardforge.storage.engine import Engine, Outline, Pair, Readable, Snapshot, Sparse
from shardforge.storage.gaps import Gaps
from shardforge.storage.newest_cache import ABSENT, Entry, NewestCache
from shardforge.storage.recent_versions import RecentVersions
from shardforge.storage.rocksdb.large_values import STUB_BYTES, is_stub


class LargeRowError(Exception):
    """Raised if a row is too large to read without yielding. The caller should use `read_slowly` instead."""

    def __init__(self, timestamp: int) -> None:
        super().__init__(timestamp)
        self.timestamp = timestamp
        """The timestamp of the row's newest version."""


async def _version_at(view: Snapshot, key: bytes, timestamp: int) -> mvcc.Version | None:
    return mvcc.version_at(view, key, timestamp)


def _writer_of(engine: Engine, key: bytes) -> TxnId | None:
    """Return the transaction that has an intent on a key. Does not yield. Raises DamageError."""
    intent = unbroken(intent_at, engine, key)
    return None if intent is None else intent.txn


def _runs(keys: Iterable[bytes]) -> Iterable[list[bytes]]:
    """Sort the keys, and group them by bucket, table and index."""
    runs: dict[bytes, list[bytes]] = {}
    for key in sorted(keys):
        runs.setdefault(key[:INDEX_PREFIX_BYTES], []).append(key)
    return runs.values()


def too_old() -> QueryError:
    """Return error 72000, for a reader whose versions may have been garbage-collected."""
    return QueryError(
        "snapshot too old",
        "72000",
        detail="Row versions of that time may have been removed.",
        hint="Run the transaction again. Old row versions are kept for storage.gc_retention_sec.",
    )


class VersionReader:
    """Reads committed versions from an engine on this machine. Subclasses track which commits the engine may lack."""

    def __init__(self, readable: Readable, cache: NewestCache, gaps: Gaps) -> None:
        self.readable = readable
        self.gaps = gaps
        self.recent: RecentVersions | None = None
        """Versions that a scan must overlay on the engine's. Set only when the replica belongs to another process."""
        self._outline = Outline(readable)
        self._cache = cache

    @property
    @abstractmethod
    def is_quiet(self) -> bool:
        """Whether the engine has every commit on every key, so that one iterator serves all spans."""

    @abstractmethod
    def knows(self, key: bytes, timestamp: int) -> bool:
        """Whether the engine or `recent` has every commit on a key up to a timestamp, or can get it without waiting."""

    @abstractmethod
    def knows_span(self, start: bytes, end: bytes, timestamp: int) -> bool:
        """Like `knows`, for all keys in a span.

        An iterator that was opened before this call sees those commits only if it is still current.
        """

    def stores_span(self, start: bytes, end: bytes, timestamp: int) -> bool:
        """Like `knows_span`, for a caller that reads only the engine and ignores `recent`."""
        return self.knows_span(start, end, timestamp)

    def newest(self, key: bytes) -> Entry:
        """Return the timestamp and value of the newest applied version, or (0, None). Raises LargeRowError."""
        cache = self._cache
        entry = cache.get(key)
        if entry is None:
            entry = mvcc.newest_entry(self._outline, key)
            value = entry[1]
            if value is not None and len(value) == STUB_BYTES and is_stub(value):
                raise LargeRowError(entry[0])
            cache.fill(key, entry, cache.writes)
        return entry

    def try_version(self, key: bytes, timestamp: int) -> Entry:
        """The version as of `timestamp`."""
        entry = self._cache.get(key) or self.newest(key)
        if entry[0] <= timestamp:
            return entry
        found = mvcc.version_at(self.readable, key, timestamp)
        return ABSENT if found is None else (found.timestamp, found.value)


class ShardReader(VersionReader):
    """Reads one replica. It is valid as long as the replica keeps its current engine and span."""

    def __init__(self, replica: Replica) -> None:
        machine = replica.machine
        super().__init__(machine.engine, machine.cache, machine.gaps)
        self.replica = replica
        self.machine = machine
        self.descriptor = machine.descriptor
        self.engine = machine.engine
        self.writer_of = partial(_writer_of, self.engine)
        self.pending = Pending(self.writer_of)

    @property
    def is_quiet(self) -> bool:
        return not self.pending.commits

    def knows(self, key: bytes, timestamp: int) -> bool:
        return self.pending.on(key) is None

    def knows_span(self, start: bytes, end: bytes, timestamp: int) -> bool:
        return not self.pending.commits or not self.pending.visible_in(start, end, Timestamp(timestamp))

    def is_current(self) -> bool:
        """Whether the reader is still valid.

        A reader becomes invalid when its replica is split, merged, replaced, removed, found corrupt or quarantined.
        """
        machine = self.machine
        if machine.descriptor is not self.descriptor or machine.engine is not self.engine or machine.files.quarantine:
            return False
        return self.replica.group.failure is None and not machine.installing and self.engine.damage is None

    async def read_slowly(self, key: bytes, timestamp: int) -> Entry:
        """Read a large row at a timestamp, yielding as needed. Commits after the start of the call are not visible."""
        cache, view = self._cache, self.engine.snapshot()
        as_of = cache.writes
        found = await preemptible(_version_at(view, key, timestamp))
        entry = ABSENT if found is None else (found.timestamp, found.value)
        if timestamp == INFINITY:
            cache.fill(key, entry, as_of)
        return entry

    def changed_at(self, key: bytes) -> int:
        """The timestamp of the newest applied version; 0 if there is none."""
        try:
            return self.newest(key)[0]
        except LargeRowError as row:
            return row.timestamp

    def fetch(self, keys: Iterable[bytes]) -> None:
        """Read the newest versions of many keys into the cache, in batches, so that `newest` finds them there."""
        cache, outline = self._cache, self._outline
        for run in _runs([key for key in keys if cache.get(key) is None]):
            versions = mvcc.newest_of_run(outline, run)
            for key in run:
                found = versions.get(key)
                if found is None:
                    cache.fill(key, ABSENT, cache.writes)
                elif not is_stub(found.value):
                    cache.fill(key, (found.timestamp, found.value), cache.writes)

    def deletions(self, keys: Sequence[bytes]) -> dict[bytes, int] | None:
        """Check that keys are free for new rows. Return the deletion timestamp of each key that once had a row.

        Return None if any of the keys has a row or a pending commit.
        """
        cache, outline = self._cache, self._outline
        if self.pending.has_any(keys):
            return None
        deleted: dict[bytes, int] = {}
        unknown: list[bytes] = []
        for key in keys:
            entry = cache.get(key)
            if entry is None:
                unknown.append(key)
            elif entry[1] is not None:
                return None
            elif entry[0]:
                deleted[key] = entry[0]
        for run in _runs(unknown):
            for key, found in mvcc.newest_of_run(outline, run).items():
                if found.value is not None:
                    return None
                deleted[key] = found.timestamp
        return deleted

    def newest_in(self, start: bytes, end: bytes) -> list[Pair]:
        """Return the newest applied rows in a span. The span must contain few rows."""
        return [(key, value) for key, _, value in mvcc.scan(self.machine.engine, start, end, INFINITY)]

    def try_intents(self, start: bytes, end: bytes, count: int, size: int) -> tuple[list[tuple[bytes, Intent]], bytes]:
        """Return the first intents in a span without yielding, and the bound up to which the span was scanned.

        If the bound is `start`, no progress was possible and the caller must use `intents`.
        """
        pairs, reached = neighbours.first_intents(self.engine, start, end, count, size)
        return [(key, decode_intent(data)) for key, data in pairs], reached

    def intents(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, Intent]]:
        """Yield the intents in a span, in key order or in reverse. Other tasks may run between items."""
        for key, data in mvcc.intents(Sparse(self.engine), start, end, reverse=reverse):
            intent = intent_at(self.engine, key) if is_stub(data) else decode_intent(data)
            if intent is not None:  # otherwise it was just resolved
                yield key, intent


def overlaid(rows: list[Pair], overlay: list[KeyValue], reached: bytes, reverse: bool) -> list[Pair]:
    """Merge the rows with the overlay's writes up to the bound `reached`, and remove those writes from the overlay.

    The overlay is sorted so that its next write is last. A write of None hides a row.
    """
    merged: list[Pair] = []
    at = 0
    while overlay and (overlay[-1][0] >= reached if reverse else overlay[-1][0] < reached):
        key, value = overlay.pop()
        while at < len(rows) and (rows[at][0] > key if reverse else rows[at][0] < key):
            merged.append(rows[at])
            at += 1
        if at < len(rows) and rows[at][0] == key:
            at += 1
        if value is not None:
            merged.append((key, value))
    return merged + rows[at:]
