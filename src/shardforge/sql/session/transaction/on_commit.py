"""Runs the final steps before a transaction commits: commit keys, held cursors, deferred checks and ON COMMIT.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (PreCommit_on_commit_actions).
"""

from __future__ import annotations

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.privileges import Access
from shardforge.sql.catalog.quoting import quote_qualified
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl import empty_at_commit, execute_ddl
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.replication.storages import finish_journal
from shardforge.sql.execute.fastpath.features import features_of_table
from shardforge.sql.execute.fastpath.shortcuts import EMPTY_BY_DELETE
from shardforge.sql.parse import parse
from shardforge.sql.session.ddl.context import SessionDdl
from shardforge.sql.session.resources import temporary
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction import commit_key
from shardforge.txn.coordinator import Transaction


async def before_commit(session: SessionState, transaction: Transaction | None) -> bool:
    """Run the pre-commit steps. If the commit key is already committed, roll back and return False.

    Raises: 23503 and similar errors, after which the caller must roll the transaction back.
    """
    commit_key.check_used(session, transaction)
    if transaction is not None and await commit_key.committed_before(session, transaction):
        commit_key.check_nothing_shown(session)
        await transaction.rollback()
        return False
    if transaction is None:
        await _hold_cursors(session)
    else:
        await _finish(session, transaction)
        commit_key.record(session, transaction)
    return True


async def _hold_cursors(session: SessionState) -> None:
    for cursor in list(session.cursors.values()):
        if cursor.hold:
            await cursor.materialize()


async def _finish(session: SessionState, transaction: Transaction) -> None:
    """Materialize held cursors, run deferred checks, and apply the ON COMMIT actions."""
    session.take_back(transaction)  # cursors and deferred triggers may run statements
    try:
        await _hold_cursors(session)
        await session.context().before_commit(transaction)
    finally:
        session.take_back(None)
    if session.lock_owner.held or session.overlay is not None:
        schema = temporary.schema_of(session)
        if schema:
            await _apply_on_commit(session, transaction, schema)
    if session.overlay is not None and session.passes_gate:  # internal rewrites change no published value
        with transaction.as_of_now():
            await finish_journal(Ddl(_LastDdl(session, transaction)))


async def _apply_on_commit(session: SessionState, transaction: Transaction, schema_name: str) -> None:
    catalog, locks, fast_paths = session.catalog, session.instance.catalog.locks, session.settings.fast_paths
    schema = catalog.schema_by_name(schema_name)
    assert schema is not None, "checked by the caller"
    tables = [t for t in catalog.relations_of_schema(schema.id) if isinstance(t, Table) and t.on_commit]
    for table in tables:
        if table.on_commit == "delete":
            _check_references(session, table)
    for table in tables:
        name = quote_qualified(schema_name, table.name)
        if table.on_commit == "drop":
            await _run_ddl(session, transaction, f"DROP TABLE IF EXISTS {name} CASCADE")
        elif not locks.holds(session.lock_owner, table.id, TableLockMode.ROW_EXCLUSIVE):
            continue  # nothing was written
        elif session.catalog.table_by_id(table.id) is None or table.partitioning is not None:
            continue  # it was dropped with its parent, or has no rows of its own
        elif transaction.writes.large or not EMPTY_BY_DELETE.allows(features_of_table(table), fast_paths=fast_paths):
            transaction.begin_statement()
            await empty_at_commit(_LastDdl(session, transaction), table)
        else:
            # Unlike TRUNCATE, this changes no descriptor, so cached plans stay valid across transactions.
            prepared = session.runner.prepare(f"DELETE FROM ONLY {name}")
            assert prepared is not None, "a statement"
            assert prepared.executable is not None, "a DELETE is planned"
            context = session.context()
            context.transaction = transaction
            transaction.begin_statement()
            await prepared.executable.run(context, ())


def _check_references(session: SessionState, table: Table) -> None:
    """Raise 0A000 if this ON COMMIT DELETE ROWS table is referenced by a table that keeps its rows."""
    for oid in table.referenced_by:
        other = session.catalog.table_by_id(oid)
        if other is not None and other.on_commit != "delete":
            raise QueryError(
                "unsupported ON COMMIT and foreign key combination",
                "0A000",
                detail=f'Table "{other.name}" references "{table.name}", '
                "but they do not have the same ON COMMIT setting.",
            )


async def _run_ddl(session: SessionState, transaction: Transaction, text: str) -> None:
    """Run DDL in a transaction that is already ending, without sending notices to the client."""
    transaction.begin_statement()
    with temporary.silently(session):
        await execute_ddl(parse(text)[0].node, _LastDdl(session, transaction))


class _LastDdl(SessionDdl):
    def __init__(self, session: SessionState, transaction: Transaction) -> None:
        super().__init__(session)
        self._ending = transaction

    @property
    def transaction(self) -> Transaction:
        """The transaction that is about to commit, which has been detached from the session."""
        return self._ending

    @property
    def access(self) -> Access | None:
        """No restrictions, because the current role need not own the tables that ON COMMIT affects."""
        return None
