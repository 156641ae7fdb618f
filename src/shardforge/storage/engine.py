"""The Engine port: one shard's bytes in key order.

Two implementations, `memory` and `rocksdb`, pass the same tests. Calls are synchronous; what can take
long (`flush`, `checkpoint`, `compact`, long scans) belongs on a thread through the Blocking port.
An engine has no log: a write is durable only once a later `flush()` has returned. After a crash the
engine holds some prefix of the batches written, each whole or not at all; and every file linked by `ingest`.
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
"""A key and its new value; None removes the key."""

Compression = Literal["none", "lz4", "zstd", "snappy"]


class EngineClosedError(StorageError):
    """The data being read is not on this node any more: the replica was removed, or got another state, meanwhile."""

    default_sqlstate = "40001"

    def __init__(self) -> None:
        super().__init__(
            "the shard that was being read is not on this node any more",
            hint="The transaction might succeed if retried.",
        )


class EngineError(StorageError):
    """The engine could not do something, and may refuse everything until it is opened again."""


class DataFile(NamedTuple):
    """One of an engine's files, with its first and its last key."""

    first: bytes
    last: bytes
    size: int
    removed: int = 0
    """The removals that it holds."""


class Removals(NamedTuple):
    """What an engine's files say was removed, and is not compacted yet."""

    spans: list[tuple[bytes, bytes]]
    """The spans that were emptied."""
    keys: int
    """The number of single keys."""
    around_keys: tuple[bytes, bytes]
    """All those keys lie between these two."""


class Reader(Protocol):
    """The reading interface of an engine and of its snapshots. Spans are half-open: start <= key < end."""

    def get(self, key: bytes) -> bytes | None:
        """The value under exactly `key`."""
        ...

    def first(self, start: bytes, end: bytes) -> Pair | None:
        """The first pair of the span; cheaper than a scan."""
        ...

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        """The pairs of the span in key order, or against it; sees the state at this call."""
        ...


class Outline:
    """An engine as a reader that does not read large values: their stubs stand in their place."""

    __slots__ = ("first", "get", "scan")

    def __init__(self, engine: Readable) -> None:
        self.get = engine.get
        self.first = engine.first_stub
        self.scan = engine.scan_stubs


class Sparse:
    """An engine as a reader of intents and records, most of which are removed soon. Large values are stubs."""

    __slots__ = ("first", "get", "scan")

    def __init__(self, engine: Engine) -> None:
        self.get = engine.get
        self.first = engine.first_stub
        self.scan = engine.scan_sparse


class Snapshot(Reader, Protocol):
    """The engine's state at one moment; later writes do not show."""

    def close(self) -> None:
        """Let the engine forget the state; the snapshot is not used afterwards."""
        ...


class Walk(Protocol):
    """An iterator over the engine's state at one moment. Its steps are attributes, so that they cost one call each.

    After a seek it stands on the nearest pair, which may lie outside the span. `key()` is None where it stands on none.
    """

    bound: bytes | None
    """It finds no key from here on; None: it serves any span."""

    @property
    def key(self) -> Any: ...
    @property
    def value(self) -> Any: ...
    @property
    def next(self) -> Any: ...
    @property
    def previous(self) -> Any: ...

    def seek(self, start: bytes, end: bytes, reverse: bool) -> None:
        """Go to the first pair of a span, or in reverse to the last. Steps have to keep that direction."""
        ...

    def gave_up(self) -> bool:
        """Why it stands on no pair: it met many removed keys, or else there is none. Raises: StorageError."""
        ...

    def whole(self, key: bytes, stub: bytes) -> bytes:
        """The large value for a stub. It yields meanwhile, and needs a seek afterwards."""
        ...

    def end_read(self, steps: int) -> None:
        """Its user has taken so many steps since the last call. An engine learns from slow ones when to flush."""
        ...

    def is_current(self) -> bool:
        """Whether nothing has been written since its moment."""
        ...

    def close(self) -> None:
        """Let the engine have it back; it is not used afterwards."""
        ...


class Readable(Reader, Protocol):
    """What queries need of an engine, and of a mirror of one."""

    damage: DamageError | None
    """The first damage that anybody met here, readers of snapshots included."""

    def walk(self, end: bytes, *, thorough: bool = False) -> Walk:
        """A walk over the state now, for keys below `end` at least. A `thorough` one never gives up, and costs more."""
        ...

    def first_stub(self, start: bytes, end: bytes) -> Pair | None:
        """Like `first`, but a value of many megabytes may be a stub (`large_values.is_stub`)."""
        ...

    def scan_stubs(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        """Like `scan`, but a value of many megabytes may be a stub."""
        ...

    def keys(self, start: bytes, end: bytes) -> Iterator[bytes]:
        """The keys of the span, in order, without reading their values; the state at this call."""
        ...


class MirrorEngine(Readable, Protocol):
    """The engine of another process on this machine, as it was at the last catch-up. All failures are DamageErrors."""

    def catch_up(self) -> bool:
        """Take over what was written since. After False, nothing may be read before a further call returns True."""
        ...

    @property
    def files(self) -> int:
        """The number of its open files."""
        ...

    def memory(self) -> int:
        """Return the bytes of memory that it holds."""
        ...

    def close(self) -> None:
        """Follow the engine no more. Scans that have begun may go on."""
        ...


class Engine(Readable, Protocol):
    """One shard's bytes. Writes come from one thread at a time; reads and flushes from any."""

    def scan_sparse(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        """Like `scan_stubs`, for spans where many keys were removed. It yields, so others' writes may show."""
        ...

    def few_keys(self, spans: Sequence[tuple[bytes, bytes]], count_max: int) -> list[bytes] | None:
        """All keys of the spans, if they are found at once. None: they are more, or large, or hard to read."""
        ...

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """The values under `keys`, in their order."""
        ...

    def batches(self, start: bytes, end: bytes, size: int) -> Iterator[list[Pair]]:
        """The pairs of the span in key order, `size` at a time: the quickest way to read many."""
        ...

    def write(self, batch: Batch) -> None:
        """Apply all of `batch`, in order, at once: readers and crashes see all of it or nothing."""
        ...

    @property
    def has_large_values(self) -> bool:
        """Whether reading one of its values may take long."""
        ...

    def write_in_steps(self, batch: Batch) -> Iterator[None]:
        """Write a batch in short steps. Others may read between them: they see the last one's work."""
        ...

    def write_ahead(self, key: bytes, number: int, data: bytes) -> None:
        """A piece of the large value that `key` is about to get. Nobody sees it, and the engine may ignore it."""
        ...

    def written_ahead(self, key: bytes, pieces: int) -> bytes | None:
        """A few bytes that stand for that value in a batch; None unless the engine has all its pieces."""
        ...

    def end_ahead(self, key: bytes | None) -> None:
        """Remove what was written ahead for a key and has not become its value; None: for any key."""
        ...

    def delete_span(self, start: bytes, end: bytes) -> None:
        """Remove every key of the span."""
        ...

    def begin_showing(self) -> str:
        """Let mirrors see the writes from now on, and return the name by which they open the engine.

        They see earlier writes only after the next `flush`.
        """
        ...

    @property
    def is_showing(self) -> bool:
        """Whether mirrors can see every write since `begin_showing`."""
        ...

    def end_showing(self) -> None:
        """Save the cost of showing the writes."""
        ...

    def ingest(self, pieces: Iterable[bytes]) -> None:
        """Add the pairs of a sorted file (`storage.sst.writer`), given in pieces, at once and durably; blocks.

        To do so again changes nothing.
        """
        ...

    def link(self, keys: Sequence[bytes]) -> None:
        """Ingest the file whose pieces are the values under these keys."""
        ...

    def write_rate(self) -> float:
        """How many bytes a second `write` takes now without making its caller wait: infinite nearly always.

        Raises: StorageError when the engine has to be opened again; NoSpaceError if a full disk is the reason.
        """
        ...

    def snapshot(self) -> Snapshot:
        """The state now."""
        ...

    def flush(self) -> None:
        """Return once every write made before the call is durable. Raises NoSpaceError where they do not fit."""
        ...

    def checkpoint(self, path: Path, accounts: Collection[bytes] = ()) -> None:
        """Make `path`, which must not exist, an independent copy of the present state.

        With `accounts` (`encoding.accounts`), only their versions have to be current, and no crash has to be survived.
        """
        ...

    def compact(self, start: bytes, end: bytes) -> None:
        """Give back the space of removed keys in the span. Raises NoSpaceError where that needs more room."""
        ...

    def dead_bytes(self, spans: Sequence[tuple[bytes, bytes]]) -> list[int]:
        """Flush, and return about how many bytes the files still hold of each of these emptied spans; blocks."""
        ...

    def data_files(self) -> list[DataFile]:
        """Flush, and list the files; blocks."""
        ...

    def dead_spans(self) -> list[tuple[bytes, bytes]]:
        """The spans of files in which nothing counts any more; blocks."""
        ...

    def removals(self) -> Removals:
        """What the files say was removed since they were compacted. It reads no pair; blocks."""
        ...

    def approximate_size(self) -> int:
        """Bytes held on disk and in memory, roughly."""
        ...

    def weights(self, start: bytes, end: bytes) -> list[tuple[bytes, int]] | None:
        """A few hundred keys of a span in order, each with about the bytes that files hold from it to the next; blocks.

        What was removed does not count. None: the files hold so little that the pairs are to be read instead.
        """
        ...

    def tally(self, accounts: Sequence[bytes], start: bytes, end: bytes) -> Tally:
        """About how many bytes the versions of some accounts take, within a span of user keys; blocks."""
        ...

    def share_before(self, key: bytes) -> float:
        """About which part of what is stored has smaller keys: 0 to 1."""
        ...

    def statistics(self) -> dict[str, int]:
        """The engine's metrics, by name; the names are the implementation's. Some look at every file."""
        ...

    def figure(self, name: str) -> int:
        """One of the `statistics`, or 0 if the engine has none of that name."""
        ...

    def keep_files(self) -> None:
        """Rewrite no files from now on: some are damaged."""
        ...

    def exchange(self, other: Self) -> None:
        """Go on as another engine that holds the same, and let that one be what this one was: readers see no change."""
        ...

    def checks(self) -> Iterator[Check]:
        """Checks that together read everything that is in files, past all caches of the engine's own."""
        ...

    def close(self) -> None:
        """Release files and memory. Does not flush.

        Whoever reads afterwards gets EngineClosedError; snapshots from before go on as long as their files can be read.
        """
        ...
