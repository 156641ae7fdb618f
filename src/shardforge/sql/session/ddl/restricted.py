"""Implements security-restricted operations, in which a table owner's code runs in another role's session.

Index builds and materialized view refreshes call functions chosen by the owner. These run with the owner's privileges,
and must not leave anything in the session that would later run with the session user's privileges.

Source: PostgreSQL 15, src/backend/utils/init/miscinit.c (SECURITY_RESTRICTED_OPERATION), src/backend/tcop/utility.c.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.privileges import Access
from shardforge.sql.session.state import SessionState

_REFUSED: Final = {
    "ClosePortalStmt": "CLOSE",
    "DeallocateStmt": "DEALLOCATE",
    "DiscardStmt": "DISCARD",
    "ListenStmt": "LISTEN",
    "PrepareStmt": "PREPARE",
    "UnlistenStmt": "UNLISTEN",
}
_WITH_HOLD: Final = 0x20


@contextmanager
def as_owner(session: SessionState, table: Table) -> Iterator[None]:
    """Run code as the table's owner, and undo its SETs afterwards. Raises: 42501 if it deferred a trigger."""
    settings, deferral = session.settings, session.context().deferral
    mark, before, deferred = settings.mark(), settings.restricted, deferral.mark().length
    try:
        settings.restricted = True
        if _only_maintains(session.access, table):  # the user's search path must not redirect the owner's calls
            settings.set("search_path", "pg_catalog, pg_temp", local=True)
        with settings.acting_as(session.catalog.role_by_id(table.owner)):
            session.context()  # resolve names with the owner's privileges
            yield
    finally:
        settings.restricted = before
        settings.rollback_to(mark)
        session.context()
    if deferral.mark().length > deferred:
        raise refusal("fire deferred trigger")


def _only_maintains(access: Access | None, table: Table) -> bool:
    """Whether the user may maintain the table, but owns neither it nor its database."""
    if access is None or access.owns(table) or access.owns(access.catalog.database):
        return False
    return access.maintains(table)


def check_statement(name: str, node: dict[str, Any]) -> None:
    """Raise 42501 for a statement that would change the state of the session."""
    if name in _REFUSED:
        raise refusal(f"execute {_REFUSED[name]}")
    if name == "DeclareCursorStmt" and node.get("options", 0) & _WITH_HOLD:
        raise refusal("create a cursor WITH HOLD")


def refusal(action: str) -> QueryError:
    """Return the error for an action that a security-restricted operation forbids."""
    return QueryError(f"cannot {action} within security-restricted operation", "42501")
