"""Keeps a session's use of a sequence apart from the transactions that change its definition.

ALTER SEQUENCE copies the position to a new storage. If the old storage gave out a value after that, the new one would
give it out again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from shardforge.sql.catalog.descriptors import Sequence
from shardforge.sql.catalog.sequences import defined
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.tablelocks import TableLockMode, TableLocks
from shardforge.sql.session.process import Process


class SequenceUse:
    """Gives the catalog's sequences what they need of one session. It implements `SequenceUser`."""

    def __init__(self, process: Process, locks: TableLocks, catalog: Callable[[], CatalogSnapshot]) -> None:
        self._process = process
        self._locks = locks
        self._catalog = catalog

    @property
    def statement_us(self) -> int:
        """When the session's statement began, in microseconds since 1970."""
        return self._process.statement_us

    def find(self, oid: int) -> Sequence | None:
        """Return the sequence as the session's catalog defines it now, or None if there is none."""
        return self._catalog().sequence_by_id(oid)

    async def locked[T](self, oid: int, use: Callable[[Sequence], Awaitable[T]]) -> T:
        """Call `use` with the sequence's definition, under a lock that keeps DDL from changing it.

        PostgreSQL keeps this lock until the transaction ends. Here it is released at once, since most values are taken
        without it.
        """
        locks, owner, settings = self._locks, self._process.lock_owner, self._process.settings
        before = owner.held.get(oid, 0)
        await locks.acquire(owner, oid, TableLockMode.ROW_EXCLUSIVE, timeout_ms=settings.lock_timeout_ms)
        try:
            return await use(defined(self, oid))
        finally:
            locks.release(owner, oid, before)
