"""Defines the `Engine` interface: an ordered key-value store that holds one shard's data.

The two implementations, `memory` and `rocksdb`, pass the same tests. Calls are synchronous. Those that can be slow
(`flush`, `checkpoint`, `compact` and long scans) should run on a thread, through the `Blocking` port.

An engine has no write-ahead log, so a write is durable only once a later `flush()` has returned. After a crash, the
engine holds a prefix of the written batches, each applied atomically, and every file that `ingest` has linked.

Terms:
- A *stub* is a short placeholder that some methods return instead of a very large value.
- A *mirror* is a read-only instance of an engine that belongs to another process on the same machine.
- An *account* identifies the table or index that a key belongs to.
- An iterator *gives up* when it stops early because it has skipped too many tombstones.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Protocol, Self

from shardforge.errors import StorageError
from shardforge.storage.checks import Check
from shardforge.storage.damage import DamageError
from shardforge.storage.tally import Tally

if TYPE_CHECKING:
    from shardforge.storage.batches import Batch

Pair = tuple[bytes, bytes]
Write = tuple[bytes, bytes | None]
"""A key and its new value. A value of None deletes the key."""

Compression = Literal["none", "lz4", "zstd", "snappy"]


class EngineClosedError(StorageError):
    """The data being read is no longer on this node, because the replica was removed or its state was replaced."""

    default_sqlstate = "40001"

    def __init__(self) -> None:
        super().__init__(
            "the shard that was being read is no longer on this node",
            hint="The transaction might succeed if retried.",
        )


class EngineError(StorageError):
    """An engine operation failed. The engine may reject all further operations until it is reopened."""


class DataFile(NamedTuple):
    """One of an engine's files, with its first and its last key."""

    first: bytes
    last: bytes
    size: int
    removed: int = 0
    """The number of tombstones in the file."""


class Removals(NamedTuple):
    """The deletions that are recorded in an engine's files and have not been compacted yet."""

    spans: list[tuple[bytes, bytes]]
    """The spans of range deletions."""
    keys: int
    """The number of single-key deletions."""
    around_keys: tuple[bytes, bytes]
    """Bounds that contain all single-key deletions."""


class Reader(Protocol):
    """The read interface of an engine and its snapshots. Spans are half-open: start <= key < end."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value stored under exactly `key`, or None."""
        ...

    def first(self, start: bytes, end: bytes) -> Pair | None:
        """Return the first pair in the span. This is cheaper than a scan."""
        ...

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        """Iterate over the span's pairs in forward or reverse key order, as of the time of this call."""
        ...


class Outline:
    """A `Reader` over an engine that returns stubs instead of reading large values."""

    __slots__ = ("first", "get", "scan")

    def __init__(self, engine: Readable) -> None:
        self.get = engine.get
        self.first = engine.first_stub
        self.scan = engine.scan_stubs


class Sparse:
    """A `Reader` for intents and commit records, whose spans are mostly tombstones. Large values are stubs."""

    __slots__ = ("first", "get", "scan")

    def __init__(self, engine: Engine) -> None:
        self.get = engine.get
        self.first = engine.first_stub
        self.scan = engine.scan_sparse


class Snapshot(Reader, Protocol):
    """A point-in-time view of the engine. Later writes are not visible."""

    def close(self) -> None:
        """Release the snapshot. It must not be used afterwards."""
        ...


class Walk(Protocol):
    """An iterator over a point-in-time view of the engine. Its operations are attributes, so each costs only one call.

    A seek positions it on the nearest pair, which may be outside the span. `key()` returns None if it is not on any
    pair.
    """

    bound: bytes | None
    """The iterator's exclusive upper bound, or None if it can be used for any span."""

    @property
    def key(self) -> Any: ...
    @property
    def value(self) -> Any: ...
    @property
    def next(self) -> Any: ...
    @property
    def previous(self) -> Any: ...

    def seek(self, start: bytes, end: bytes, reverse: bool) -> None:
        """Seek to the span's first pair, or to its last if `reverse`.

        Subsequent steps must go in the same direction.
        """
        ...

    def gave_up(self) -> bool:
        """Whether the iterator stopped because of too many tombstones, and not at the end. Raises StorageError."""
        ...

    def whole(self, key: bytes, stub: bytes) -> bytes:
        """Read the large value for a stub. This may yield, and the iterator needs a new seek afterwards."""
        ...

    def end_read(self, steps: int) -> None:
        """Report the number of steps since the last call. The engine uses slow steps to decide when to flush."""
        ...

    def is_current(self) -> bool:
        """Whether nothing has been written since the iterator's view was taken."""
        ...

    def close(self) -> None:
        """Return the iterator to the engine. It must not be used afterwards."""
        ...


class Readable(Reader, Protocol):
    """The interface that queries need from an engine or from a mirror."""

    damage: DamageError | None
    """The first corruption that any reader has detected, including readers of snapshots."""

    def walk(self, end: bytes, *, thorough: bool = False) -> Walk:
        """Open an iterator on the current state, for keys below `end`.

        A `thorough` iterator never gives up on tombstones, but costs more.
        """
        ...

    def first_stub(self, start: bytes, end: bytes) -> Pair | None:
        """Like `first`, but a value of many megabytes may be a stub (`large_values.is_stub`)."""
        ...

    def scan_stubs(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        """Like `scan`, but a value of many megabytes may be a stub."""
        ...

    def keys(self, start: bytes, end: bytes) -> Iterator[bytes]:
        """Iterate over the span's keys in order, as of the time of this call, without reading their values."""
        ...


class MirrorEngine(Readable, Protocol):
    """Another local process's engine, as of the last `catch_up`. All its failures are DamageErrors."""

    def catch_up(self) -> bool:
        """Load the writes since the last call, and return whether the resulting state is consistent.

        After False, nothing may be read until a later call returns True.
        """
        ...

    @property
    def files(self) -> int:
        """The number of its open files."""
        ...

    def memory(self) -> int:
        """Return the bytes of memory that it holds."""
        ...

    def close(self) -> None:
        """Stop following the engine. Scans that have already started may continue."""
        ...


class Engine(Readable, Protocol):
    """The key-value store of one shard. Only one thread may write at a time, but any thread may read or flush."""

    def scan_sparse(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        """Like `scan_stubs`, for spans with many tombstones. It may yield, so concurrent writes may be visible."""
        ...

    def few_keys(self, spans: Sequence[tuple[bytes, bytes]], count_max: int) -> list[bytes] | None:
        """Return all keys in the spans if that is quick.

        Return None if they are too many, too large or slow to read.
        """
        ...

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the values stored under `keys`, in order."""
        ...

    def batches(self, start: bytes, end: bytes, size: int) -> Iterator[list[Pair]]:
        """Iterate over the span's pairs in key order, `size` at a time. This is the fastest way to read many."""
        ...

    def write(self, batch: Batch) -> None:
        """Apply `batch` in order and atomically, with respect to both readers and crashes."""
        ...

    @property
    def has_large_values(self) -> bool:
        """Whether any value is large enough that reading it may be slow."""
        ...

    def write_in_steps(self, batch: Batch) -> Iterator[None]:
        """Write a batch in short steps.

        Other tasks may read between steps, and see the batch only after the last one.
        """
        ...

    def write_ahead(self, key: bytes, number: int, data: bytes) -> None:
        """Store one piece of a large value before the batch that writes the value under `key`.

        Readers do not see the piece, and the engine may ignore it.
        """
        ...

    def written_ahead(self, key: bytes, pieces: int) -> bytes | None:
        """Return the stub for the value that `write_ahead` stored, to be written by a batch.

        Returns None if pieces are missing.
        """
        ...

    def end_ahead(self, key: bytes | None) -> None:
        """Discard the pieces stored in advance for `key` that have not become its value. None means all keys."""
        ...

    def delete_span(self, start: bytes, end: bytes) -> None:
        """Delete every key in the span."""
        ...

    def begin_showing(self) -> str:
        """Make all further writes visible to mirrors, and return the name by which they open the engine.

        Earlier writes become visible to them only after the next `flush`.
        """
        ...

    @property
    def is_showing(self) -> bool:
        """Whether mirrors can see every write since `begin_showing`."""
        ...

    def end_showing(self) -> None:
        """Stop making writes visible to mirrors, which saves the cost of doing so."""
        ...

    def ingest(self, pieces: Iterable[bytes]) -> None:
        """Atomically and durably add the pairs of a sorted file (`storage.sst.writer`), given in pieces. Blocks.

        This is idempotent.
        """
        ...

    def link(self, keys: Sequence[bytes]) -> None:
        """Ingest the file whose pieces are the values under these keys."""
        ...

    def write_rate(self) -> float:
        """Return the bytes per second that `write` currently accepts without stalling. This is almost always infinite.

        Raises: StorageError if the engine must be reopened, and NoSpaceError if a full disk is the reason.
        """
        ...

    def snapshot(self) -> Snapshot:
        """Take a snapshot of the current state."""
        ...

    def flush(self) -> None:
        """Make all earlier writes durable before returning. Raises NoSpaceError if they do not fit on the disk."""
        ...

    def checkpoint(self, path: Path, accounts: Collection[bytes] = ()) -> None:
        """Create an independent copy of the current state at `path`, which must not exist.

        With `accounts` (`encoding.accounts`), only their versions need to be current, and the copy need not survive a
        crash.
        """
        ...

    def compact(self, start: bytes, end: bytes) -> None:
        """Reclaim the space of deleted keys in the span. Raises NoSpaceError if compaction needs more free space."""
        ...

    def erase_in_steps(self, spans: Sequence[tuple[bytes, bytes]]) -> Iterator[bool]:
        """Remove from all files what has been deleted in these spans of versions, and in all other kinds of keys.

        Each step blocks. It yields True if a reader still uses the old data, so that the caller should pause. Raises
        the same errors as `compact`.
        """
        ...

    def dead_bytes(self, spans: Sequence[tuple[bytes, bytes]]) -> list[int]:
        """Flush, and estimate how many bytes the files still hold for each of these deleted spans. Blocks."""
        ...

    def data_files(self) -> list[DataFile]:
        """Flush, and list the data files. Blocks."""
        ...

    def dead_spans(self) -> list[tuple[bytes, bytes]]:
        """Return the spans of files that contain no live data. Blocks."""
        ...

    def removals(self) -> Removals:
        """Return the uncompacted deletions, from file metadata and without reading any pair. Blocks."""
        ...

    def approximate_size(self) -> int:
        """Return the approximate size on disk and in memory, in bytes."""
        ...

    def weights(self, start: bytes, end: bytes) -> list[tuple[bytes, int]] | None:
        """Sample a few hundred keys of a span in order, each with the estimated file bytes up to the next one. Blocks.

        Deleted data is not counted. Returns None if the files hold so little that the caller should read the pairs
        instead.
        """
        ...

    def tally(self, accounts: Sequence[bytes], start: bytes, end: bytes) -> Tally:
        """Estimate the bytes that the versions of each account take within a span of user keys. Blocks."""
        ...

    def share_before(self, key: bytes) -> float:
        """Estimate the fraction of the stored data that has smaller keys, from 0 to 1."""
        ...

    def statistics(self) -> dict[str, int]:
        """Return the engine's metrics, under implementation-specific names. Some of them inspect every file."""
        ...

    def figure(self, name: str) -> int:
        """Return one of the `statistics`, or 0 if the engine has none of that name."""
        ...

    def keep_files(self) -> None:
        """Stop rewriting files by compaction, because some of them are corrupt."""
        ...

    def exchange(self, other: Self) -> None:
        """Swap the underlying storage with another engine that holds the same data. Readers see no change."""
        ...

    def checks(self) -> Iterator[Check]:
        """Return checks that together read all data in the files, bypassing the engine's own caches."""
        ...

    def close(self) -> None:
        """Release files and memory, without flushing.

        Later reads raise EngineClosedError. Existing snapshots keep working as long as their files can be read.
        """
        ...
