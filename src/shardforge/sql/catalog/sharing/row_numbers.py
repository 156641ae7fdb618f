"""Allocates the hidden row numbers that key the rows of tables without a primary key.

Each process reserves a block of numbers by advancing a counter in the meta shard, as for a sequence, and hands them out
from memory. Numbers are therefore unique, but may have gaps.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left, bisect_right
from collections.abc import Callable
from typing import Final

from shardforge import limits
from shardforge.encoding.keys import BUCKETS, bucket_boundary, hasher
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.sharing.reserves import update_position
from shardforge.sql.types.oids import INT8
from shardforge.txn.coordinator import Coordinator, Transaction

BLOCK: Final = limits.declare(__name__, "BLOCK", 4096, small=8)
NEAR_ROWS_MAX: Final = 64
"""New rows are steered to a shard that the transaction already writes only until it has written this many keys.

Without a limit, a bulk load would fill a single shard.
"""
_BOUNDARIES: Final = [bucket_boundary(bucket) for bucket in range(BUCKETS + 1)]
_hash_of: Callable[[tuple[int]], int] = hasher([INT8])


class _Block:
    __slots__ = ("end", "next", "reserving", "size")

    def __init__(self) -> None:
        self.next = self.end = 0
        self.size = BLOCK
        """The size of the next block. It grows when numbers are being skipped."""
        self.reserving = asyncio.Lock()


class RowNumbers:
    """The row number blocks of one process. Its numbers for a table only increase."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator
        self.blocks: dict[int, _Block] = {}
        """By storage number. Removing an entry only leaves a gap."""

    def take_rowid(self, storage_id: int, near: Transaction | None = None) -> int | None:
        """The next row number, or None if none is cached.

        Pass `near` for a table that is sharded by the hash of that number. The number is then chosen so that the row
        goes to a shard that the transaction already writes, which keeps further shards out of its commit.
        """
        block = self.blocks.get(storage_id)
        if block is None:
            return None
        if near is not None:
            self._skip_to_written_shard(block, near)
        if block.next == block.end:
            return None
        block.next += 1
        return block.next - 1

    def _skip_to_written_shard(self, block: _Block, transaction: Transaction) -> None:
        written = transaction.writes.values
        if len(written) > NEAR_ROWS_MAX or transaction.streamed is not None:
            return
        for key in written:
            span = self._coordinator.router.shard_of(key).descriptor.span
            first, end = bisect_left(_BOUNDARIES, span.start), bisect_right(_BOUNDARIES, span.end) - 1
            if first < end:  # the shard contains the hash buckets from `first` to `end` entirely
                block.size = BLOCK * BUCKETS // (end - first)
                while (
                    end - first < BUCKETS
                    and block.next < block.end
                    and not first <= _hash_of((block.next,)) >> 10 < end
                ):
                    block.next += 1
                return

    async def _reserve(self, storage_id: int) -> None:
        """Reserve row numbers for `take_rowid`."""
        block = self.blocks.setdefault(storage_id, _Block())
        async with block.reserving:
            if block.next == block.end:
                size = block.size
                block.next = await self.reserve_rowids(storage_id, size)
                block.end = block.next + size

    def forget_rowids(self, storage_id: int) -> None:
        """Discard the cached block, so that the next row number exceeds all that any process has reserved."""
        self.blocks.pop(storage_id, None)

    async def reserve_rowids(self, storage_id: int, count: int) -> int:
        """Reserve `count` consecutive row numbers, and return the first."""

        def advance(position: codec.Position | None) -> codec.Position:
            return codec.Position((0 if position is None else position.last) + count, called=True)

        return (await update_position(self._coordinator, storage_id, advance)).last - count + 1

    async def rowid(self, storage_id: int, near: Transaction | None = None) -> int:
        """Allocate a row number that the table has never used. For `near`, see `take_rowid`."""
        while (number := self.take_rowid(storage_id, near)) is None:
            await self._reserve(storage_id)
        return number

    async def continue_rowids(self, storage_id: int, old_storage_id: int) -> None:
        """Start the row numbers of new storage where those of the storage `old_storage_id` left off."""
        data = await self._coordinator.read_latest(codec.sequence_key(old_storage_id))
        if data is not None:
            await update_position(self._coordinator, storage_id, lambda _: codec.decode_position(data))

    async def continue_rowids_after(self, storage_id: int, last: int) -> None:
        """Start the row numbers of new storage after `last`."""
        await update_position(self._coordinator, storage_id, lambda _: codec.Position(last, called=True))
