"""Exactly-once commits: what `SET LOCAL shardforge.commit_key = '...'` means to a session.

SET LOCAL claims the key at once, so that an earlier attempt still under way is waited for and its outcome told before
the transaction's own statements run; COMMIT claims it in any case (`set_config` cannot wait) and decides. A
transaction that finds its key committed is rolled back and answered COMMIT, with a notice of SQLSTATE 01S00. If it
may have shown its own writes to the client, its COMMIT fails instead (2DS00).

Another transaction's use of the key is refused: one that writes to a table that the first did not write to. Users and
databases have keys of their own.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from shardforge.encoding.kept import COMMITTED_BEFORE, NEVER_STORED
from shardforge.encoding.keys import commit_key_record
from shardforge.errors import DatabaseError, QueryError, Reaction, TransactionError
from shardforge.ids import Timestamp
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.session.settings.values import COMMIT_KEY
from shardforge.sql.session.state import SessionState
from shardforge.txn.commit_keys import Committed, KeyRecord, claim, remember
from shardforge.txn.transaction import Transaction


async def announce(session: SessionState) -> None:
    """The key has been set: hold it, and say so if a transaction has been committed with it."""
    key = session.settings.commit_key
    if not key or session.read_only:
        return
    transaction = session.transaction()
    if transaction.read_only:
        return
    found = await claim(transaction, _place(session))
    if found is not None:
        session.notice(
            "NOTICE",
            COMMITTED_BEFORE,
            f'a transaction with {COMMIT_KEY} "{key}" has been committed already',
            detail=_when(found.timestamp),
            hint="COMMIT will discard what this one does.",
        )


def check_used(session: SessionState, transaction: Transaction | None) -> None:
    """Raises: 25P01 if a statement outside a block has only set a key. The client takes it for that of the next one."""
    if not session.settings.commit_key or session.shares_transaction or session.lock_owner.held:
        return
    if transaction is None or not transaction.has_written:
        message = f"{COMMIT_KEY} was set in a transaction that ends without using a table"
        raise TransactionError(message, "25P01", hint="Set it after BEGIN.")


async def committed_before(session: SessionState, transaction: Transaction) -> bool:
    """At COMMIT: whether the key's transaction is committed already, so that this one must not be.

    Raises: QueryError 22023 when that was another transaction.
    """
    key = session.settings.commit_key
    if not key or transaction.read_only:
        return False
    found = await claim(transaction, _place(session))
    if found is None:
        return False
    _check_same(session, key, found)
    session.has_repeated_key = True
    session.notice(
        "NOTICE",
        COMMITTED_BEFORE,
        f'a transaction with {COMMIT_KEY} "{key}" was committed before: this one is discarded',
        detail=_when(found.timestamp),
    )
    return True


async def is_failed_repetition(session: SessionState, error: DatabaseError) -> bool:
    """Whether a statement has failed in a transaction that was committed before, as an INSERT of the same key does.

    Raises: QueryError 22023 when that was another transaction.
    """
    transaction = session.open_transaction
    if error.reaction is not Reaction.FIX_STATEMENT or transaction is None:
        return False
    return await committed_before(session, transaction)


def check_nothing_shown(session: SessionState) -> None:
    """Raises: 2DS00 if the client of a repeated transaction has got rows that it would take for stored."""
    if session.has_shown_writes:
        raise QueryError(
            f'a transaction with {COMMIT_KEY} "{session.settings.commit_key}" was committed before',
            NEVER_STORED,
            detail="This one is discarded, and the values that it has returned may differ from the stored ones.",
            hint="The work is done. Read what was stored, and do not repeat it under another key.",
        )


def record(session: SessionState, transaction: Transaction) -> None:
    """Let the key be committed with the transaction; one that has written nothing needs no record."""
    if session.settings.commit_key and transaction.has_written:
        # Tables whose rows were only locked are recorded too, so a retry may write to them.
        remember(transaction, _place(session), KeyRecord(_tables_locked(session, TableLockMode.ROW_SHARE)))


def _place(session: SessionState) -> bytes:
    return commit_key_record(session.database, session.user, session.settings.commit_key)


def _tables_locked(session: SessionState, least: TableLockMode) -> tuple[int, ...]:
    held = session.lock_owner.held
    return tuple(sorted(t for t, modes in held.items() if modes >= 1 << least))


def _check_same(session: SessionState, key: str, found: Committed) -> None:
    if set(_tables_locked(session, TableLockMode.ROW_EXCLUSIVE)) <= set(found.record.tables):
        return
    raise QueryError(
        f'{COMMIT_KEY} "{key}" belongs to another transaction',
        "22023",
        detail=f"That one did not write to all the tables that this one does. {_when(found.timestamp)}",
        hint="Use a new key for each transaction.",
    )


def _when(timestamp: Timestamp) -> str:
    moment = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=timestamp)
    return f"It was committed at {moment.isoformat(sep=' ')} (timestamp {timestamp})."
