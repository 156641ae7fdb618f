"""Gives each process access to sequence values.

The controller issues all values from its reserves (`sequence_server`). In its own process, taking a value is a function
call. Any other process sends a request (`sequence_client`).

With CACHE 1, values have one cluster-wide order. A process then keeps none except *spares*: values prefetched for a
multi-row statement, which are given back if unused. With a larger CACHE, sessions take their values from a block that
their process keeps (`sequence_cache`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import msgspec

from shardforge.encoding.keys import KeyColumn, key_encoder
from shardforge.rpc.calls import pack, unpack
from shardforge.rpc.peers import PeerGroup
from shardforge.shard.client.client import Shard
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Sequence
from shardforge.sql.catalog.sharing.reserves import RESERVATION_MAX, update_position
from shardforge.sql.catalog.sharing.sequence_cache import SequenceCache, cache_lock
from shardforge.sql.catalog.sharing.sequence_client import SequenceClient
from shardforge.sql.catalog.sharing.sequence_server import (
    OUTDATED,
    Action,
    NotControllerError,
    Request,
    Result,
    SequenceServer,
)
from shardforge.sql.catalog.tablelocks import TableLocks
from shardforge.txn.coordinator import Coordinator
from shardforge.txn.row_locks import Serial
from shardforge.versions import ClusterVersion

if TYPE_CHECKING:
    from shardforge.txn.store import Store

_UNBATCHED_VALUES: Final = 4
"""A statement with an unknown row count first allocates this many values, or cached blocks, one at a time.

After that, each batch is as large as the number of values that it has used so far.
"""
_SPARE_TTL_NS: Final = 200_000_000
"""The age at which spares expire, so that a long statement's values stay close to those of other sessions."""


class SerialKey(msgspec.Struct, frozen=True, array_like=True):
    """Describes how to build a row's key from a sequence value."""

    prefix: bytes
    column: KeyColumn


def may_be_cached(sequence: Sequence) -> bool:
    """Whether other processes may cache the sequence's values.

    This does not depend on the cluster version, because they may have learned of a new version before this process.
    """
    return sequence.cache > 1 and not sequence.temporary_session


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
        self._server = SequenceServer(coordinator)
        self._client: SequenceClient | None = None
        self._cache: SequenceCache | None = None
        self._spares: dict[Spares, None] = {}

    def join(self, store: Store, peers: PeerGroup) -> None:
        """Connect to the cluster membership. Without it, only stored positions can be read."""
        self._store, self._peers = store, peers
        self._server.join(store)
        self._client = SequenceClient(store, peers)
        self._cache = SequenceCache(store.membership, peers.tasks, self._server.reserve_of, self._fetch)
        self._locks.on_writers_barred.append(self._cache.on_writers_barred)
        store.services.leaders.sql.next_key = self._next_key

    def memories(self) -> Iterable[dict[int, Any]]:
        """The maps of reserves and cached blocks, by storage number or oid. Removing an entry only leaves a gap."""
        return self._server.reserves, self._server.temporary, {} if self._cache is None else self._cache.blocks

    @property
    def has_reserves(self) -> bool:
        """Whether this process is or was the controller, and so may have entries for other processes' sequences."""
        return bool(self._server.reserves)

    def _cache_of(self, sequence: Sequence) -> SequenceCache | None:
        """The cache, if the sequence uses it. Release 0.6.0 does not invalidate caches, so it must be gone first."""
        if sequence.cache == 1 or self._store is None:
            return None
        return self._cache if self._store.services.host.gate.allows(ClusterVersion.V0_7) else None

    def lock_for_setval(self, sequence: Sequence) -> int:
        """The key whose lock keeps all processes from fetching values. Release 0.6.0 takes no `cache_lock`."""
        return sequence.id if self._cache_of(sequence) is None else cache_lock(sequence.id)

    # ---- sessions --------------------------------------------------------------------------------

    def take(self, sequence: Sequence) -> int | None:
        """The next value, if it is in this process's memory and no DDL has locked the sequence."""
        if self._locks.bars_writers(sequence.id):
            return None
        if sequence.cache > 1 and (cache := self._cache_of(sequence)) is not None:
            return cache.take(sequence)
        reserve = self._server.reserve_of(sequence)
        if reserve is None or not reserve.count:
            return None
        value = reserve.next
        reserve.next += sequence.increment
        reserve.count -= 1
        return value

    async def next(self, spares: Spares, statement_us: int, sequence: Sequence) -> int:
        """The next value for a session's statement. Raises: 2200H."""
        assert self._peers is not None, "sessions of stale reads allocate nothing"
        cache = self._cache_of(sequence)
        if cache is not None and (value := cache.take(sequence)) is not None:
            return value
        spare, clock = spares.by_storage.get(sequence.storage_id), self._peers.clock
        if spare is not None and (
            spare.statement_us != statement_us or clock.monotonic_ns() - spare.allocated_ns > _SPARE_TTL_NS
        ):
            self._return_spare(spare)
            spare = None
        if self._server.reserve_of(sequence) is not None:
            return (await (self._fetch(sequence, 1) if cache is None else cache.allocate(sequence, 1, 1)))[0]
        if spare is None or not spare.count:
            used, block = 0 if spare is None else spare.used, 1 if cache is None else sequence.cache
            requested = spares.rows or (1 if used < _UNBATCHED_VALUES * block else min(used, RESERVATION_MAX))
            if cache is not None:  # the values stay in the cache, so this spare only counts them
                used += max(requested, block)
                self._store_spare(spares, _Spare(sequence, statement_us, clock.monotonic_ns(), 0, 0, used))
                return (await cache.allocate(sequence, 1, requested))[0]
            first, allocated = await self._fetch(sequence, requested)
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
        if self._store is None or sequence.temporary_session or self._cache_of(sequence) is not None:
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
        if (cache := self._cache_of(sequence)) is not None:
            return await cache.allocate(sequence, wanted, wanted)
        self._return_all_spares(sequence)
        return await self._fetch(sequence, wanted)

    def give_back(self, sequence: Sequence, first: int, values: int) -> asyncio.Future[Any] | None:
        """See `Reserve.give_back`. Returns the future of the controller's reply, if that is another process."""
        source = self._cache_of(sequence) or self._server.reserve_of(sequence)
        if source is None:
            return self._send(Request(0, sequence, Action.GIVE_BACK, first, values))
        source.give_back(sequence, first, values)
        return None

    async def set(self, sequence: Sequence, value: int, *, called: bool) -> None:
        """setval(): the next value is `value`, or the one after it when `called`. Not rolled back.

        Requires: if `may_be_cached`, the `lock_for_setval` in all processes. The request can outlive that lock, if its
        session is cancelled or its process dies. It therefore names the position that it replaces, and has no effect
        once a process has fetched another block.
        """
        self._return_all_spares(sequence)
        if self._cache is not None:  # a temporary sequence takes no such lock
            self._cache.invalidate(sequence.id)
        set_by = () if self._client is None or sequence.temporary_session else self._client.new_set_id()
        result: Result = OUTDATED
        while result == OUTDATED:
            expected = await self._ask(Request(0, sequence, Action.POSITION, 0, 0)) if may_be_cached(sequence) else None
            result = await self._ask(Request(0, sequence, Action.SET, value, int(called), expected, set_by))

    async def position(self, sequence: Sequence) -> codec.Position:
        """The position that `SELECT last_value, is_called` shows.

        Values in a process's cache count as issued, and those that are only reserved do not.
        """
        self._return_all_spares(sequence)
        last, called = await self._ask(Request(0, sequence, Action.POSITION, 0, 0))
        return codec.Position(last, bool(called))

    async def place(self, storage_id: int, position: codec.Position) -> None:
        """Store the initial position of a new storage id."""
        await update_position(self._coordinator, storage_id, lambda _: position)

    # ---- the controller --------------------------------------------------------------------------

    async def _fetch(self, sequence: Sequence, wanted: int) -> Result:
        return await self._ask(Request(0, sequence, Action.ALLOCATE, 0, wanted))

    async def _ask(self, request: Request) -> Result:
        if self._server.reserve_of(request.sequence) is not None:
            with suppress(NotControllerError):
                return await self._server.carry_out(request)
        return await self._send(request)

    def _send(self, request: Request) -> asyncio.Future[Result]:
        assert self._client is not None, "without a membership every sequence is answered here"
        return self._client.send(request)

    def _next_key(self, serial: bytes) -> tuple[int, bytes] | None:
        """Allocate a value of a serial primary key without waiting, and return it with its row's key, or None."""
        sequence, key = unpack(serial, tuple[Sequence, SerialKey])
        value = self.take(sequence) if self._coordinator.holds_lease() else None
        return None if value is None else (value, key_encoder([key.column], key.prefix)((value,)))
