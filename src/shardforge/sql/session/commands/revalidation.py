"""Implements `UPDATE pg_constraint SET convalidated = false`, the only supported write to a catalog table.

Rails uses it to check fixtures: it marks each foreign key as not valid, and then runs VALIDATE CONSTRAINT.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace as replace_fields
from typing import Any

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.sql.catalog.descriptors import Check
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.session.ddl.context import begin_ddl
from shardforge.sql.session.plan_cache.prepared import Prepared
from shardforge.sql.session.preparing.statements import constraints_to_revalidate
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction import read_only


async def run(session: SessionState, prepared: Prepared, params: Sequence[Any]) -> Outcome:
    """Mark the foreign keys and CHECKs that the statement selects as NOT VALID. Raises: 42501, 25006, 0A000."""
    if session.access is not None:
        raise QueryError("permission denied for table pg_constraint", "42501")
    if session.read_only:
        raise read_only.refusal("UPDATE")
    query = constraints_to_revalidate(prepared.node)
    assert query is not None, "checked by the caller"
    statement = replace_fields(prepared.statement, node=query)
    selecting = session.runner.prepare_parsed(statement, prepared.parameter_types, variables=prepared.variables)
    rows, _ = await session.runner.fetch_all(await session.runner.run(selecting, params))
    with session.transaction().as_of_now():
        ddl = Ddl(begin_ddl(session))
        for table_id, oid in rows:
            await _mark(ddl, table_id, oid)
    return Outcome(f"UPDATE {len(rows)}")


async def _mark(ddl: Ddl, table_id: int, oid: int) -> None:
    found = ddl.catalog.table_by_id(table_id)
    constraints: list[ForeignKey | Check] = [] if found is None else [*found.foreign_keys, *found.checks]
    if found is None or all(constraint.oid != oid for constraint in constraints):
        raise unsupported("UPDATE of pg_constraint for constraints other than the foreign keys and CHECKs of tables")
    table = await ddl.lock(found, TableLockMode.SHARE_UPDATE_EXCLUSIVE)
    keys = tuple(replace(key, validated=False) if key.oid == oid else key for key in table.foreign_keys)
    checks = tuple(replace(check, validated=False) if check.oid == oid else check for check in table.checks)
    await ddl.put(replace(table, foreign_keys=keys, checks=checks, version=table.version + 1))
