"""Statements about one key that are parked while its leader is asked. They need no snapshot, though they wait.

The row may have been committed together with DDL meanwhile. So a statement goes on only if the catalog is still the one
that it began with, and is not marked (rule R9).
"""

from __future__ import annotations

from shardforge.errors import DatabaseError
from shardforge.ids import INFINITY
from shardforge.shard.calls.messages import Found, Granted, MovedError, ReadKeys
from shardforge.shard.calls.replies import Awaited
from shardforge.sql.execute.fastpath.at_once import AtOnce
from shardforge.sql.execute.fastpath.onerow import ChangeByKey
from shardforge.sql.execute.fastpath.parameters import MissingRow
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.results.outcome import Outcome, changed_one, selected
from shardforge.sql.session.results.parked import Parked
from shardforge.sql.session.state import SessionState
from shardforge.txn.coordinator import Transaction, WaitPolicy
from shardforge.txn.locking import note_row, wait_policy


class _ParkedForRow(Parked):
    def __init__(self, session: SessionState, prepared: Prepared, missing: MissingRow) -> None:
        super().__init__()
        self._session = session
        self._prepared = prepared
        self._missing = missing
        self._shard = session.coordinator.router.shard_of(missing.key)
        self._awaited: Awaited | None = None
        self._value: bytes | None = None

    def _follow_leader(self) -> None:
        self._shard = self._session.coordinator.router.shard_of(self._missing.key)
        self.send()

    def _note_call(self, awaited: Awaited | None) -> None:
        if awaited is not None:  # else the reply has run, and may have made the next call
            self._awaited = awaited

    def give_up(self) -> None:
        if self._awaited is not None:
            self._awaited.give_up()

    def _plan_stands(self) -> bool:
        session = self._session
        return not session.instance.catalog.has_pending_ddl() and session.has_same_catalog()


class ParkedRead(_ParkedForRow):
    """A query of one key. Outside a transaction it holds no table lock."""

    def __init__(self, session: SessionState, prepared: Prepared, missing: MissingRow, query: AtOnce) -> None:
        super().__init__(session, prepared, missing)
        self._query = query

    def send(self) -> None:
        """Ask for the newest version (rule R2)."""
        self._note_call(self._shard.call(ReadKeys((self._missing.key,), INFINITY), self._found))

    def _found(self, answer: Found | DatabaseError) -> None:
        if isinstance(answer, Found):
            self._value = answer.versions[0][1]
            self.wake()
        elif isinstance(answer, MovedError):
            self._follow_leader()
        else:
            self.wake(answer)

    def try_finish(self) -> Outcome | None:
        """Make the result, unless DDL is under way, or this process may have missed some (rule R8)."""
        session, missing = self._session, self._missing
        if session.open_transaction is None and session.instance.catalog.locks.exclusive:
            return None
        if not self._plan_stands() or not session.coordinator.holds_lease():
            return None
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
        super().__init__(session, prepared, missing)
        self._change = change
        self._transaction = transaction

    def send(self) -> None:
        """Ask for the row's lock, which comes with the newest version."""
        transaction, key = self._transaction, self._missing.key
        wait = wait_policy(transaction, key, WaitPolicy.EXISTING)
        call = transaction.row_locks.request(transaction, self._shard, key, self._change.strength, wait)
        self._note_call(self._shard.call(call, self._granted))

    def _granted(self, answer: Granted | DatabaseError) -> None:
        """The lock is noted before anybody else runs, so the next reclaim hears of it (rule R6)."""
        transaction, key, strength = self._transaction, self._missing.key, self._change.strength
        if isinstance(answer, Granted):
            row = transaction.row_locks.accept(transaction, self._shard, key, strength, answer)
            if row is None:
                self._follow_leader()
            else:
                self._value = note_row(transaction, key, strength, WaitPolicy.EXISTING, row).value
                self.wake()
        elif isinstance(answer, MovedError):
            self._follow_leader()
        else:
            transaction.row_locks.withdraw(transaction, self._shard, (key,))
            self.wake(answer)

    def give_up(self) -> None:
        """Leave the row's queue, or give back a lock whose grant is on its way."""
        super().give_up()
        self._transaction.row_locks.withdraw(self._transaction, self._shard, (self._missing.key,))

    def try_finish(self) -> Outcome | None:
        """Change the row. The lock of one that was deleted meanwhile has to be free again first."""
        if self._transaction.row_locks.returning is not None or not self._plan_stands():
            return None
        missing, prepared = self._missing, self._prepared
        rows = self._change.change_locked(missing.context, missing.ctx, missing.key, self._value)
        return changed_one(prepared.kind, prepared.columns, rows)

    async def answered(self) -> None:
        """Also wait for what `try_finish` needs."""
        await super().answered()
        await self._transaction.settle_locks()
