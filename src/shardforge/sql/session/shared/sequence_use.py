"""Serializes a session's use of a sequence against transactions that change its definition.

ALTER SEQUENCE copies the sequence's position to new storage. If a value were allocated from the old storage after that,
the new storage would return it again. A sequence with cached values has a second lock, by which setval empties the
caches of all processes and keeps them from being refilled meanwhile.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from shardforge.sql.catalog.descriptors import Sequence
from shardforge.sql.catalog.sequences import defined
from shardforge.sql.catalog.sharing.sequence_cache import cache_lock
from shardforge.sql.catalog.sharing.sequence_service import may_be_cached
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.session.process import Process


class SequenceUse:
    """Implements `SequenceUser`, the interface through which the catalog's sequences use a session."""

    def __init__(self, process: Process, store: CatalogStore, catalog: Callable[[], CatalogSnapshot]) -> None:
        self._process = process
        self._locks, self._sequences = store.locks, store.sequences
        self._catalog = catalog

    @property
    def statement_us(self) -> int:
        """When the session's statement began, in microseconds since 1970."""
        return self._process.statement_us

    def find(self, oid: int) -> Sequence | None:
        """Return the sequence's current definition in the session's catalog, or None if there is none."""
        return self._catalog().sequence_by_id(oid)

    async def locked[T](self, oid: int, use: Callable[[Sequence], Awaitable[T]], *, sets: bool = False) -> T:
        """Call `use` with the sequence's definition, holding a lock that blocks DDL on it.

        PostgreSQL holds this lock until the transaction ends. Here it is released immediately, since most values are
        allocated without taking it at all.
        """
        locks, owner, timeout_ms = self._locks, self._process.lock_owner, self._process.settings.lock_timeout_ms
        before = owner.held.get(oid, 0)
        # Two calls of setval that both held ROW EXCLUSIVE would deadlock if their second lock is on the sequence too.
        mode = TableLockMode.ACCESS_SHARE if sets else TableLockMode.ROW_EXCLUSIVE
        await locks.acquire(owner, oid, mode, timeout_ms=timeout_ms)
        try:
            sequence = defined(self, oid)
            if not may_be_cached(sequence):
                return await use(sequence)
            return await (self._with_empty_caches if sets else self._with_cache_lock)(sequence, use)
        finally:
            locks.release(owner, oid, before)

    async def _with_cache_lock[T](self, sequence: Sequence, use: Callable[[Sequence], Awaitable[T]]) -> T:
        owner, key, timeout_ms = (
            self._process.lock_owner,
            cache_lock(sequence.id),
            self._process.settings.lock_timeout_ms,
        )
        try:
            await self._locks.acquire(owner, key, TableLockMode.ROW_EXCLUSIVE, timeout_ms=timeout_ms)
            return await use(sequence)
        finally:
            self._locks.release(owner, key, 0)

    async def _with_empty_caches[T](self, sequence: Sequence, use: Callable[[Sequence], Awaitable[T]]) -> T:
        owner, timeout_ms = self._process.lock_owner, self._process.settings.lock_timeout_ms
        key, before = self._sequences.lock_for_setval(sequence), dict(owner.held)
        try:
            await self._locks.acquire(owner, key, TableLockMode.SHARE_ROW_EXCLUSIVE, timeout_ms=timeout_ms)
            return await use(sequence)
        finally:
            self._locks.release_since(owner, before)
