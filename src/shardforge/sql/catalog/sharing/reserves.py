"""Durably reserves sequence values in batches, so that most nextval calls can be served from memory.

A reservation advances the sequence's stored position in the meta shard, in a separate small transaction that is never
rolled back. After a crash, the next process to hand out values starts after the last reserved one, so values may be
skipped but none is issued twice. The first reservation has 32 values, the same number that PostgreSQL logs ahead. Later
ones double in size up to `RESERVATION_MAX`. `sequence_server` keeps one `Reserve` per sequence.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError, TransactionError
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Sequence
from shardforge.txn.coordinator import Coordinator, LockStrength, Transaction, WaitPolicy
from shardforge.txn.internal import transact

CACHE_AHEAD: Final = 32
RESERVATION_MAX: Final = 4096
SETVALS_KEPT: Final = 16
"""The number of setval calls whose ids a position keeps. Only a call that is in flight at a failover needs its id."""


def reach(sequence: Sequence, position: codec.Position | None, requested: int) -> tuple[int, int]:
    """The (first value, count) of the next reservation of at most `requested` values, cycling at the bounds.

    Raises: 2200H if the sequence is exhausted and does not cycle.
    """
    if position is None:
        first = sequence.start
    elif not position.called:
        first = position.last
    else:
        first = position.last + sequence.increment
        if not sequence.minimum <= first <= sequence.maximum:
            if not sequence.cycle:
                raise _exhausted_error(sequence)
            first = sequence.minimum if sequence.increment > 0 else sequence.maximum
    if sequence.increment > 0:
        available = (sequence.maximum - first) // sequence.increment + 1
    else:
        available = (first - sequence.minimum) // -sequence.increment + 1
    return first, min(requested, available)


def whole_blocks(sequence: Sequence, values: int) -> int:
    """Round a number of values up to a multiple of the sequence's CACHE."""
    return -(-values // sequence.cache) * sequence.cache


def _initial_position(sequence: Sequence) -> codec.Position:
    return codec.Position(sequence.start, called=False)


def _exhausted_error(sequence: Sequence) -> QueryError:
    which, bound = ("maximum", sequence.maximum) if sequence.increment > 0 else ("minimum", sequence.minimum)
    return QueryError(f'nextval: reached {which} value of sequence "{sequence.name}" ({bound})', "2200H")


async def update_position(
    coordinator: Coordinator, storage_id: int, advance: Callable[[codec.Position | None], codec.Position]
) -> codec.Position:
    """Apply `advance` to the stored position of a storage id, and return the new position."""
    key = codec.sequence_key(storage_id)

    async def write(transaction: Transaction) -> codec.Position:
        transaction.passes_gate = True  # a cluster that takes over from this one must know every value
        [held] = await transaction.lock([key], LockStrength.UPDATE, WaitPolicy.BLOCK)
        position = advance(None if held.value is None else codec.decode_position(held.value))
        transaction.put(key, codec.encode(position))
        return position

    while True:
        try:
            return await transact(coordinator, write)
        except TransactionError as error:
            if error.sqlstate != "40001":  # retry on 40001: the client must not fail because a shard lost our lock
                raise


class Reserve:
    """The reserved values of one sequence: `next`, `next + increment`, ... `count` of them."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator
        self.next = self.count = 0
        self.busy = asyncio.Lock()
        """Callers hold this around the methods that wait, so that values are issued in reservation order."""
        self.answers: dict[int, tuple[int, tuple[int, int]]] = {}
        """The number and result of each process's last request, to deduplicate retries."""
        self._end: int | None = None
        """The last reserved value, as stored.

        It is None before the first reservation and after `set`. `give_back` then does nothing.
        """
        self._batch_size = CACHE_AHEAD
        self._origin: tuple[int, codec.Position] | None = None
        """The first value of the current gapless run of reservations, and the position before it."""

    async def allocate(self, sequence: Sequence, wanted: int) -> tuple[int, int]:
        """Allocate up to `wanted` values, and return (first value, count). Raises: 2200H."""
        if not self.count:
            await self._reserve(sequence, whole_blocks(sequence, max(wanted, self._batch_size)))
            self._batch_size = min(2 * max(wanted, self._batch_size), RESERVATION_MAX)
        return self.take(sequence, wanted)

    def take(self, sequence: Sequence, wanted: int) -> tuple[int, int]:
        """Like `allocate`, but only from the values that are already reserved."""
        first, count = self.next, min(self.count, wanted)
        self.next += count * sequence.increment
        self.count -= count
        return first, count

    async def _reserve(self, sequence: Sequence, wanted: int) -> None:
        first, count, before = 0, 0, _initial_position(sequence)

        def advance(position: codec.Position | None) -> codec.Position:
            nonlocal first, count, before
            before = _initial_position(sequence) if position is None else position
            first, count = reach(sequence, position, wanted)
            return codec.Position(first + (count - 1) * sequence.increment, called=True, set_by=before.set_by)

        self._end = (await update_position(self._coordinator, sequence.storage_id, advance)).last
        if first != self.next or not before.called or self._origin is None:
            self._origin = first, before
        self.next, self.count = first, count

    def give_back(self, sequence: Sequence, first: int, count: int) -> None:
        """Return unused values so that they are issued next, unless another allocation has happened since."""
        if self._end is not None and self.next == first + count * sequence.increment:
            self.next, self.count = first, self.count + count

    async def set(self, sequence: Sequence, position: codec.Position, check_current: Callable[[], None]) -> None:
        """Restart the sequence from a position, unless the call in its `set_by` has already done so.

        `check_current` raises if another reserve may have replaced this one. It runs under the lock of the position's
        row, so a former controller cannot move the position back behind its successor's reservations.
        """

        def restart(stored: codec.Position | None) -> codec.Position:
            check_current()
            stored = stored or _initial_position(sequence)
            if any(call in stored.set_by for call in position.set_by):
                return stored
            return replace(position, set_by=(stored.set_by + position.set_by)[-SETVALS_KEPT:])

        self._origin = None
        self.count, self._end, self._batch_size = 0, None, CACHE_AHEAD
        await update_position(self._coordinator, sequence.storage_id, restart)

    async def position(self, sequence: Sequence) -> codec.Position:
        """The position that `SELECT last_value, is_called` shows. Values that are only reserved count as unissued."""
        if self.count:
            if self._origin is not None and self.next == self._origin[0]:  # all values were given back
                return self._origin[1]
            return codec.Position(self.next - sequence.increment, called=True)
        data = await self._coordinator.read_latest(codec.sequence_key(sequence.storage_id))
        return _initial_position(sequence) if data is None else codec.decode_position(data)
