"""Defines `Reader`, the interface through which queries read rows.

Read-only operators use nothing else of a transaction.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Callable, Sequence
from typing import TYPE_CHECKING

from shardforge.ids import Bounds, Timestamp
from shardforge.shard.client.client import Shard
from shardforge.shard.replica.reader import VersionReader
from shardforge.storage.past_damage import Gap
from shardforge.txn.bulk.streamed import Streamed
from shardforge.txn.chunks import chunks_of, count_spans, owned_chunks
from shardforge.txn.remote_filter import IndexKeys, RemoteFilter, filter_of_owner
from shardforge.txn.rows import ReadSet
from shardforge.txn.scan import CHUNK_MAX, CHUNK_MIN, UNLIMITED, Chunk, Head, Scan, heads
from shardforge.txn.spans import SpanScan
from shardforge.txn.writes import WriteBuffer

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator


class Reader(ABC):
    """Reads committed versions, overlaid with the session's own writes.

    This is a base class rather than a protocol, because compiled code calls methods of a base class faster.
    """

    def __init__(self, coordinator: Coordinator) -> None:
        self.coordinator = coordinator
        self.snapshot = Timestamp(0)
        """The read timestamp, or 0 until the next read allocates one."""
        self.writes = WriteBuffer(coordinator.memory)
        self.streamed: Streamed | None = None
        """The writes that a large transaction has streamed to its shards."""
        self.reads: ReadSet | None = None
        """The keys and spans that were read, if COMMIT has to validate them."""
        self.passes_gap: Callable[[Gap], None] | None = None
        """If set, reads skip corrupt files and report each range of missing rows to this callback."""
        self.missing: Shard | None = None
        """The last shard that a read had to wait for.

        If a query that must not wait gives up with DeclinedError, the caller can prepare this machine's replica of that
        shard for reading.
        """

    @abstractmethod
    async def read_timestamp(self) -> Timestamp:
        """Return the snapshot, allocating one first if there is none."""

    @abstractmethod
    async def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`."""

    @abstractmethod
    async def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the values of `keys`, in order."""

    def open_scan(
        self, spans: list[Bounds], most: int = UNLIMITED, *, reverse: bool, remote_filter: RemoteFilter | None = None
    ) -> Scan:
        """Open a scan of the spans that includes own writes. Rows that fail the remote filter may be omitted."""
        return SpanScan(self, self.coordinator, spans, most, reverse, remote_filter)

    def replica_of(self, start: bytes, end: bytes, timestamp: Timestamp) -> VersionReader | None:
        """Return the replica on this machine that has the whole span at a timestamp, except for pending commits."""
        shard, _, high = self.coordinator.router.part(start, end)
        return shard.reader(timestamp) if start < end == high else None

    async def spans_many(
        self, spans: list[Bounds], most: int, *, reverse: bool = False, remote_filter: RemoteFilter | None = None
    ) -> list[Head]:
        """Return the first `most` rows of each span, and the span's unread remainder."""
        return await heads(self.open_scan(spans, most, reverse=reverse, remote_filter=remote_filter))

    def scan(
        self, start: bytes, end: bytes, *, reverse: bool = False, limit: int | None = None
    ) -> AsyncGenerator[Chunk]:
        """Iterate over [start, end) in chunks of (key, value), forwards or in reverse, including own writes."""
        return chunks_of(self.open_scan([(start, end)], limit or UNLIMITED, reverse=reverse), CHUNK_MIN)

    def scan_spans(self, spans: Sequence[Bounds], *, reverse: bool = False) -> AsyncGenerator[Chunk]:
        """Iterate over the spans one after another, in chunks of (key, value)."""
        return chunks_of(self.open_scan(list(spans), reverse=reverse), CHUNK_MAX)

    def scan_index(self, keys: IndexKeys, start: bytes = b"") -> AsyncGenerator[Chunk]:
        """Iterate over an index's entries in chunks, from `start` on. The primary index holds the rows.

        Tables with a shard key are interleaved by tenant. The scan skips other tables' rows, and the tenants in which
        the index has no entries (`storage.vacancies`).
        """
        spans = [(max(start, low), high) for low, high in keys.whole() if start < high]
        scan, owns = self.open_scan(spans, reverse=False, remote_filter=filter_of_owner(keys)), keys.owner()
        return chunks_of(scan, CHUNK_MIN) if owns is None else owned_chunks(scan, owns)

    def count(self, spans: Sequence[tuple[bytes, bytes]]) -> AsyncGenerator[int]:
        """Count the rows in the spans, yielding partial counts. The span bounds must be key prefixes."""
        return count_spans(self, self.coordinator, spans)
