"""Implements *admission*: the check that a statement's plan matches the rows that it will read (rules R8 and R9).

A statement is admitted when the user may run it, its tables are locked, and its plan was built from the definitions
that match its snapshot. No other module checks these conditions. The general path waits until they hold (`admit`). A
fast path declines if it would have to wait (`try_admit`). At READ COMMITTED a fast path has no snapshot, so it must
check again after every wait for a leader (`is_still_admitted`).

The order of the steps matters:

1. The statement is planned, because the plan lists the tables to lock.
2. The tables are locked.
3. The snapshot is allocated, which brings this process's catalog up to that timestamp (`Transaction.definitions`).
4. If the catalog has changed, the statement is replanned.

A statement that reads at a past timestamp also needs the privileges at that time (`reading/rights.py`). A query that
scans no table takes no snapshot that would update the catalog. It relies instead on the process's lease, during which
no DDL can commit without waiting for this process.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardforge.errors import serialization_failure
from shardforge.sql.execute import ExecContext, Executable
from shardforge.sql.execute.reshaping import ReshapedError
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.reading import as_of, rights
from shardforge.sql.session.reading.definitions import exposes_catalog
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction import older_snapshot, read_only
from shardforge.sql.session.transaction.table_locks import locked, try_lock_tables
from shardforge.txn.coordinator import Isolation, Transaction, WaitPolicy

ALLOCATIONS_MAX: Final = 4
"""Maximum number of snapshots per statement. If DDL commits after each, the last is used with the newer catalog."""


def try_admit(session: SessionState, prepared: Prepared, *, locks_tables: bool) -> ExecContext | None:
    """Admit a statement to a fast path and return its context, or None if that needs waiting. Raises: 42501.

    A query outside a transaction need not lock its tables, as long as no table in this process is locked exclusively.
    """
    catalog, transaction = session.instance.catalog, session.open_transaction
    if catalog.has_pending_ddl() or (session.stale is not None and not session.stale.try_ready()):
        return None
    if session.needs_row_check() or (_scans_nothing(prepared) and not _trusts_catalog(session)):
        return None
    if transaction is not None and 0 < transaction.snapshot < catalog.changed:
        return None  # the plan may have to be adapted to the snapshot (`older_snapshot`)
    if transaction is not None and transaction.names_past and session.overlay is not None:
        return None  # the transaction's own DDL may have granted privileges that the user lacked at that time
    if locks_tables and not try_lock_tables(session, prepared.locks):
        return None
    names = session.names()
    if not session.holds(prepared.dependencies, names):
        return None
    session.check_privileges(prepared, names)
    if session.stale is not None and session.stale.refusal(prepared) is not None:
        return None
    if transaction is not None and _needs_transaction_snapshot(session, transaction):
        transaction.try_snapshot(catalog.changed)
        if not transaction.snapshot:
            return None
    return session.statement_context(names)


def _scans_nothing(prepared: Prepared) -> bool:
    return not (prepared.reads and prepared.locks) and prepared.kind == "select"


def _trusts_catalog(session: SessionState) -> bool:
    """Whether the catalog is known to be as recent as the session's consistency level requires."""
    return session.coordinator.holds_lease() if session.stale is None else session.stale.is_recent()


async def require_recent_catalog(session: SessionState) -> None:
    """Wait until the catalog is as recent as a read of a table would be. Raises: 57P03."""
    if not _trusts_catalog(session):
        await (session.instance.catalog.catch_up() if session.stale is None else session.stale.wait_recent())


def _needs_transaction_snapshot(session: SessionState, transaction: Transaction) -> bool:
    """Whether a transaction above READ COMMITTED has yet to take its snapshot. Even `SELECT 1` takes it."""
    if transaction.isolation is Isolation.READ_COMMITTED or transaction.snapshot:
        return False
    return session.stale is None and not transaction.as_of


async def take_transaction_snapshot(session: SessionState) -> None:
    """Take the snapshot of a transaction above READ COMMITTED, on behalf of a statement without a plan."""
    transaction = session.open_transaction or session.transaction()
    if _needs_transaction_snapshot(session, transaction):
        await transaction.read_timestamp()


def is_still_admitted(session: SessionState) -> bool:
    """Whether a fast path may use a row that it read without a snapshot. DDL may have committed with that row."""
    catalog = session.instance.catalog
    if catalog.locks.exclusive and not session.lock_owner.held:  # DDL does not wait for a query without table locks
        return False
    return catalog.is_in_force() and session.has_same_catalog()


async def admit(
    session: SessionState, prepared: Prepared, context: ExecContext, params: Sequence[Any] | None = None
) -> Prepared:
    """Admit a statement to the general path, and attach the transaction to its context. May replan the statement."""
    session.check_privileges(prepared)
    stale = session.stale
    if stale is not None:
        stale.check(prepared)
    if _scans_nothing(prepared) and not _trusts_catalog(session) and exposes_catalog(prepared, session.catalog):
        await require_recent_catalog(session)
    transaction = context.transaction = session.transaction()
    if stale is None:
        transaction.begin_statement()
    needs_snapshot = _needs_snapshot(session, prepared, transaction)
    if prepared.locks or needs_snapshot or prepared.needs or not session.is_current(prepared):
        prepared = await lock_and_snapshot(session, prepared, transaction, params)
    if stale is not None and prepared.executable is not None:
        prepared = await stale.begin_statement(transaction, prepared, session.refreshed)
        prepared = session.runner.for_values(prepared, params)  # a table may have been partitioned at that time
        session.check_privileges(prepared)
    await session.audit_use(prepared.kind, prepared.needs)
    return prepared


async def lock_and_snapshot(
    session: SessionState, prepared: Prepared, transaction: Transaction, params: Sequence[Any] | None = None
) -> Prepared:
    """Lock the statement's tables, take its snapshot, and return it with a plan that matches that snapshot.

    If `params` are given, a single-row UPDATE in a cluster may lock that row instead of taking a snapshot.
    """
    catalog = session.instance.catalog
    prepared = await locked(session, prepared, params)
    if transaction.names_past:
        prepared = await _admit_historical(session, prepared, transaction, params)
    elif not transaction.snapshot and session.stale is None and _needs_snapshot(session, prepared, transaction):
        if params is not None and await _lock_only_row(session, prepared, transaction, params):
            return prepared
        allocations = 1
        while True:
            snapshot = await transaction.read_timestamp()
            if not session.is_current(prepared):
                prepared = await locked(session, prepared, params)
            if catalog.changed <= snapshot or allocations == ALLOCATIONS_MAX:
                break
            transaction.drop_snapshot()
            allocations += 1
    if session.read_only:
        read_only.check_writes(session, prepared)
    if 0 < transaction.snapshot < catalog.changed and not transaction.as_of:
        prepared = older_snapshot.adapted(session, prepared, transaction.snapshot)
    return prepared


async def _admit_historical(
    session: SessionState, prepared: Prepared, transaction: Transaction, params: Sequence[Any] | None
) -> Prepared:
    """Check a locked statement against the definitions and privileges at the time that it reads."""
    store, past = session.instance.catalog, None
    while True:
        if transaction.as_of:
            timestamp = await transaction.past_timestamp()
            as_of.check_tables(store, session.catalog, prepared, timestamp)
            if prepared.locks and store.changed > timestamp:
                catalog = session.catalog
                former = await store.past.at(catalog, await transaction.read_timestamp())
                as_of.check_names(catalog, former, prepared, session.search_path)
            if prepared.locks:
                await as_of.check_rows(session.instance, transaction)
        if not prepared.locks:
            return prepared
        past = past or await session.past_catalog()
        if session.is_current(prepared):
            break
        prepared = await locked(session, prepared, params)  # DDL committed during the wait
    if past is not None:
        tables = [use.table for use in prepared.locks]
        rights.require(session.reader(), prepared.needs, tables, session.catalog, past, is_past=True)
    return prepared


async def _lock_only_row(
    session: SessionState, prepared: Prepared, transaction: Transaction, params: Sequence[Any]
) -> bool:
    """Lock the only row of an UPDATE instead of taking a snapshot. Returns whether it exists and the plan is valid.

    Acquiring the lock brings the catalog up to the row's timestamp.
    """
    if prepared.executable is None or session.coordinator.is_alone or session.read_only or not transaction.sees_newest:
        return False
    lock = prepared.executable.only_lock(session.context(), params)
    if lock is None:
        return False
    [row] = await transaction.lock([lock[0]], lock[1], WaitPolicy.EXISTING)
    return row.value is not None and session.is_current(prepared)


def _needs_snapshot(session: SessionState, prepared: Prepared, transaction: Transaction) -> bool:
    return prepared.reads or _needs_transaction_snapshot(session, transaction)


class Replanner:
    """Readmits a statement that must be retried with a new snapshot."""

    def __init__(self, session: SessionState, prepared: Prepared, executable: Executable) -> None:
        self.executable = executable
        self.has_other_tables = False
        self._session = session
        self._prepared = prepared
        self._defined = session.instance.catalog.defined

    async def renew(self, transaction: Transaction) -> bool:
        """Take the new snapshot, and return whether DDL has caused the statement to be replanned."""
        if transaction.snapshot:
            return False
        session, before = self._session, self._prepared
        await transaction.read_timestamp()
        if session.instance.catalog.defined == self._defined:
            return False
        transaction.drop_snapshot()
        try:
            self._prepared = await lock_and_snapshot(session, before, transaction)
        except ReshapedError:
            raise serialization_failure(cause="change of a definition") from None
        executable = self._prepared.executable
        if executable is None:  # a rule was created concurrently
            raise serialization_failure(cause="change of a definition")
        self.executable, self._defined = executable, session.instance.catalog.defined
        await session.audit_use(self._prepared.kind, self._prepared.needs)
        self.has_other_tables = self._prepared.locks != before.locks
        return self._prepared is not before
