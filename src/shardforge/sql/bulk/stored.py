"""The worker's side of a job that reads stored rows: it reads the shard copies that `sources` made.

A *copy* is either the checkpoint of an engine on this machine, or a file of versions fetched from another node. This
module selects the versions that are visible at a timestamp, and decodes them into blocks of columns.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from itertools import chain, islice
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from shardforge import limits
from shardforge.encoding.keys import prefix_end
from shardforge.ids import Bounds
from shardforge.sql.bulk.messages import PAGE_HEAD_BYTES, READS_A_SEEK, ShardCopy
from shardforge.sql.bulk.stretches import stretches_of
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.storage import mvcc
from shardforge.storage.engine import Pair
from shardforge.storage.rocksdb.checkpoints import open_copy
from shardforge.storage.rows.rowblocks import BlockReader, BlockWriter, Column, Mask, joined, no_rows
from shardforge.storage.rows.versions import Seen, seen_at
from shardforge.storage.sst.long_scans import pairs_between
from shardforge.storage.sst.pairs import Pairs, pairs_of

BLOCK_ROWS: Final = limits.declare(__name__, "BLOCK_ROWS", 1 << 12, small=4)
"""The number of stored rows per read, where they are not read directly from files."""
BLOCK_BYTES: Final = 16 << 20
"""The size at which a block of columns is ended."""
PORTION_ROWS: Final = limits.declare(__name__, "PORTION_ROWS", 2000, small=4)
"""The number of rows per message to the node."""


class Block(NamedTuple):
    """Some columns of adjacent rows."""

    keys: pa.Array
    columns: dict[int, Column]
    last: bytes
    """The last key that was examined."""


def stored_rows(copies: Sequence[ShardCopy], table: Table, timestamp: int, spans: Sequence[Bounds]) -> Generator[Seen]:
    """Yield the versions of a table's rows that are visible at `timestamp`, a few thousand at a time."""
    space = IndexSpace(table, table.indexes[0])
    owns, decided = space.owner(), b""
    for copy in copies:
        with closing(_read_checkpoint(copy, spans, space) if Path(copy.path).is_dir() else _read_pages(copy)) as blocks:
            for pairs in blocks:
                seen = seen_at(pairs, timestamp, decided)
                decided = seen.decided
                if owns is not None:
                    seen = seen.taken([place for place, key in enumerate(seen.keys.to_pylist()) if owns(key)])
                yield seen


def blocks_of(stored: Iterable[Seen], reader: BlockReader, rows: int) -> Iterator[Block]:
    """Decode stored rows into column blocks of at least `rows` rows, which amortizes the fixed cost per block."""
    keys: list[pa.Array] = []
    parts: list[dict[int, Column]] = []
    count = size = 0
    last = b""
    for seen in stored:
        last = seen.last
        count += len(seen.keys) or BLOCK_ROWS  # also end a block amid keys that hold no visible rows
        if len(seen.keys):
            keys.append(seen.keys)
            parts.append(reader.read(seen.rows))
            size += seen.keys.nbytes + sum(column.values.nbytes for column in parts[-1].values())
        if count >= rows or size >= BLOCK_BYTES:
            yield _joined(keys, parts, last)
            keys, parts, count, size = [], [], 0, 0
    if keys:
        yield _joined(keys, parts, last)


def _joined(keys: Sequence[pa.Array], parts: Sequence[dict[int, Column]], last: bytes) -> Block:
    if not keys:
        return Block(pa.array([], pa.binary()), {}, last)
    columns = {attnum: joined([part[attnum] for part in parts]) for attnum in parts[0]}
    return Block(keys[0] if len(keys) == 1 else pa.concat_arrays(keys), columns, last)


def portions(block: Mapping[int, Column], columns: Sequence[tuple[int, int]]) -> Iterator[list[bytes]]:
    """Encode columns as batches of rows for the node, which decodes them with `formulas.widener`."""
    count = len(block[columns[0][0]].values)
    if count:
        rows = BlockWriter([columns]).rows(block, count)
        for start in range(0, count, PORTION_ROWS):
            yield rows[start : start + PORTION_ROWS].to_pylist()


def present(keys: pa.Array, copies: Sequence[ShardCopy], space: IndexSpace, timestamp: int, index_size: int) -> Mask:
    """Return a mask of the distinct `keys` that are visible at `timestamp` in an index of about `index_size` keys.

    The whole index is scanned, unless seeking each key is faster.
    """
    sought = sorted(keys.to_pylist()) if len(keys) * READS_A_SEEK < index_size else None
    found = no_rows(len(keys))
    for copy in copies:
        if not Path(copy.path).is_dir():
            source = _read_pages(copy)
        else:
            source = _read_checkpoint(copy, space.whole(), space) if sought is None else _read_keys(copy, sought)
        with closing(source):
            for visible in _visible_keys(source, timestamp):
                found |= pc.is_in(keys, value_set=visible).to_numpy(zero_copy_only=False)
    return found


def _visible_keys(source: Iterable[Pairs], timestamp: int) -> Iterator[pa.Array]:
    keys: list[pa.Array] = []
    size, decided = 0, b""
    for pairs in source:
        seen = seen_at(pairs, timestamp, decided)
        keys.append(seen.keys)
        size, decided = size + seen.keys.nbytes, seen.decided
        if size >= BLOCK_BYTES:
            yield pa.concat_arrays(keys)
            keys, size = [], 0
    if keys:
        yield pa.concat_arrays(keys)


def _read_keys(copy: ShardCopy, keys: Sequence[bytes]) -> Generator[Pairs]:
    """Yield the versions of the given ascending keys."""
    shard_keys = keys[bisect_left(keys, copy.start) : bisect_left(keys, copy.end)]
    if shard_keys:
        with closing(open_copy(Path(copy.path))) as opened:
            engine = opened.engine
            versions = chain.from_iterable(engine.scan(*mvcc.versions_of(key, prefix_end(key))) for key in shard_keys)
            while pairs := list(islice(versions, BLOCK_ROWS)):
                yield pairs_of(pairs)


def _read_checkpoint(copy: ShardCopy, spans: Sequence[Bounds], space: IndexSpace) -> Generator[Pairs]:
    with closing(open_copy(Path(copy.path))) as opened:
        for start, end in spans:
            low, high = mvcc.versions_of(max(start, copy.start), min(end, copy.end))
            if low >= high:
                continue
            for stretch in [(low, high)] if space.place() is None else stretches_of(opened.engine, space, low, high):
                if stretch == (low, high):
                    yield from pairs_between(opened, low, high, BLOCK_ROWS)
                else:  # reopening the files for each tenant would be slower than reading through the engine
                    yield from map(pairs_of, opened.engine.batches(*stretch, BLOCK_ROWS))


def _read_pages(copy: ShardCopy) -> Generator[Pairs]:
    with Path(copy.path).open("rb") as file:
        while head := file.read(PAGE_HEAD_BYTES):
            if pairs := msgspec.msgpack.decode(file.read(int.from_bytes(head)), type=list[Pair]):
                yield pairs_of(pairs)
