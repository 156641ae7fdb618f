"""The locks that keep DDL away from a statement's tables (`plan_cache.tables_used`) while its transaction lasts."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from shardforge.sql.bind.environment import Variables
from shardforge.sql.parse import Statement
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.plan_cache.tables_used import TableUse
from shardforge.sql.session.state import SessionState


async def lock_tables(session: SessionState, uses: Sequence[TableUse]) -> None:
    """Lock what the statement uses. A DDL may have come first."""
    locks, owner = session.instance.catalog.locks, session.lock_owner
    for table, mode, name in uses:
        if not locks.try_acquire(owner, table, mode):
            await locks.acquire(owner, table, mode, timeout_ms=session.settings.lock_timeout_ms, name=name)


async def prepare_locked(
    session: SessionState,
    statement: Statement,
    types: Sequence[int] = (),
    variables: Variables | None = None,
    *,
    part: str | None,
    lifts: bool = True,
) -> Prepared:
    """A query inside another statement, with its tables locked: its columns stay what they are."""
    session.transaction()  # the locks end with it
    while True:
        prepared = session.runner.prepare_part(statement, types, variables, part=part, lifts=lifts)
        await lock_tables(session, prepared.locks)
        if session.is_fresh(prepared):
            return prepared


async def locked(session: SessionState, prepared: Prepared, params: Sequence[Any] | None) -> Prepared:
    """Lock what the statement uses with these values against DDL; prepared again when a DDL came first."""
    while True:
        if prepared.outline is not None:
            prepared = session.runner.with_partitions(prepared, params)
        await lock_tables(session, prepared.locks)
        if not prepared.has_plan or session.is_current(prepared):
            return prepared
        prepared = session.refreshed(prepared)
        session.check_privileges(prepared)
        session.statement_context()  # its functions ask the newer catalog too
