"""Gives each process access to sequence values, which the controller hands out in one cluster-wide order.

The controller is the one process that holds the cluster's control lease. It keeps a `Reserve` per sequence: values that
it has durably reserved and can issue from memory. In the controller's process, taking a value is a function call.

Any other process has at most one request in flight per sequence, and batches the sessions that ask meanwhile into the
next request. It caches no values, except *spares*: values prefetched for a multi-row statement, which are given back if
unused. A temporary sequence is served by its session's process.
"""

from __future__ import annotations

import asyncio
import enum
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from copy import copy
from dataclasses import dataclass
from itertools import count, takewhile
from typing import TYPE_CHECKING, Any, Final

import msgspec

from shardforge.encoding.keys import KeyColumn, key_encoder
from shardforge.errors import ConsensusError, DatabaseError
from shardforge.rpc.calls import Method, pack, unpack
from shardforge.rpc.peers import CALL_SECONDS, PeerGroup
from shardforge.shard.client.client import Shard
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Sequence
from shardforge.sql.catalog.sharing.reserves import RESERVATION_MAX, Reserve, update_position
from shardforge.sql.catalog.tablelocks import TableLocks
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.row_locks import Serial

if TYPE_CHECKING:
    from shardforge.txn.store import Store

_UNBATCHED_VALUES: Final = 4
"""A statement with an unknown row count first allocates this many values one at a time.

After that, each batch is as large as the number of values that it has used so far.
"""
_SPARE_TTL_NS: Final = 200_000_000
"""The age at which spares expire, so that a long statement's values stay close to those of other sessions."""


class _Action(enum.IntEnum):
    ALLOCATE = 1
    GIVE_BACK = 2
    SET = 3
    POSITION = 4


class _Request(msgspec.Struct, frozen=True, array_like=True):
    number: int
    sequence: Sequence
    action: _Action
    value: int
    count: int
    """The number of values to allocate or give back. For SET, and in the reply to POSITION, it holds `is_called`."""


class SerialKey(msgspec.Struct, frozen=True, array_like=True):
    """Describes how to build a row's key from a sequence value."""

    prefix: bytes
    column: KeyColumn


SEQUENCE: Final = Method("catalog.sequence", _Request, tuple[int, int], seconds=CALL_SECONDS)


@dataclass(slots=True)
class _Spare:
    sequence: Sequence
    statement_us: int
    allocated_ns: int
    next: int
    count: int
    used: int = 0


class Spares:
    """The values that one session has prefetched for the rows of its statement."""

    __slots__ = ("by_storage", "rows")

    def __init__(self) -> None:
        self.by_storage: dict[int, _Spare] = {}
        self.rows = 0
        """The number of rows whose defaults are still to be computed, if an INSERT knows it."""


class SequenceStore:
    """One process's access to sequences.

    Except for `take`, callers that allocate or set must hold the sequence's lock.
    """

    def __init__(self, coordinator: Coordinator, locks: TableLocks) -> None:
        self._coordinator = coordinator
        self._locks = locks
        self._store: Store | None = None
        self._peers: PeerGroup | None = None
        self._term = 0
        """The controller term in which `_reserves` were created."""
        self._reserves: dict[int, Reserve] = {}
        self._temporary: dict[int, Reserve] = {}
        self._queues: dict[int, deque[tuple[_Request, asyncio.Future[tuple[int, int]]]]] = {}
        self._spares: dict[Spares, None] = {}
        self._numbers = count(1)

    def join(self, store: Store, peers: PeerGroup) -> None:
        """Connect to the cluster membership. Without it, only stored positions can be read."""
        self._store, self._peers = store, peers
        peers.membership.calls.answer(SEQUENCE, self._on_request)
        store.services.leaders.sql.next_key = self._next_key

    def memories(self) -> Iterable[dict[int, Any]]:
        """The maps that hold the reserves, by storage number. Removing a reserve only leaves a gap in its sequence."""
        return self._reserves, self._temporary

    # ---- sessions --------------------------------------------------------------------------------

    def take(self, sequence: Sequence) -> int | None:
        """The next value, if it is in this process's memory and no DDL has locked the sequence."""
        reserve = self._reserve_of(sequence)
        if reserve is None or not reserve.count or self._locks.bars_writers(sequence.id):
            return None
        value = reserve.next
        reserve.next += sequence.increment
        reserve.count -= 1
        return value

    async def next(self, spares: Spares, statement_us: int, sequence: Sequence) -> int:
        """The next value for a session's statement. Raises: 2200H."""
        assert self._peers is not None, "sessions of stale reads allocate nothing"
        spare, clock = spares.by_storage.get(sequence.storage_id), self._peers.clock
        if spare is not None and (
            spare.statement_us != statement_us or clock.monotonic_ns() - spare.allocated_ns > _SPARE_TTL_NS
        ):
            self._return_spare(spare)
            spare = None
        if self._reserve_of(sequence) is not None:
            return (await self._ask(sequence, _Action.ALLOCATE, 0, 1))[0]
        if spare is None or not spare.count:
            used = 0 if spare is None else spare.used
            requested = spares.rows or (1 if used < _UNBATCHED_VALUES else min(used, RESERVATION_MAX))
            first, allocated = await self._ask(sequence, _Action.ALLOCATE, 0, requested)
            spare = _Spare(sequence, statement_us, clock.monotonic_ns(), first, allocated, used)
            self._store_spare(spares, spare)
        spare.next += sequence.increment
        spare.count -= 1
        spare.used += 1
        return spare.next - sequence.increment

    def allocates_at(self, shard: Shard, spares: Spares, statement_us: int, sequence: Sequence) -> bool:
        """Whether the session's next value must come from a remote controller that also leads `shard`.

        If so, `allocate_with_locks` can fetch the value in the same message as a lock request to that shard.
        """
        if self._store is None or sequence.temporary_session:
            return False
        spare = spares.by_storage.get(sequence.storage_id)
        if spare is not None and (spare.count or spare.statement_us == statement_us):
            return False  # a statement that needs many values fetches them in batches instead
        return shard.local is None and shard.node == self._store.services.controller

    async def allocate_with_locks(
        self,
        spares: Spares,
        statement_us: int,
        shard: Shard,
        key: SerialKey,
        lock: Callable[[Serial], Awaitable[int | None]],
        sequence: Sequence,
    ) -> None:
        """Fetch the value for `next` in the same message as the `lock` request. Requires: `allocates_at`."""
        assert self._peers is not None, "sessions of stale reads allocate nothing"
        value = await lock(Serial(shard, pack((sequence, key))))
        if value is not None:
            self._store_spare(spares, _Spare(sequence, statement_us, self._peers.clock.monotonic_ns(), value, 1))

    def _store_spare(self, spares: Spares, spare: _Spare) -> None:
        spares.by_storage[spare.sequence.storage_id] = spare
        self._spares[spares] = None

    def give_up(self, spares: Spares) -> list[asyncio.Future[Any]]:
        """Give a session's spares back, and return the futures of the controller's replies."""
        replies = [self._return_spare(spare) for spare in spares.by_storage.values()]
        spares.by_storage.clear()
        self._spares.pop(spares, None)
        return [reply for reply in replies if reply is not None]

    def _return_spare(self, spare: _Spare) -> asyncio.Future[Any] | None:
        unused, spare.count, spare.used = spare.count, 0, 0
        return self.give_back(spare.sequence, spare.next, unused) if unused else None

    def _return_all_spares(self, sequence: Sequence) -> None:
        for spares in self._spares:
            if sequence.storage_id in spares.by_storage:
                self._return_spare(spares.by_storage[sequence.storage_id])

    async def allocate(self, sequence: Sequence, wanted: int) -> tuple[int, int]:
        """Allocate up to `wanted` values for one statement, and return (first value, count). Raises: 2200H."""
        self._return_all_spares(sequence)
        return await self._ask(sequence, _Action.ALLOCATE, 0, wanted)

    def give_back(self, sequence: Sequence, first: int, values: int) -> asyncio.Future[Any] | None:
        """See `Reserve.give_back`. Returns the future of the controller's reply, if that is another process."""
        reserve = self._reserve_of(sequence)
        if reserve is None:
            return self._send(_Request(0, sequence, _Action.GIVE_BACK, first, values))
        reserve.give_back(sequence, first, values)
        return None

    async def set(self, sequence: Sequence, value: int, *, called: bool) -> None:
        """setval(): the next value is `value`, or the one after it when `called`. Not rolled back."""
        self._return_all_spares(sequence)
        await self._ask(sequence, _Action.SET, value, int(called))

    async def position(self, sequence: Sequence) -> codec.Position:
        """The position that `SELECT last_value, is_called` shows. Values that are only reserved count as unissued."""
        self._return_all_spares(sequence)
        last, called = await self._ask(sequence, _Action.POSITION, 0, 0)
        return codec.Position(last, bool(called))

    async def place(self, storage_id: int, position: codec.Position) -> None:
        """Store the initial position of a new storage id."""
        await update_position(self._coordinator, storage_id, lambda _: position)

    # ---- requests to the controller --------------------------------------------------------------

    async def _ask(self, sequence: Sequence, action: _Action, value: int, values: int) -> tuple[int, int]:
        request, reserve = _Request(0, sequence, action, value, values), self._reserve_of(sequence)
        if reserve is not None:
            async with reserve.busy:
                result = await _carry_out(reserve, request)
            if self._reserve_of(sequence) is reserve:
                return result
        return await self._send(request)

    def _send(self, request: _Request) -> asyncio.Future[tuple[int, int]]:
        assert self._peers is not None, "without a membership every sequence is answered here"
        future: asyncio.Future[tuple[int, int]] = asyncio.get_running_loop().create_future()
        storage = request.sequence.storage_id
        if storage not in self._queues:
            self._queues[storage] = deque()
            _ = self._peers.tasks.spawn(self._drain_queue(self._peers, storage))
        self._queues[storage].append((request, future))
        return future

    async def _drain_queue(self, peers: PeerGroup, storage: int) -> None:
        queue = self._queues[storage]
        while queue:
            if queue[0][1].cancelled():
                queue.popleft()
                continue
            head = queue[0][0]
            batch = list(takewhile(lambda entry: entry[0].action is _Action.ALLOCATE, queue)) or [queue[0]]
            total = sum(request.count for request, _ in batch)
            request = _Request(next(self._numbers), head.sequence, head.action, head.value, total)
            try:
                value, remaining = await peers.membership.calls.to_controller(SEQUENCE, request)
            except DatabaseError as error:
                for _ in batch:  # values that could not be given back leave a gap
                    _settle(queue.popleft()[1], (0, 0) if head.action is _Action.GIVE_BACK else copy(error))
                continue
            if head.action is not _Action.ALLOCATE:
                _settle(queue.popleft()[1], (value, remaining))
                continue
            while remaining:  # requests that get no value stay queued
                request, future = queue.popleft()
                share = min(request.count, remaining)
                _settle(future, (value, share))
                value, remaining = value + share * head.sequence.increment, remaining - share
        del self._queues[storage]

    # ---- the controller --------------------------------------------------------------------------

    def _reserve_of(self, sequence: Sequence) -> Reserve | None:
        """The reserve of a sequence, or None if this process may not currently hand out its values."""
        store, reserves = self._store, self._temporary
        if store is not None and not sequence.temporary_session:
            term, reserves = store.services.authority.leased_term(), self._reserves
            if not term:
                return None
            if term != self._term:  # another controller may have handed out later values
                self._term = term
                reserves.clear()
        found = reserves.get(sequence.storage_id)
        if found is None:
            found = reserves[sequence.storage_id] = Reserve(self._coordinator)
        return found

    def _next_key(self, serial: bytes) -> tuple[int, bytes] | None:
        """Allocate a value of a serial primary key without waiting, and return it with its row's key, or None."""
        sequence, key = unpack(serial, tuple[Sequence, SerialKey])
        value = self.take(sequence) if self._coordinator.holds_lease() else None
        return None if value is None else (value, key_encoder([key.column], key.prefix)((value,)))

    async def _on_request(self, sender: int, request: _Request) -> tuple[int, int]:
        reserve = self._reserve_of(request.sequence)
        if reserve is not None:
            async with reserve.busy:
                number, result = reserve.answers.get(sender, (0, (0, 0)))
                if number < request.number:
                    result = await _carry_out(reserve, request)
                    reserve.answers[sender] = request.number, result
            if self._reserve_of(request.sequence) is reserve:
                return result
        raise ConsensusError("this process is not the controller")


async def _carry_out(reserve: Reserve, request: _Request) -> tuple[int, int]:
    if request.action is _Action.ALLOCATE:
        return await reserve.allocate(request.sequence, request.count)
    if request.action is _Action.POSITION:
        position = await reserve.position(request.sequence)
        return position.last, int(position.called)
    if request.action is _Action.SET:
        await reserve.set(request.sequence, codec.Position(request.value, bool(request.count)))
    else:
        reserve.give_back(request.sequence, request.value, request.count)
    return 0, 0


def _settle(future: asyncio.Future[tuple[int, int]], outcome: tuple[int, int] | DatabaseError) -> None:
    if future.cancelled():
        return
    if isinstance(outcome, DatabaseError):
        future.set_exception(outcome)
    else:
        future.set_result(outcome)
