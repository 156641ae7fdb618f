"""The worker's side of a job that reads stored rows: it reads the copies that `sources` has made."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

import msgspec

from shardforge.ids import Bounds
from shardforge.sql.bulk.messages import PAGE_HEAD_BYTES, ShardCopy
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.storage import mvcc
from shardforge.storage.engine import Pair
from shardforge.storage.rocksdb.checkpoints import open_copy
from shardforge.storage.rows.versions import Seen, seen_at
from shardforge.storage.sst.long_scans import pairs_between
from shardforge.storage.sst.pairs import Pairs, pairs_of

BLOCK_ROWS: Final = 1 << 12
"""This many stored rows are asked for at once, where they are not read from files."""


def stored_rows(
    copies: Sequence[ShardCopy], table: Table, timestamp: int, spans: Sequence[Bounds]
) -> Generator[Seen, None, None]:
    """The versions of a table's rows that a reader at a timestamp sees, some thousands at a time."""
    owns, decided = IndexSpace(table, table.indexes[0]).owner(), b""
    for copy in copies:
        with closing(_of_engine(copy, spans) if Path(copy.path).is_dir() else _of_pages(copy)) as blocks:
            for pairs in blocks:
                seen = seen_at(pairs, timestamp, decided)
                decided = seen.decided
                if owns is not None:
                    seen = seen.taken([place for place, key in enumerate(seen.keys.to_pylist()) if owns(key)])
                yield seen


def _of_engine(copy: ShardCopy, spans: Sequence[Bounds]) -> Generator[Pairs, None, None]:
    opened = open_copy(Path(copy.path))
    with closing(opened.engine):
        for start, end in spans:
            low, high = mvcc.versions_of(max(start, copy.start), min(end, copy.end))
            if low < high:
                yield from pairs_between(opened, low, high, BLOCK_ROWS)


def _of_pages(copy: ShardCopy) -> Generator[Pairs, None, None]:
    with Path(copy.path).open("rb") as file:
        while head := file.read(PAGE_HEAD_BYTES):
            if pairs := msgspec.msgpack.decode(file.read(int.from_bytes(head)), type=list[Pair]):
                yield pairs_of(pairs)
