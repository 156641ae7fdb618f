"""Rejects the commands that a read-only transaction or a standby cannot run, using PostgreSQL's command names.

Source: PostgreSQL 15, ExecCheckXactReadOnly (execMain.c) and ClassifyUtilityCommandAsReadOnly
(src/backend/tcop/utility.c).
"""

from __future__ import annotations

from collections.abc import Mapping

from shardforge.errors import TransactionError
from shardforge.sql.bind.query.locking import LOCK_CLAUSES
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.parse import Node
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.state import SessionState


def refusal(command: str, hint: str = "") -> TransactionError:
    """Return the error 25006 for a command."""
    return TransactionError(f"cannot execute {command} in a read-only transaction", "25006", hint=hint)


def allows(session: SessionState, statement: Mapping[str, Node]) -> bool:
    """Whether a read-only session may run this statement, which is one of those that `sql.ddl` handles."""
    if "LockStmt" in statement:  # a stale session cannot block other nodes, and a standby's backups must not be blocked
        return not session.in_recovery or int(statement["LockStmt"]["mode"]) <= TableLockMode.ROW_EXCLUSIVE
    return "CheckPointStmt" in statement


def admits(session: SessionState, table: object) -> bool:
    """Return whether a read-only transaction may write to the table, which must be temporary.

    If so, enable the write.
    """
    if session.in_recovery or session.settings.as_of or not (isinstance(table, Table) and table.temporary_session):
        return False
    session.transaction().writes_temporary = True
    return True


def check_writes(session: SessionState, prepared: Prepared) -> None:
    """Raise 25006 for a query that modifies or locks rows of non-temporary tables."""
    written = [use.table for use in prepared.locks if use.mode is not TableLockMode.ACCESS_SHARE]
    if not all(admits(session, session.catalog.table_by_id(table)) for table in written):
        refuse_writes(prepared, session.read_only_hint)


def refuse_writes(prepared: Prepared, hint: str = "") -> None:
    """Raise 25006 for a query that modifies or locks rows."""
    if all(use.mode is TableLockMode.ACCESS_SHARE for use in prepared.locks):
        return
    command = prepared.kind.upper()
    clauses = prepared.parsed().node.get("SelectStmt", {}).get("lockingClause")
    if clauses:
        command += " " + LOCK_CLAUSES[clauses[0]["LockingClause"]["strength"]]
    raise refusal(command, hint)
