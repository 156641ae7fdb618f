"""A session's turn at a sequence, between the transactions that change its definition.

ALTER SEQUENCE copies the position to a new storage. A value that the old one gave after that would come twice.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from shardforge.sql.catalog.descriptors import Sequence
from shardforge.sql.catalog.sequences import defined
from shardforge.sql.catalog.tablelocks import TableLockMode

if TYPE_CHECKING:
    from shardforge.sql.session.session import Session


class SequenceUse:
    """See `SequenceUser`."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def find(self, oid: int) -> Sequence | None:
        """See `SequenceUser`."""
        return self._session.catalog.sequence_by_id(oid)

    async def locked(self, oid: int, use: Callable[[Sequence], Awaitable[None]]) -> None:
        """See `SequenceUser`.

        PostgreSQL keeps the lock. Here it is given back at once: a client of another node may have no transaction yet.
        """
        session = self._session
        locks, owner = session.instance.catalog.locks, session.lock_owner
        before = owner.held.get(oid, 0)
        await locks.acquire(owner, oid, TableLockMode.ROW_EXCLUSIVE, timeout_ms=session.settings.lock_timeout_ms)
        try:
            await use(defined(self, oid))
        finally:
            locks.release(owner, oid, before)
