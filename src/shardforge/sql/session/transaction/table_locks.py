"""Acquires the locks that block DDL on a statement's tables (`plan_cache.tables_used`) until its transaction ends."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardforge.sql.bind.environment import Variables
from shardforge.sql.catalog.descriptors import FIRST_USER_OID, Table, View
from shardforge.sql.catalog.kinds import Relation
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.parse import Statement
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.plan_cache.tables_used import TableUse
from shardforge.sql.session.state import SessionState

RELEASES_MAX: Final = 8
"""How often `lock_tables` releases a lock to wait for another. After that it keeps its locks, to avoid starvation."""


def _first_blocked(session: SessionState, uses: Sequence[TableUse]) -> TableUse | None:
    """Return the first lock that would block, or None. A single lock is not checked, since it can just be awaited."""
    if len(uses) > 1:
        locks, owner = session.instance.catalog.locks, session.lock_owner
        for use in uses:
            if locks.would_wait(owner, use.table, use.mode):
                return use
    return None


def would_wait(session: SessionState, uses: Sequence[TableUse]) -> bool:
    """Whether acquiring any of these locks would block."""
    locks, owner = session.instance.catalog.locks, session.lock_owner
    for table, mode, _ in uses:  # noqa: SIM110 - a generator costs too much on this path
        if locks.would_wait(owner, table, mode):
            return True
    return False


def _note_written(session: SessionState, uses: Sequence[TableUse]) -> None:
    """Record which of the tables that this transaction has removed from publications are about to be written.

    The write path does not record this, because the tables are no longer published.
    """
    transaction = session.open_transaction
    if transaction is not None and transaction.withdrawn:
        written = [use.table for use in uses if use.mode == TableLockMode.ROW_EXCLUSIVE]
        transaction.written_since_ddl |= transaction.withdrawn.intersection(written)


def try_lock_tables(session: SessionState, uses: Sequence[TableUse]) -> bool:
    """Acquire all of the statement's table locks, or none if that would block."""
    if session.needs_row_check() or _first_blocked(session, uses) is not None:
        return False
    if session.overlay is not None:
        _note_written(session, uses)
    locks, owner = session.instance.catalog.locks, session.lock_owner
    for table, mode, _ in uses:  # noqa: SIM110 - a generator costs too much on this path
        if not locks.try_acquire(owner, table, mode):
            return False
    return True


async def lock_tables(session: SessionState, uses: Sequence[TableUse]) -> None:
    """Acquire the statement's table locks. DDL may commit during the wait.

    DDL locks its tables in arbitrary order. To avoid deadlocks, this releases a lock that it has waited for if another
    one would block too, up to `RELEASES_MAX` times.
    """
    if session.needs_row_check() and any(use.table >= FIRST_USER_OID for use in uses):
        await session.check_rows()
    if session.overlay is not None:
        _note_written(session, uses)
    locks, owner, timeout_ms = session.instance.catalog.locks, session.lock_owner, session.settings.lock_timeout_ms
    blocked, releases = _first_blocked(session, uses), 0
    while blocked is not None and releases < RELEASES_MAX:
        table, mode, name = blocked
        before = owner.held.get(table, 0)
        await locks.acquire(owner, table, mode, timeout_ms=timeout_ms, name=name)
        blocked = _first_blocked(session, uses)
        if blocked is not None:
            locks.release(owner, table, before)
            releases += 1
    for table, mode, name in uses:
        if not locks.try_acquire(owner, table, mode):
            await locks.acquire(owner, table, mode, timeout_ms=timeout_ms, name=name)


async def lock_relation(session: SessionState, schema: str | None, name: str, mode: TableLockMode) -> Relation | None:
    """Lock the table or view with this name, and return its definition. The name is resolved again after any wait.

    Callers that use part of a definition outside a plan must read it here, because only plans are rebuilt after a wait
    (rule R12). Other kinds of relation are returned without a lock. Raises: 3F000, 55P03, 40P01.
    """
    session.transaction()  # the lock is released when the transaction ends
    locks, owner = session.instance.catalog.locks, session.lock_owner
    found = session.catalog.relation(schema, name, session.search_path)
    while isinstance(found, Table | View):
        oid, before = found.id, owner.held.get(found.id, 0)
        await lock_tables(session, [TableUse(oid, mode, found.name)])
        found = session.catalog.relation(schema, name, session.search_path)
        if isinstance(found, Table | View) and found.id == oid:
            break
        locks.release(owner, oid, before)
    return found


async def prepare_locked(
    session: SessionState,
    statement: Statement,
    types: Sequence[int] = (),
    variables: Variables | None = None,
    *,
    part: str | None,
    lifts: bool = True,
) -> Prepared:
    """Prepare a nested query and lock its tables, so that its result columns cannot change."""
    session.transaction()  # the locks are released when the transaction ends
    while True:
        prepared = session.runner.prepare_part(statement, types, variables, part=part, lifts=lifts)
        await lock_tables(session, prepared.locks)
        if session.is_fresh(prepared):
            return prepared


async def locked(session: SessionState, prepared: Prepared, params: Sequence[Any] | None) -> Prepared:
    """Lock the tables that the statement uses with these values, and replan it if DDL committed first."""
    while True:
        if prepared.outline is not None or (prepared.executable is not None and prepared.executable.guards is not None):
            prepared = session.runner.for_values(prepared, params)
        await lock_tables(session, prepared.locks)
        if not prepared.has_plan or session.is_current(prepared):
            return prepared
        prepared = session.refreshed(prepared)
        session.check_privileges(prepared)
        session.statement_context()  # its functions must see the newer catalog too
