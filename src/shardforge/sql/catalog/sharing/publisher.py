"""Commits DDL and statistics, and makes them visible in every process.

1. For DDL, *mark* the catalog in every process, to signal that a commit is pending (rule R9). While it is marked, a
   process cannot assume that its cached definitions are current.
2. Append the changes to the catalog log (`journal`), in the committing transaction.
3. Commit, and install the log entry in this process.
4. Ask the other processes to install the entry, and release the mark.

A session calls `log` before its commit and `committed` after it. Other callers use `commit`, which does all steps.

The mark is a cluster-wide table lock on the pseudo-oid `CATALOG`, and conflicts with nothing. Because it is a lock, it
also reaches processes that join later, and each process installs the commit before it drops the mark.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from shardforge.errors import declared_dead
from shardforge.rpc.calls import NOTHING, Method
from shardforge.rpc.peers import CALL_SECONDS, PeerGroup
from shardforge.scheduler.cleanup import undone_by
from shardforge.sql.catalog.kinds import Change
from shardforge.sql.catalog.sharing import journal
from shardforge.sql.catalog.sharing.journal import Revision
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.catalog.statistics import Renewals
from shardforge.sql.catalog.tablelocks import CATALOG, LockOwner, TableLockMode
from shardforge.txn.coordinator import Transaction

if TYPE_CHECKING:
    from shardforge.sql.catalog.store import CatalogStore

PUBLISHED: Final = Method("catalog.published", int, NOTHING, seconds=CALL_SECONDS)
"""Asks a process to install the log up to a position."""
_ANNOUNCE_INTERVAL_SECONDS: Final = 0.2
"""The interval between background announcements. Each one makes every process replan its statements."""


class Publisher:
    """Publishes the catalog changes of one process."""

    def __init__(self, catalog: CatalogStore, peers: PeerGroup) -> None:
        self._catalog = catalog
        self._peers = peers
        self._unannounced = 0
        """The newest position that the background task must announce, or 0 if the task is not running."""
        peers.membership.calls.answer(PUBLISHED, lambda _sender, position: catalog.reach(position))

    async def commit(
        self, transaction: Transaction, changes: Sequence[Change] = (), statistics: Renewals | None = None
    ) -> None:
        """Commit a transaction that wrote these changes, and wait until every process has the new definitions.

        The work continues if the caller is cancelled. Raises: the errors of a commit, after which the transaction has
        ended.
        """
        await outcome_of(self._peers.tasks.spawn(self._commit(transaction, changes, statistics or {})))

    async def _commit(self, transaction: Transaction, changes: Sequence[Change], statistics: Renewals) -> None:
        owner = LockOwner()
        owner.transaction = transaction.id
        logged: Revision | None = None
        try:
            if changes:
                await undone_by(self._mark(owner), transaction.rollback)
            logged = await undone_by(self._log(transaction, changes, statistics, analyzed=False), transaction.rollback)
            await transaction.commit()
            announcement = self.committed(logged, transaction, awaited=bool(changes))
        finally:
            if transaction.undecided:
                transaction.on_end = partial(self._decided, logged, transaction, owner)
            else:
                self._catalog.locks.release_all(owner)
        if announcement is not None:
            await announcement

    def _decided(self, revision: Revision | None, transaction: Transaction, owner: LockOwner, committed: bool) -> None:
        if committed:
            self.committed(revision, transaction, awaited=False)
        self._catalog.locks.release_all(owner)

    async def log(self, transaction: Transaction, overlay: CatalogSnapshot, owner: LockOwner) -> Revision | None:
        """Log a session's changes as the last step before its commit. Returns None if there are none.

        Also marks the catalog with a lock that `owner` holds, unless only temporary objects changed.
        """
        catalog, changes = self._catalog, overlay.changes
        # Dropping a permanent object takes a lock in every process, which sets `owner.shared`.
        private = not owner.shared and all(
            change.descriptor is None or catalog.is_temporary_here(change.descriptor, overlay) for change in changes
        )
        if changes and not private:
            await self._mark(owner)
        analyzed = {(overlay.database.id, oid): found for oid, found in overlay.statistics.uncommitted.items()}
        return await self._log(transaction, changes, analyzed, analyzed=True)

    async def _mark(self, owner: LockOwner) -> None:
        await self._catalog.locks.acquire(owner, CATALOG, TableLockMode.SHARE)

    async def _log(
        self, transaction: Transaction, changes: Sequence[Change], statistics: Renewals, *, analyzed: bool
    ) -> Revision | None:
        if not changes and not statistics:
            return None
        unseen = self._catalog.take_unseen(changes)
        revision = await journal.append(transaction, Revision(0, changes, statistics, analyzed, unseen))
        await self._catalog.reach(revision.position - 1)  # so that `committed` can install this entry without waiting
        return revision

    def committed(
        self,
        revision: Revision | None,
        transaction: Transaction,
        overlay: CatalogSnapshot | None = None,
        *,
        awaited: bool,
    ) -> asyncio.Task[None] | None:
        """Install a logged commit in this process, and announce it to the others.

        If `awaited`, returns the task that announces it, or None if there is no other process. Otherwise the
        announcement is batched in the background.
        """
        if revision is None:
            return None
        self._catalog.install(revision, transaction.timestamp, overlay)
        if not self._peers.others:
            return None
        if awaited:
            return self._peers.tasks.spawn(self._peers.tell(PUBLISHED, revision.position))
        if not self._unannounced:
            _ = self._peers.tasks.spawn(self._announce_in_background())
        self._unannounced = self._catalog.position
        return None

    async def _announce_in_background(self) -> None:
        announced = 0
        while announced < self._unannounced:
            announced = self._unannounced
            await self._peers.tell(PUBLISHED, announced)
            await self._peers.clock.sleep(_ANNOUNCE_INTERVAL_SECONDS)
        self._unannounced = 0


async def outcome_of(task: asyncio.Task[None]) -> None:
    """Await one of `PeerGroup.tasks`, shielding it from the caller's cancellation. Raises: 57P01 if it was stopped."""
    await asyncio.wait({task})
    if task.cancelled():
        raise declared_dead()
    task.result()
