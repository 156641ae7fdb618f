"""Ends a session's transaction: COMMIT, ROLLBACK, and the cleanup after a failed statement.

`SessionState` begins a transaction when a statement needs one. `TransactionControl` ends it, and releases everything
that the session held for it: table locks, advisory locks, cursors, savepoints and local settings.

There are three ways to commit. `try_end` ends a transaction that involves no leader, without waiting. `park_commit`
returns a *parked* commit, which submits the writes and continues from the reply's callback, without an asyncio task.
`commit` handles all other cases.

Invariant: after `fail`, the session is either idle with all transaction resources released, or in a failed transaction
block. A failed block holds only the locks for work that ROLLBACK TO SAVEPOINT could still recover.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any, Final

from shardforge.errors import DatabaseError, TransactionError
from shardforge.scheduler.cleanup import followed_by, undone_by
from shardforge.scheduler.yielding import preemptible, run_to_end
from shardforge.sql.catalog.sharing.journal import Revision
from shardforge.sql.catalog.typenames import has_stored_types, name_types
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.plan_cache.prepared import release_all
from shardforge.sql.session.process import Origin
from shardforge.sql.session.resources.advisory import SessionLocks
from shardforge.sql.session.resources.large_objects import LargeObjects
from shardforge.sql.session.results.cursors import end_cursors
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.results.parked import Parked
from shardforge.sql.session.settings.roles import SESSION
from shardforge.sql.session.settings.values import Settings
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction import commit, on_commit, shared_snapshots
from shardforge.sql.session.transaction.savepoint import Savepoints
from shardforge.sql.session.transaction.timeout import TransactionTimer
from shardforge.txn.commit import CommitProcess
from shardforge.txn.coordinator import Transaction

_COMMITTED: Final = Outcome("COMMIT")
_TRANSACTION_ENDS: Final = {"TRANS_STMT_COMMIT", "TRANS_STMT_ROLLBACK", "TRANS_STMT_ROLLBACK_TO", "TRANS_STMT_PREPARE"}


class TransactionControl(SessionState):
    """A session that can end its transactions. `Session` adds statement execution."""

    def __init__(
        self, instance: Instance, user: str, database: str, secret: bytes, origin: Origin, settings: Settings
    ) -> None:
        process_id = instance.process_ids.take(instance.sessions)
        super().__init__(instance, process_id, user, database, secret, origin, settings)
        self.advisory = SessionLocks(self)
        self.large_objects = LargeObjects(self)
        self.savepoints = Savepoints(self, self.advisory, self.large_objects)
        self.timer = TransactionTimer(self)

    def renew(self, process_id: int, origin: Origin) -> None:
        """Reuse this session for another client, whose process id then identifies its locks."""
        super().renew(process_id, origin)
        self.advisory = SessionLocks(self)
        self.savepoints = Savepoints(self, self.advisory, self.large_objects)

    def discard_all(self) -> None:
        """Run DISCARD ALL, except for closing cursors and dropping temporary objects."""
        release_all(self.prepared)
        if not self.settings.is_initial:
            self.settings.reset(SESSION)
            self.settings.reset_all()
        self.channels.unlisten()
        self.advisory.release_all()
        self.sequences.forget()

    def park_commit(self) -> Parked | None:
        """Return the open transaction's commit as a parked statement, if it only has to submit writes.

        Returns None if there is more to do, or if nothing was written. The caller must then await `commit`.
        """
        transaction = self._transaction
        if transaction is None or not transaction.has_written or not self.commits_plainly:
            return None
        if not self.settings.fast_paths or (self.channels.changed and not self.channels.try_prepare(transaction)):
            return None
        return ParkedCommit(self, transaction)

    def try_end(self, *, committed: bool) -> bool:
        """Commit or roll back without waiting, if no leader and no other process is involved in the transaction.

        Returns False, with nothing changed, if there is more to do. The caller must then await `commit` or `rollback`.
        """
        transaction = self._transaction
        if self.status == "E" or not self.settings.fast_paths or self._needs_async_end():
            return False
        if transaction is not None and not transaction.is_private:
            return False
        if committed and not self.commits_plainly:
            return False
        run_to_end(self._end_private, committed)
        return True

    def _needs_async_end(self) -> bool:
        """Whether ending the transaction closes a cursor, or requires notifying other sessions or processes."""
        if self.cursors or self.overlay is not None or self.advisory.transactional:
            return True
        channels = self.channels
        return channels.changed or bool(channels.deliveries) or self.lock_owner.shared or self._has_pending_releases()

    def _end_private(self, committed: bool) -> None:
        transaction, self._transaction = self._transaction, None
        if transaction is not None:
            self.coordinator.forget(transaction)
            if committed:
                self.has_lasting_effects = self.has_committed = True
                self.instance.telemetry.committed(self.counts)
            else:
                self.instance.telemetry.rolled_back(self.counts)
        self._reset(committed=committed)
        self.advisory.journal.clear()

    def try_conclude(self) -> bool:
        """End the transaction after its parked commit has succeeded.

        Returns False if some remaining step needs waiting. `commit` then does the rest.
        """
        self._reset(committed=True)
        if self.advisory.transactional or self.channels.deliveries or self._has_pending_releases():
            return False
        self.advisory.journal.clear()
        self.has_lasting_effects = self.has_committed = True
        self.instance.telemetry.committed(self.counts)
        return True

    def conclude_lone_change(self) -> None:
        """End the implicit transaction after a shard's leader has committed its single-row write (a `RoutedChange`).

        If a function in the statement has begun a transaction in the session, that transaction ends as usual.
        """
        self.has_lasting_effects = self.has_committed = True
        if self._transaction is None:
            self._reset(committed=True)
            self.instance.telemetry.committed(self.counts)

    async def commit(self, *, midway: bool = False, parked: ParkedCommit | None = None) -> bool:
        """Commit the open transaction and end the block. Returns False if the block had failed and was rolled back.

        With `midway`, the statement continues after the commit, as a procedure does. A cancellation that came too late
        to stop the commit is then raised afterwards. `parked` is given if the commit has already been sent.
        """
        if self.status == "E":
            await self.rollback()
            return False
        transaction, self._transaction = self._transaction if parked is None else parked.transaction, None
        cancelled = False
        logged: Revision | None = None
        failure: BaseException | None = None
        try:
            plain = parked is not None or self.commits_plainly
            if not plain and not await preemptible(on_commit.before_commit(self, transaction)):
                await self._clean_up(committed=False)
                return True
            if transaction is not None:
                if parked is None and self.channels.changed:
                    await self.channels.prepare(transaction)
                if self.overlay is not None:
                    logged = await self.instance.catalog.publisher.log(transaction, self.overlay, self.lock_owner)
                cancelled = await commit.decide(self.instance, transaction, parked)
        except BaseException as error:  # noqa: BLE001 - re-raised below
            failure = error
        if transaction is not None and transaction.undecided:  # also if acknowledged before a quorum has it
            commit.finish_in_background(self, transaction, logged, self.advisory, self.runner.drop_temporary)
        if failure is not None:
            if transaction is not None and isinstance(failure, DatabaseError):
                failure = await undone_by(transaction.cause_of(failure), partial(self._abandon, transaction))
            await self._abandon(transaction)
            raise failure
        announcement = None
        if transaction is not None:
            self.has_lasting_effects = self.has_committed = True
            self.instance.telemetry.committed(self.counts)
            if logged is not None and not transaction.undecided:
                announcement = commit.publish(self, transaction, logged)
        if (await commit.conclude(announcement, self._clean_up) or cancelled) and midway:
            raise asyncio.CancelledError
        return True

    async def _abandon(self, transaction: Transaction | None) -> None:
        """Roll back a transaction that was detached from the session, and release everything held for it.

        The tables are unlocked even if this is cancelled while other processes are releasing the transaction's row
        locks.
        """
        if transaction is None:
            await self._clean_up(committed=False)
        else:
            await followed_by(transaction.rollback(), partial(self._clean_up, committed=False))

    async def rollback(self) -> None:
        """Roll back the open transaction and end the block."""
        transaction, self._transaction = self._transaction, None
        if transaction is not None:
            self.instance.telemetry.rolled_back(self.counts)
        await self._abandon(transaction)

    def _reset(self, *, committed: bool) -> None:
        """Do the part of ending a transaction that never waits. This is idempotent."""
        self.status = "I"
        self.overlay = None
        self.routines.bound = None
        self.keeps_time = self.has_shown_writes = False
        self.savepoints.clear()
        if self.exported:
            shared_snapshots.end_exports(self)
        self._unlock()
        if self.channels.changed:
            self.channels.transaction_ended(committed=committed)
        if self.stale is not None:
            self.stale.ended()
        self.settings.end_transaction(committed=committed)
        if self.settings.transaction_timeout_ms:  # a script or procedure continues with the next transaction
            self.timer.restart()
        if self._context is not None:
            self._context.transaction_ended()
        self.adopt_transaction_defaults()

    async def _clean_up(self, *, committed: bool) -> None:
        """Clean up after a commit or rollback: `_reset`, followed by the steps that may wait."""
        self._reset(committed=committed)
        if self.advisory.transactional:
            await self.advisory.rollback_to(0)
        self.advisory.journal.clear()
        if self.cursors:
            await end_cursors(self.cursors, committed=committed)
        if self.channels.deliveries:
            await self.channels.delivered()
        if self._has_pending_releases():
            await commit.given_back(self)

    def _has_pending_releases(self) -> bool:
        """Whether the session has table locks or unused sequence values to return to other processes."""
        return self.lock_owner.releasing is not None or bool(self.sequences.spares.by_storage)

    def _unlock(self) -> None:
        """Release the tables that the transaction has locked, and close its large objects."""
        if self.lock_owner.held:
            self.instance.catalog.locks.release_all(self.lock_owner)
        if self.large_objects.opened:
            self.large_objects.close_since(frozenset())

    def try_finish_implicit(self) -> bool:
        """Do `finish_implicit` if that needs no waiting. Returns False if the implicit transaction is still open."""
        return not self.has_implicit_transaction or self.try_end(committed=True)

    async def finish_implicit(self) -> None:
        """Commit the implicit transaction, if there is one. A transaction block stays open."""
        if self.has_implicit_transaction:
            await self.commit()

    async def cause_of(self, error: DatabaseError) -> DatabaseError:
        """Return the error to report for a failed statement: `error`, or a loss of row locks that may have caused it.

        Call this before `fail`, which detaches the transaction.
        """
        if has_stored_types(error):
            name_types(error, self.catalog, self.search_path)
        return error if self._transaction is None else await self._transaction.cause_of(error)

    async def fail(self) -> None:
        """Clean up after a statement has failed.

        An implicit transaction is rolled back. A transaction block enters the failed state, in which it accepts only
        ROLLBACK TO or a statement that ends it. Anything that no savepoint can recover is released immediately.
        """
        if self.status == "I":
            await self.rollback()
            return
        failed_before, self.status = self.status == "E", "E"
        if failed_before:
            return
        if self.savepoints:
            await self.savepoints.fail()
            return
        self.timer.stop()
        transaction, self._transaction = self._transaction, None
        if transaction is not None:
            await transaction.rollback()
            self.instance.telemetry.rolled_back(self.counts)
        self._unlock()
        await self.advisory.rollback_to(0)
        await commit.given_back(self)


class ParkedCommit(Parked):
    """A commit that only submits writes. `TransactionControl.commit` takes over if finishing it needs waiting."""

    def __init__(self, session: TransactionControl, transaction: Transaction) -> None:
        super().__init__()
        self._session = session
        self.transaction = transaction
        self._process: CommitProcess | None = None

    def send(self) -> None:
        """Detach the transaction from the session, and start committing it."""
        self._session.take_back(None)
        self._process = self._session.coordinator.commit(self.transaction, self.wake)

    def give_up(self) -> None:
        """Stop retrying the commit. An attempt that is in flight continues."""
        assert self._process is not None, "it was sent"
        self._process.abandon()

    def try_finish(self) -> Outcome | None:
        """End the session's transaction if the commit is decided and nothing else needs waiting.

        A commit that was acknowledged before reaching a quorum must keep its table locks (rule R7), so `finish` handles
        that case.
        """
        return _COMMITTED if self.transaction.committed and run_to_end(self._session.try_conclude) else None

    async def finish(self) -> Outcome | None:
        """End the session's transaction, whether the commit succeeded, failed or is undecided."""
        await self._session.commit(parked=self)
        return _COMMITTED


def check_failed_block(session: SessionState, node: dict[str, Any] | None) -> None:
    """Raise 25P02 in a failed transaction block, unless the statement ends it or rolls back to a savepoint.

    `node` is the statement's parse tree, or None for a request without one, which is always rejected in a failed block.
    """
    if session.status == "E" and (node or {}).get("TransactionStmt", {}).get("kind") not in _TRANSACTION_ENDS:
        message = "current transaction is aborted, commands ignored until end of transaction block"
        raise TransactionError(message, "25P02")
