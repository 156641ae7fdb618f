"""Rejects rows that were encoded for an outdated table definition, or whose table is not locked (rule R12).

This is a safety check against bugs: such rows could, for example, lack their entries in a new index. Code that passes
rows or files to a transaction also passes the table descriptor that it encoded them with. The check runs at the write
and not at COMMIT, because the transaction's own DDL can legitimately change the table in between. The table lock blocks
other sessions' DDL until the transaction ends.
"""

from __future__ import annotations

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.execute.host import ExecHost


def check_write(session: ExecHost, encoded_for: Table) -> None:
    """Raise XX000 unless the session's transaction may write rows that were encoded for this descriptor."""
    catalog, oid = session.catalog, encoded_for.id
    if catalog.written.get(oid) is not encoded_for:
        check_encoding(encoded_for, catalog.table_by_id(oid))
        catalog.written[oid] = encoded_for
    if not session.lock_owner.may_write(oid) and _is_committed(session, encoded_for):
        raise _refusal(encoded_for, "The transaction has not locked the table.")


def check_encoding(encoded_for: Table, current: Table | None) -> None:
    """Raise XX000 unless rows that were encoded for the first descriptor are valid rows of the second."""
    if current is encoded_for:
        return
    if current is None or _row_format(encoded_for) != _row_format(current) or not _maintains(encoded_for, current):
        raise _refusal(encoded_for, "They were encoded for another version of the table.")


def _row_format(table: Table) -> tuple[object, ...]:
    """Return the parts of a definition that determine a row's key and value.

    Names, grants and comments are excluded, because they can change concurrently with writers.
    """
    columns = [(one.id, one.type_oid, one.typmod, one.domain, one.not_null, one.dropped) for one in table.columns]
    return table.id, table.storage_id, table.sharding, table.layouts, columns


def _maintains(writer: Table, current: Table) -> bool:
    """Whether rows encoded with the descriptor `writer` maintain all indexes and constraints of `current`.

    Only public (fully built) indexes count. A concurrent index build goes through several states, and before each
    change of state waits for the transactions that use the previous one.
    """
    written = {index.number for index in writer.indexes if index.state != "delete_only"}
    needed = {index.number for index in current.indexes if index.state == "public"}
    return needed <= written and _constraints(current) <= _constraints(writer)


def _constraints(table: Table) -> set[int]:
    return {check.oid for check in table.checks} | {key.oid for key in table.foreign_keys}


def _is_committed(session: ExecHost, table: Table) -> bool:
    """Whether the table is visible to other sessions. A table that this transaction created needs no lock."""
    committed = session.instance.catalog.snapshot_of(session.catalog.database.id)
    return committed is not None and committed.table_by_id(table.id) is not None


def _refusal(table: Table, detail: str) -> QueryError:
    return QueryError(f'rows of table "{table.name}" were refused', "XX000", detail=detail)
