"""Caches values of the sequences whose CACHE is above 1, so that most nextval calls need no message.

A *block* is a run of values that the controller has issued to this process. All its sessions share it. Three rules keep
a cached value from being returned after the sequence was set or altered:

1. Such a change holds a lock in every process (rule R7): DDL on the sequence, and setval on its `cache_lock`. A process
   drops its block when it grants either lock, and starts no other until the lock is released.
2. A refill writes only to the block that requested it. If that block was dropped meanwhile, the values are lost.
3. A block is used only under the process's lease, because a lock does not wait for a dead process (rule R8).
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from copy import copy
from typing import Final

from shardforge.errors import DatabaseError
from shardforge.scheduler.waiting import Tasks
from shardforge.sql.catalog.descriptors import Sequence
from shardforge.sql.catalog.sharing.publisher import outcome_of
from shardforge.sql.catalog.sharing.reserves import Reserve, whole_blocks
from shardforge.txn.membership import Membership

BLOCKS_MAX: Final = 50_000
"""The number of sequences for which a process caches values. Evicting a block leaves a gap in its sequence."""
_CACHE_LOCKS: Final = 4 << 32
"""The bits above the oid distinguish the kinds of pseudo-oids (see `replicated`)."""


def cache_lock(oid: int) -> int:
    """The pseudo-oid that setval locks against refills. A lock on the sequence would wait for GRANT and COMMENT."""
    return -(_CACHE_LOCKS | oid)


class _Block:
    """The cached values of one sequence: `next`, `next + increment`, ... `count` of them."""

    __slots__ = ("count", "first", "next", "refill", "storage_id", "wanted")

    def __init__(self, storage_id: int) -> None:
        self.storage_id = storage_id
        self.next = self.count = 0
        self.first = 0
        """The value from which this process has received all values up to the end of the block."""
        self.wanted = 0
        """The number of values that the waiting sessions expect to use."""
        self.refill: asyncio.Task[None] | None = None

    def add(self, sequence: Sequence, first: int, count: int) -> None:
        if first == self.next + self.count * sequence.increment:
            self.count += count
        else:
            self.first, self.next, self.count = first, first, count


class SequenceCache:
    """The blocks of one incarnation."""

    def __init__(
        self,
        membership: Membership,
        tasks: Tasks,
        reserve_of: Callable[[Sequence], Reserve | None],
        fetch: Callable[[Sequence, int], Awaitable[tuple[int, int]]],
    ) -> None:
        """`reserve_of` finds a reserve in this process. `fetch` allocates values wherever the reserve is."""
        self.blocks: OrderedDict[int, _Block] = OrderedDict()
        """By the sequence's oid. The block that has gone longest without a refill comes first."""
        self._membership = membership
        self._tasks = tasks
        self._reserve_of = reserve_of
        self._fetch = fetch

    def invalidate(self, oid: int) -> None:
        """Drop the cached values of a sequence, including those that are on their way."""
        self.blocks.pop(oid, None)

    def on_writers_barred(self, key: int) -> None:
        """Invalidate a sequence if `key` is its oid or its `cache_lock`. No other pseudo-oid maps to an oid."""
        self.invalidate(key if key > 0 else -key - _CACHE_LOCKS)

    def take(self, sequence: Sequence) -> int | None:
        """The next value, or None if that needs waiting. Requires: no other transaction blocks its writers."""
        block = self.blocks.get(sequence.id)
        if block is None or block.storage_id != sequence.storage_id or not self._is_trusted(sequence):
            return None
        if not block.count:
            reserve = self._reserve_of(sequence) if block.refill is None else None
            if reserve is None or not reserve.count:
                return None
            block.add(sequence, *reserve.take(sequence, sequence.cache))
        value = block.next
        block.next += sequence.increment
        block.count -= 1
        return value

    async def allocate(self, sequence: Sequence, wanted: int, expected: int) -> tuple[int, int]:
        """Allocate up to `wanted` values, and return (first value, count). A refill covers `expected` values.

        Requires: the sequence's lock and its `cache_lock`. Raises: 2200H; 57P01 or 57P03 without a lease.
        """
        while True:
            if not self._is_trusted(sequence):
                await self._membership.wait()
            block = self._block_of(sequence)
            if block.count:
                first, count = block.next, min(block.count, wanted)
                block.next += count * sequence.increment
                block.count -= count
                return first, count
            if block.refill is None:
                block.refill = self._tasks.spawn(self._refill(sequence, block))
            block.wanted += expected
            try:
                await outcome_of(block.refill)
            except DatabaseError as error:
                raise copy(error) from None  # each session adds its own context
            finally:
                block.wanted -= expected

    def give_back(self, sequence: Sequence, first: int, count: int) -> None:
        """Return unused values so that they are issued next, unless they are not the latest of the current block."""
        block, step = self.blocks.get(sequence.id), sequence.increment
        if block is None or block.storage_id != sequence.storage_id:
            return
        if block.next == first + count * step and (first - block.first) * step >= 0:
            block.next, block.count = first, block.count + count

    def _is_trusted(self, sequence: Sequence) -> bool:
        return self._membership.held() or sequence.temporary_session != 0

    def _block_of(self, sequence: Sequence) -> _Block:
        block = self.blocks.get(sequence.id)
        if block is None or block.storage_id != sequence.storage_id:  # a rollback restores the former storage
            block = self.blocks[sequence.id] = _Block(sequence.storage_id)
        self.blocks.move_to_end(sequence.id)
        if len(self.blocks) > BLOCKS_MAX:
            self.blocks.popitem(last=False)
        return block

    async def _refill(self, sequence: Sequence, block: _Block) -> None:
        """Fetch values for all waiting sessions. This is a task, so that a cancelled session loses no block."""
        try:
            if block.wanted:
                block.add(sequence, *await self._fetch(sequence, whole_blocks(sequence, block.wanted)))
        finally:
            block.refill = None
