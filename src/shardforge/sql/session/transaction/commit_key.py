"""Implements exactly-once commits, which a client requests with `SET LOCAL shardforge.commit_key = '...'`.

The key is an idempotency key. A transaction that commits with a key also writes a record of the key. To *claim* a key
is to lock and read that record, which waits for any earlier attempt that is still in progress.

1. SET LOCAL claims the key (`announce`), so that the client learns of an earlier commit before it runs any statement.
2. COMMIT claims the key too (`committed_before`), because `set_config()` can set a key but cannot wait for a lock.
3. If there is no record, COMMIT writes it (`record`) and commits.
4. If there is a record, the transaction is rolled back, but the client receives COMMIT with a notice (01S00). If the
   client may have seen the transaction's own writes, COMMIT fails instead (2DS00).

Reusing a key for a different transaction is rejected. Reuse is detected when the second transaction writes to a table
that the first did not. Keys are scoped by user and database.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from shardforge.encoding.kept import COMMITTED_BEFORE, NEVER_STORED
from shardforge.encoding.keys import commit_key_record
from shardforge.errors import DatabaseError, QueryError, Reaction, TransactionError
from shardforge.sql.catalog.tablelocks import CATALOG, TableLockMode
from shardforge.sql.session.settings.values import COMMIT_KEY
from shardforge.sql.session.state import SessionState
from shardforge.txn.commit_keys import Committed, KeyRecord, claim, remember
from shardforge.txn.transaction import Transaction


async def announce(session: SessionState) -> None:
    """Claim a key that has just been set, and notify the client if a transaction has already committed with it."""
    key = session.settings.commit_key
    if not key or session.read_only:
        return
    transaction = session.transaction()
    if transaction.read_only:
        return
    found = await claim(transaction, _record_key(session))
    if found is not None:
        session.notice(
            "NOTICE",
            COMMITTED_BEFORE,
            f'a transaction with {COMMIT_KEY} "{key}" has been committed already',
            detail=_when(transaction, found),
            hint="COMMIT will discard this transaction's changes.",
        )


def check_used(session: SessionState, transaction: Transaction | None) -> None:
    """Raise 25P01 if an implicit transaction did nothing but set a key.

    The key ends with that transaction, while the client would assume that it protects the next one.
    """
    if not session.settings.commit_key or session.shares_transaction or session.lock_owner.held:
        return
    if transaction is None or not transaction.has_written:
        message = f"{COMMIT_KEY} was set in a transaction that ends without using a table"
        raise TransactionError(message, "25P01", hint="Set it after BEGIN.")


async def committed_before(session: SessionState, transaction: Transaction) -> bool:
    """At COMMIT, return whether the key is already committed, in which case this transaction must not commit.

    Raises: QueryError 22023 if the key was used by a different transaction.
    """
    key = session.settings.commit_key
    if not key or transaction.read_only:
        return False
    found = await claim(transaction, _record_key(session))
    if found is None:
        return False
    _check_same(session, transaction, key, found)
    session.has_repeated_key = True
    session.notice(
        "NOTICE",
        COMMITTED_BEFORE,
        f'a transaction with {COMMIT_KEY} "{key}" was committed before: this one is discarded',
        detail=_when(transaction, found),
    )
    return True


async def is_failed_duplicate(session: SessionState, error: DatabaseError) -> bool:
    """Whether `error` occurred in a transaction whose key is already committed, so that the work is already done.

    For example, a retried INSERT fails on the row that its first attempt committed. Raises: QueryError 22023 if the key
    was used by a different transaction.
    """
    transaction = session.open_transaction
    if error.reaction is not Reaction.FIX_STATEMENT or transaction is None:
        return False
    return await committed_before(session, transaction)


def check_nothing_shown(session: SessionState) -> None:
    """Raise 2DS00 if the client of a discarded retry has received rows that it would assume were stored."""
    if session.has_shown_writes:
        raise QueryError(
            f'a transaction with {COMMIT_KEY} "{session.settings.commit_key}" was committed before',
            NEVER_STORED,
            detail="This one is discarded, and the values that it has returned may differ from the stored ones.",
            hint="The work is done. Read what was stored, and do not repeat it under another key.",
        )


def record(session: SessionState, transaction: Transaction) -> None:
    """Write the key's record in the transaction. A transaction without writes needs no record."""
    if session.settings.commit_key and transaction.has_written:
        # Tables whose rows were only locked are recorded too, so a retry may write to them.
        remember(transaction, _record_key(session), KeyRecord(_tables_locked(session, TableLockMode.ROW_SHARE)))


def _record_key(session: SessionState) -> bytes:
    return commit_key_record(session.database, session.user, session.settings.commit_key)


def _tables_locked(session: SessionState, min_mode: TableLockMode) -> tuple[int, ...]:
    """List the locked tables. Pseudo-oids are omitted, because a retry of the transaction need not lock the same."""
    held = session.lock_owner.held
    return tuple(sorted(t for t, modes in held.items() if t > CATALOG and modes >= 1 << min_mode))


def _check_same(session: SessionState, transaction: Transaction, key: str, found: Committed) -> None:
    if set(_tables_locked(session, TableLockMode.ROW_EXCLUSIVE)) <= set(found.record.tables):
        return
    raise QueryError(
        f'{COMMIT_KEY} "{key}" belongs to another transaction',
        "22023",
        detail=f"That transaction did not write to all the tables that this one writes to. {_when(transaction, found)}",
        hint="Use a new key for each transaction.",
    )


def _when(transaction: Transaction, found: Committed) -> str:
    time_us = transaction.coordinator.oracle.timeline.time_of(found.timestamp)
    time = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=time_us)
    return f"It was committed at {time.isoformat(sep=' ')} (timestamp {found.timestamp})."
