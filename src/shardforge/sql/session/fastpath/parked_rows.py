"""Statements about one key that are parked while its leader is asked. They need no snapshot, though they wait."""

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
from shardforge.telemetry import ways
from shardforge.txn.coordinator import Transaction, WaitPolicy
from shardforge.txn.locking import note_row, wait_policy


class _ParkedForRow(ParkedCall):
    def __init__(self, session: SessionState, prepared: Prepared, missing: MissingRow, way: str) -> None:
        super().__init__(session, prepared, way)
        self._missing = missing
        self._shard = session.coordinator.router.shard_of(missing.key)
        self._value: bytes | None = None

    def _follow_leader(self) -> None:
        self._shard = self._session.coordinator.router.shard_of(self._missing.key)
        self.send()

    def _note_call(self, awaited: Awaited | None) -> None:
        if awaited is not None:  # else the reply has run, and may have made the next call
            self._awaited = awaited


class ParkedRead(_ParkedForRow):
    """A query of one key. Outside a transaction it holds no table lock."""

    def __init__(self, session: SessionState, prepared: Prepared, missing: MissingRow, query: ShortQuery) -> None:
        super().__init__(session, prepared, missing, ways.PARKED_READ)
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

    def try_outcome(self) -> Outcome | None:
        """Make the result of the row."""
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
        super().__init__(session, prepared, missing, ways.PARKED_CHANGE)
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

    def try_outcome(self) -> Outcome | None:
        """Change the row. If it was deleted meanwhile, its lock has to be free again first."""
        if self._transaction.row_locks.returning is not None:
            return None
        missing = self._missing
        store = InTransaction(missing.context.session, self._transaction, self._change.table)
        rows = self._change.change_locked(store, missing.ctx, missing.key, self._value)
        if rows is not None:
            self._change.count(missing.context.usage, store.is_found, bool(rows))
        return changed_one(self._prepared.kind, self._prepared.columns, rows)

    async def answered(self) -> None:
        """Also wait for what `try_outcome` needs."""
        await super().answered()
        await self._transaction.settle_locks()
