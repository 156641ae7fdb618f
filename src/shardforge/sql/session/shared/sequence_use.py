"""Serializes a session's use of a sequence against transactions that change its definition.

ALTER SEQUENCE copies the sequence's position to new storage. If a value were allocated from the old storage after that,
the new storage would return it again. setval on a sequence with cached values excludes other sessions in the same way,
because each process drops its cached values when it grants such a lock.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from shardforge.sql.catalog.descriptors import Sequence
from shardforge.sql.catalog.sequences import defined
from shardforge.sql.catalog.sharing.sequence_service import may_be_cached
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.tablelocks import TableLockMode, TableLocks
from shardforge.sql.session.process import Process


class SequenceUse:
    """Implements `SequenceUser`, the interface through which the catalog's sequences use a session."""

    def __init__(self, process: Process, locks: TableLocks, catalog: Callable[[], CatalogSnapshot]) -> None:
        self._process = process
        self._locks = locks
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
        locks, owner, settings = self._locks, self._process.lock_owner, self._process.settings
        before = owner.held.get(oid, 0)
        await locks.acquire(owner, oid, TableLockMode.ROW_EXCLUSIVE, timeout_ms=settings.lock_timeout_ms)
        try:
            sequence = defined(self, oid)
            if not (sets and may_be_cached(sequence)):
                return await use(sequence)
        finally:
            locks.release(owner, oid, before)  # two sessions that both kept it while they upgrade would deadlock
        held = dict(owner.held)
        try:
            await locks.acquire(owner, oid, TableLockMode.SHARE_ROW_EXCLUSIVE, timeout_ms=settings.lock_timeout_ms)
            return await use(defined(self, oid))
        finally:
            locks.release_since(owner, held)
