"""The rows as a query sees them. Operators that only read know nothing else of a transaction."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Callable, Sequence
from typing import TYPE_CHECKING

from shardforge.ids import Bounds, Timestamp
from shardforge.shard.client.client import Shard
from shardforge.shard.replica.reader import VersionReader
from shardforge.storage.past_damage import Gap
from shardforge.txn.bulk.streamed import Streamed
from shardforge.txn.chunks import chunks_of, count_spans, own_chunks
from shardforge.txn.remote_filter import IndexKeys, RemoteFilter, filter_of_owner
from shardforge.txn.rows import ReadSet
from shardforge.txn.scan import CHUNK_MAX, CHUNK_MIN, UNLIMITED, Chunk, Head, Scan, heads
from shardforge.txn.spans import SpanScan
from shardforge.txn.writes import WriteBuffer

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator


class Reader(ABC):
    """Committed versions, under a session's own writes. It is a base class, because compiled code calls those fast."""

    def __init__(self, coordinator: Coordinator) -> None:
        self.coordinator = coordinator
        self.snapshot = Timestamp(0)
        """The read timestamp; 0 until the next read allocates one."""
        self.writes = WriteBuffer(coordinator.memory)
        self.streamed: Streamed | None = None
        """The writes that a large transaction has streamed to its shards."""
        self.reads: ReadSet | None = None
        """What was read, where COMMIT has to check that."""
        self.passes_gap: Callable[[Gap], None] | None = None
        """The callback for missing rows, where it reads past damaged files."""
        self.missing: Shard | None = None
        """The last shard that a read had to wait for. A query that has declined can have its copy prepared."""

    @abstractmethod
    async def read_timestamp(self) -> Timestamp:
        """The snapshot, allocated now if there is none."""

    @abstractmethod
    async def get(self, key: bytes) -> bytes | None:
        """The value of `key`."""

    @abstractmethod
    async def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """The values of `keys`, in their order."""

    def open_scan(
        self, spans: list[Bounds], most: int = UNLIMITED, *, reverse: bool, remote_filter: RemoteFilter | None = None
    ) -> Scan:
        """A scan of the spans, own writes included. What does not pass the remote filter may be left out."""
        return SpanScan(self, self.coordinator, spans, most, reverse, remote_filter)

    def replica_of(self, start: bytes, end: bytes, timestamp: Timestamp) -> VersionReader | None:
        """The replica on this machine that has the whole span at a timestamp, but for its pending commits."""
        shard, _, high = self.coordinator.router.part(start, end)
        return shard.reader(timestamp) if start < end == high else None

    async def spans_many(
        self, spans: list[Bounds], most: int, *, reverse: bool = False, remote_filter: RemoteFilter | None = None
    ) -> list[Head]:
        """The first `most` rows of each span, and what is left of it."""
        return await heads(self.open_scan(spans, most, reverse=reverse, remote_filter=remote_filter))

    def scan(
        self, start: bytes, end: bytes, *, reverse: bool = False, limit: int | None = None
    ) -> AsyncGenerator[Chunk]:
        """Chunks of (key, value) of [start, end) in key order, or against it; own writes included."""
        return chunks_of(self.open_scan([(start, end)], limit or UNLIMITED, reverse=reverse), CHUNK_MIN)

    def scan_spans(self, spans: Sequence[Bounds], *, reverse: bool = False) -> AsyncGenerator[Chunk]:
        """Chunks of (key, value) of one span after the other."""
        return chunks_of(self.open_scan(list(spans), reverse=reverse), CHUNK_MAX)

    def scan_index(self, keys: IndexKeys, start: bytes = b"") -> AsyncGenerator[Chunk]:
        """Chunks of all entries of an index, from a key on. The primary index has the rows.

        Among tables with a shard key, it seeks from tenant to tenant, and so reads hardly any row of the others.
        """
        spans = [(max(start, low), high) for low, high in keys.whole() if start < high]
        scan, owns = self.open_scan(spans, reverse=False, remote_filter=filter_of_owner(keys)), keys.owner()
        return chunks_of(scan, CHUNK_MIN) if owns is None else own_chunks(scan, owns)

    def count(self, spans: Sequence[tuple[bytes, bytes]]) -> AsyncGenerator[int]:
        """How many rows there are in the spans, portion by portion; their bounds are prefixes of keys."""
        return count_spans(self, self.coordinator, spans)
