"""A transaction's scans as asynchronous iterators of chunks, and the count of a span's rows by its keys."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing, closing, suppress
from itertools import islice
from typing import TYPE_CHECKING

from shardforge import limits
from shardforge.ids import Timestamp
from shardforge.scheduler.yielding import yield_now
from shardforge.shard.replica.reader import VersionReader
from shardforge.storage import mvcc
from shardforge.storage.damage import DamageError
from shardforge.storage.version_scan import STEPS
from shardforge.txn.scan import CHUNK_MAX, Chunk, Scan

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator
    from shardforge.txn.reader import Reader

KEYS_A_TURN = limits.declare(__name__, "KEYS_A_TURN", 1024, small=4)
"""Keys that are counted before others run."""


async def chunks_of(scan: Scan, size: int) -> AsyncGenerator[Chunk]:
    """The chunks of a scan, which grow from about `size` rows on."""
    with closing(scan):
        while (chunk := await scan.next(size)) is not None:
            yield chunk
            size = min(4 * size, CHUNK_MAX)


async def own_chunks(scan: Scan, owns: Callable[[bytes], bool]) -> AsyncGenerator[Chunk]:
    """The chunks of a scan without the keys of other tables, which own writes and older leaders still bring."""
    with closing(scan):
        while (chunk := await scan.next(CHUNK_MAX)) is not None:
            if own := [pair for pair in chunk if owns(pair[0])]:
                yield own


async def count_spans(
    view: Reader, coordinator: Coordinator, spans: Sequence[tuple[bytes, bytes]]
) -> AsyncGenerator[int]:
    """How many rows there are in the spans, portion by portion. Their bounds are prefixes of keys.

    Of shards that are read here, only keys are read.
    """
    timestamp = await view.read_timestamp()
    coordinator.snapshots.pin(timestamp)
    try:
        for start, end in spans:
            written = view.writes.touches(start, end)
            alone = view.reads is None and view.streamed is None and not written
            reader = view.replica_of(start, end, timestamp) if alone else None
            if reader is not None and reader.stores_span(start, end, timestamp):
                with suppress(DamageError):  # `scan` knows what to do
                    counted = await _count_keys(reader, start, end, timestamp)
                    if counted is not None:
                        yield counted
                        continue
            async with aclosing(view.scan_spans([(start, end)])) as chunks:
                async for chunk in chunks:
                    yield len(chunk)
    finally:
        coordinator.snapshots.unpin(timestamp)


async def _count_keys(reader: VersionReader, start: bytes, end: bytes, timestamp: Timestamp) -> int | None:
    """The rows of a span, by its keys alone; None where most keys are old versions, which a scan seeks past."""
    # What is prewritten from now on allocates a timestamp above this reader's.
    engine_keys = reader.readable.keys(*mvcc.versions_of(start, end))
    total, looked, last = 0, 0, b""
    while keys := list(islice(engine_keys, KEYS_A_TURN)):
        count, last = mvcc.count_seen(keys, timestamp, last)
        total, looked = total + count, looked + len(keys)
        if looked > 4 * STEPS * total and len(keys) > STEPS and mvcc.key_of(keys[-STEPS]) == mvcc.key_of(keys[-1]):
            return None
        await yield_now()
    return total
