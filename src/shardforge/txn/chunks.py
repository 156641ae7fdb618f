"""Scan helpers for a transaction's reads: iterating over a scan in chunks of rows, and counting rows.

Counting avoids reading values where it can. If a local replica stores the whole key span, and the transaction has no
writes there and does not track its reads, the rows are counted from the storage engine's keys alone.
"""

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
"""Number of keys to count before yielding to the event loop."""


async def chunks_of(scan: Scan, size: int) -> AsyncGenerator[Chunk]:
    """Iterate over a scan in chunks that start at about `size` rows and then grow."""
    with closing(scan):
        while (chunk := await scan.next(size)) is not None:
            yield chunk
            size = min(4 * size, CHUNK_MAX)


async def owned_chunks(scan: Scan, owns: Callable[[bytes], bool]) -> AsyncGenerator[Chunk]:
    """Iterate over a scan, dropping other tables' keys.

    Buffered writes and older leaders can still return such keys.
    """
    with closing(scan):
        while (chunk := await scan.next(CHUNK_MAX)) is not None:
            if own := [pair for pair in chunk if owns(pair[0])]:
                yield own


async def count_spans(
    view: Reader, coordinator: Coordinator, spans: Sequence[tuple[bytes, bytes]]
) -> AsyncGenerator[int]:
    """Count the rows in the spans, yielding partial counts. The span bounds must be key prefixes.

    Where a shard can be read locally, only its keys are read.
    """
    timestamp = await view.read_timestamp()
    coordinator.snapshots.pin(timestamp)
    try:
        for start, end in spans:
            written = view.writes.touches(start, end)
            keys_suffice = view.reads is None and view.streamed is None and not written
            reader = view.replica_of(start, end, timestamp) if keys_suffice else None
            if reader is not None and reader.stores_span(start, end, timestamp):
                with suppress(DamageError):  # the fallback scan below handles corruption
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
    """Count a span's rows from its keys alone. Return None if most keys are old versions, which a scan skips faster."""
    # Any commit that is prewritten from now on gets a timestamp above this reader's.
    engine_keys = reader.readable.keys(*mvcc.versions_of(start, end))
    total, examined, last = 0, 0, b""
    while keys := list(islice(engine_keys, KEYS_A_TURN)):
        count, last = mvcc.count_visible(keys, timestamp, last)
        total, examined = total + count, examined + len(keys)
        if examined > 4 * STEPS * total and len(keys) > STEPS and mvcc.key_of(keys[-STEPS]) == mvcc.key_of(keys[-1]):
            return None
        await yield_now()
    return total
