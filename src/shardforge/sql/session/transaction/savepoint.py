"""Implements savepoints, which record the session state that ROLLBACK TO restores."""

from __future__ import annotations

from dataclasses import dataclass

from shardforge.errors import TransactionError
from shardforge.scheduler.metering import spared
from shardforge.scheduler.yielding import preemptible
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.execute.constraints.deferral import DeferralMark
from shardforge.sql.session.resources.advisory import SessionLocks
from shardforge.sql.session.resources.large_objects import LargeObjects
from shardforge.sql.session.results.cursors import Cursor
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction.commit import given_back


@dataclass(slots=True)
class Savepoint:
    """The state that ROLLBACK TO restores."""

    name: str
    mark: int
    settings: int
    overlay: CatalogSnapshot | None
    deferral: DeferralMark
    channels: tuple[int, int]
    advisory: int
    large_objects: frozenset[int]
    """The large object descriptors that were open."""
    tables: dict[int, int]
    """The table locks that were held."""
    cursors: tuple[Cursor, ...]
    read_only: bool


class Savepoints:
    """The savepoints of one session, oldest first. A reused name shadows the older savepoint."""

    def __init__(self, session: SessionState, advisory: SessionLocks, large_objects: LargeObjects) -> None:
        self._session = session
        self._advisory = advisory
        self._large_objects = large_objects
        self._all: list[Savepoint] = []
        self.rolls_back = False
        """Whether the client's ROLLBACK TO is running, which exempts the statement from its timeout.

        ROLLBACK TO can be slow in this database, and clients do not expect it to time out.
        """

    def __bool__(self) -> bool:
        return bool(self._all)

    def __contains__(self, name: str) -> bool:
        return any(one.name == name for one in self._all)

    def clear(self) -> None:
        """Discard all savepoints, because the transaction has ended."""
        self._all.clear()

    def begin(self, name: str) -> None:
        """SAVEPOINT."""
        session = self._session
        mark = session.transaction().savepoint()
        deferral = session.context().deferral.mark()
        self._all.append(
            Savepoint(
                name,
                mark,
                session.settings.mark(),
                session.overlay,
                deferral,
                session.channels.mark(),
                self._advisory.mark(),
                frozenset(self._large_objects.opened),
                dict(session.lock_owner.held),
                tuple(session.cursors.values()),
                session.settings.reads_only,
            )
        )

    def release(self, name: str) -> None:
        """RELEASE SAVEPOINT: discard it and all later savepoints, but keep their changes. Raises: 3B001."""
        offset = self._find(name)
        self._session.transaction().release(self._all[offset].mark)
        if self._session.settings.reads_only and not self._all[offset].read_only:  # READ ONLY ends with its savepoint
            self._session.settings.set("transaction_read_only", "off", local=True)
        del self._all[offset:]

    async def rollback_to(self, name: str) -> None:
        """ROLLBACK TO SAVEPOINT, which also takes a block out of the failed state. Raises: 3B001."""
        await spared(self._rollback_to(self._find(name)))
        self._session.status = "T"

    async def fail(self) -> None:
        """After a failed statement, roll back to the last savepoint, so that its locks no longer block others."""
        # Removing writes that were already sent to the shards (intents) is slow and may fail, so it is left to ROLLBACK
        # TO.
        if not self._session.transaction().has_streamed_since(self._all[-1].mark):
            await self._rollback_to(len(self._all) - 1)

    async def _rollback_to(self, offset: int) -> None:
        """Undo everything since the savepoint at `offset`, and close the cursors opened since."""
        session, savepoint = self._session, self._all[offset]
        transaction = session.open_transaction
        assert transaction is not None, "a savepoint begins one"
        del self._all[offset + 1 :]
        await preemptible(transaction.rollback_to(savepoint.mark))  # if it is cancelled, the block fails
        self._restore(savepoint)
        self._large_objects.close_since(savepoint.large_objects)
        session.instance.catalog.locks.release_since(session.lock_owner, savepoint.tables)
        await self._advisory.rollback_to(savepoint.advisory)
        if self._session.open_transaction is not None:
            await self._session.open_transaction.row_locks.wait_for_releases()
        for cursor in [one for one in session.cursors.values() if one not in savepoint.cursors]:
            del session.cursors[cursor.name]
            await cursor.close()
        await given_back(session)

    async def undo_keeping_locks(self, name: str) -> None:
        """Undo everything since a savepoint, to retry a statement.

        Locks are kept, so that the same conflict cannot recur.
        """
        savepoint = self._all[self._find(name)]
        await preemptible(self._session.transaction().undo_writes(savepoint.mark))
        self._restore(savepoint)

    def _restore(self, savepoint: Savepoint) -> None:
        session = self._session
        session.settings.rollback_to(savepoint.settings)
        session.overlay = savepoint.overlay
        session.context().deferral.rollback_to(savepoint.deferral)
        session.channels.rollback_to(savepoint.channels)

    def _find(self, name: str) -> int:
        for offset in range(len(self._all) - 1, -1, -1):
            if self._all[offset].name == name:
                return offset
        raise TransactionError(f'savepoint "{name}" does not exist', "3B001")
