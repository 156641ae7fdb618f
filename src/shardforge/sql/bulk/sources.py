"""Gives a bulk worker a copy of a table's stored data, for jobs such as index builds and constraint validation.

The worker is a separate process, so it reads files that this module prepares in the node, one per shard (`stored` is
the worker's side). A replica on this machine, whether leader or follower, is copied with a checkpoint, which only
creates hard links. The row versions in any other shard are fetched from its leader in pages and written to a file. The
caller must protect the versions at its timestamp from garbage collection in the meantime.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from shardforge import limits
from shardforge.errors import StorageError
from shardforge.ids import INFINITY, Bounds, Timestamp
from shardforge.shard.calls.messages import MovedError
from shardforge.shard.calls.reads import Close
from shardforge.shard.calls.stored import Portion, ReadPortion
from shardforge.sql.bulk.amounts import amount_in, by_shard
from shardforge.sql.bulk.messages import PAGE_HEAD_BYTES, ShardCopy
from shardforge.sql.bulk.workers import Work
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.storage import mvcc
from shardforge.storage.engine import Pair
from shardforge.storage.files import failure
from shardforge.txn.coordinator import Coordinator

PAGE_PAIRS: Final = limits.declare(__name__, "PAGE_PAIRS", 4096, small=8)
"""Decoding a page, and encoding it for the file, each take about a millisecond."""


async def estimated_rows(coordinator: Coordinator, table: Table, *, enough: int = INFINITY) -> int | None:
    """Estimate a table's row count, stopping at `enough`. Returns None if some of its files are unreadable now."""
    space = IndexSpace(table, table.indexes[0])
    with suppress(StorageError):  # reading the rows would wait for a repair, but an estimate need not
        return (await amount_in(coordinator, space.whole(), space, enough=enough)).rows
    return None


async def engine_copies(
    coordinator: Coordinator,
    table: Table,
    spans: Sequence[Bounds],
    timestamp: Timestamp,
    work: Work,
    fetch_bytes: int = INFINITY,
    *,
    index: Index | None = None,
) -> tuple[ShardCopy, ...]:
    """Copy a table's rows in ascending spans, including all commits up to `timestamp`, which must have been allocated.

    With `index`, its entries are copied instead. The copies stop short of the spans' end once `fetch_bytes` have been
    fetched from other machines. Raises 57P03 or StorageError.
    """
    # Reading a span of an engine also finds the row before it, so a commit on that row matters too.
    table_spans = IndexSpace(table, index or table.indexes[0]).whole()
    copies: list[ShardCopy] = []
    while spans and fetch_bytes > 0:
        shard, parts = next(iter(by_shard(coordinator, spans).items()))
        path, end = work.new_path("copy"), parts[-1][1]
        with suppress(MovedError):
            if not await coordinator.copies.checkpoints.make(shard, table_spans, timestamp, path):
                await shard.ask(Close(timestamp, wait=True, spans=table_spans))
                path = work.new_path("pages")
                end, fetch_bytes = await _fetch(coordinator, parts, work, path, fetch_bytes)
            copies.append(ShardCopy(str(path), parts[0][0], end))
            spans = spans_from(spans, end)
    return tuple(copies)


def spans_from(spans: Sequence[Bounds], key: bytes) -> list[Bounds]:
    """Return the part of the spans from `key` onward."""
    return [(max(start, key), end) for start, end in spans if key < end]


async def _fetch(
    coordinator: Coordinator, spans: Sequence[Bounds], work: Work, path: Path, bytes_left: int
) -> tuple[bytes, int]:
    """Fetch the versions in some spans into a file. Returns the key where they end, and the remaining byte budget.

    Each page is requested from the current leader of its keys, so a leader change does not discard the pages already
    fetched.
    """
    for start, end in spans:
        key, cursor = start, mvcc.versions_of(start, end)[0]
        while key < end:
            shard, _, high = coordinator.router.part(key, end)
            bound = mvcc.versions_of(key, high)[1]
            try:
                page: Portion = await shard.ask(ReadPortion(cursor, bound, PAGE_PAIRS))
            except MovedError:
                continue
            last = mvcc.key_of(page.pairs[-1][0]) if page.more else b""
            if bytes_left <= 0 and last > key:  # keep the versions of one key together
                complete = [pair for pair in page.pairs if mvcc.key_of(pair[0]) != last]
                await work.blocking.run(partial(_append, path, complete))
                return last, 0
            bytes_left -= await work.blocking.run(partial(_append, path, page.pairs))
            key, cursor = (max(key, last), page.pairs[-1][0] + b"\x00") if page.more else (high, bound)
    return spans[-1][1], bytes_left


def _append(path: Path, pairs: Sequence[Pair]) -> int:
    data = msgspec.msgpack.encode(pairs)
    try:
        with path.open("ab") as file:
            file.write(len(data).to_bytes(PAGE_HEAD_BYTES))
            return file.write(data)
    except OSError as error:
        raise failure(error, "store the rows of another node") from error
