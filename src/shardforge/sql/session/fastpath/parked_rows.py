"""Runs single-key statements that need one call to the key's leader, and no snapshot.

The statement is *parked* during the call: it continues from the reply's callback, without an asyncio task. `ParkedRead`
requests the latest version of the row. `ParkedChange` requests the row's lock, and then applies the write in the
session's transaction. Both resend the call if the key has moved.
"""

from __future__ import annotations

from shardforge.errors import DatabaseError
from shardforge.ids import INFINITY
from shardforge.shard.calls.locks import Granted
from shardforge.shard.calls.messages import MovedError
from shardforge.shard.calls.reads import Found, ReadKeys
from shardforge.shard.calls.replies import Awaited
from shardforge.sql.execute.fastpath.onerow import ChangeByKey
from shardforge.sql.execute.fastpath.parameters import MissingRow
from shardforge.sql.execute.fastpath.row_stores import InTransaction
from shardforge.sql.execute.fastpath.short_query import ShortQuery
from shardforge.sql.session.fastpath.parked_call import ParkedCall
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.results.outcome import Outcome, changed_one, selected
from shardforge.sql.session.state import SessionState
from shardforge.telemetry import execution_paths
from shardforge.txn.coordinator import Transaction, WaitPolicy
from shardforge.txn.locking import record_lock_result, wait_policy


class _ParkedForRow(ParkedCall):
    def __init__(self, session: SessionState, prepared: Prepared, missing: MissingRow, path: str) -> None:
        super().__init__(session, prepared, path)
        self._missing = missing
        self._shard = session.coordinator.router.shard_of(missing.key)
        self._value: bytes | None = None

    def _follow_leader(self) -> None:
        self._shard = self._session.coordinator.router.shard_of(self._missing.key)
        self.send()

    def _note_call(self, awaited: Awaited | None) -> None:
        if awaited is not None:  # otherwise the callback already ran, and may have made the next call
            self._awaited = awaited


class ParkedRead(_ParkedForRow):
    """A single-key query. Outside a transaction it holds no table locks."""

    def __init__(self, session: SessionState, prepared: Prepared, missing: MissingRow, query: ShortQuery) -> None:
        super().__init__(session, prepared, missing, execution_paths.PARKED_READ)
        self._query = query

    def send(self) -> None:
        """Request the latest version (rule R2)."""
        self._note_call(self._shard.call(ReadKeys((self._missing.key,), INFINITY), self._found))

    def _found(self, answer: Found | DatabaseError) -> None:
        if isinstance(answer, Found):
            self._value = answer.versions[0][1]
            self.wake()
        elif isinstance(answer, MovedError):
            self._follow_leader()
        else:
            self.wake(answer)

    def try_outcome(self) -> Outcome | None:
        """Build the outcome from the row."""
        missing = self._missing
        rows = self._query.rows_of(missing.context, missing.ctx, missing.key, self._value)
        return selected(self._prepared.columns, rows)


class ParkedChange(_ParkedForRow):
    """An UPDATE or DELETE of one key, at READ COMMITTED."""

    def __init__(
        self,
        session: SessionState,
        prepared: Prepared,
        missing: MissingRow,
        change: ChangeByKey,
        transaction: Transaction,
    ) -> None:
        super().__init__(session, prepared, missing, execution_paths.PARKED_CHANGE)
        self._change = change
        self._transaction = transaction

    def send(self) -> None:
        """Request the row lock. The grant includes the latest version of the row."""
        transaction, key = self._transaction, self._missing.key
        wait = wait_policy(transaction, key, WaitPolicy.EXISTING)
        call = transaction.row_locks.request(transaction, self._shard, key, self._change.strength, wait)
        self._note_call(self._shard.call(call, self._granted))

    def _granted(self, answer: Granted | DatabaseError) -> None:
        """Handle the response to the lock request.

        A granted lock is recorded before any other task runs, so that it is included when the transaction next reclaims
        its locks from a new leader (rule R6).
        """
        transaction, key, strength = self._transaction, self._missing.key, self._change.strength
        if isinstance(answer, Granted):
            row = transaction.row_locks.accept(transaction, self._shard, key, strength, answer)
            if row is None:
                self._follow_leader()
            else:
                self._value = record_lock_result(transaction, key, strength, WaitPolicy.EXISTING, row).value
                self.wake()
        elif isinstance(answer, MovedError):
            self._follow_leader()
        else:
            transaction.row_locks.withdraw(transaction, self._shard, (key,))
            self.wake(answer)

    def give_up(self) -> None:
        """Leave the row's wait queue, or release a lock whose grant is in flight."""
        super().give_up()
        self._transaction.row_locks.withdraw(self._transaction, self._shard, (self._missing.key,))

    def try_outcome(self) -> Outcome | None:
        """Apply the write. If the row was deleted meanwhile, its lock must be released first."""
        if self._transaction.row_locks.returning is not None:
            return None
        missing = self._missing
        store = InTransaction(missing.context.session, self._transaction, self._change.table)
        rows = self._change.change_locked(store, missing.ctx, missing.key, self._value)
        if not rows and self._change.access.discard_guess(missing.key, missing.context.hints, is_found=store.is_found):
            return None
        if rows is not None:
            self._change.count(missing.context.usage, store.is_found, bool(rows))
        return changed_one(self._prepared.kind, self._prepared.columns, rows)

    async def answered(self) -> None:
        """Wait for the response, and for any lock release that `try_outcome` requires."""
        await super().answered()
        await self._transaction.settle_locks()
