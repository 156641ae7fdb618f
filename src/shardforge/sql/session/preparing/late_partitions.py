"""Plans and locks a partition when an INSERT or COPY routes its first row there.

The lock is acquired after the statement's snapshot was taken. That is safe, because the statement reads nothing from
that partition at its snapshot (`execute/partition_choice.py`), and rows are always written using the latest
definitions.
"""

from __future__ import annotations

from typing import NamedTuple

from shardforge.errors import serialization_failure
from shardforge.sql.bind.partition_maps import has_own_actions
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.execute.host import PlannedPartition
from shardforge.sql.plan.changes import ChangePlanner
from shardforge.sql.plan.table_changes import TableChange
from shardforge.sql.session.plan_cache.dependencies import Dependencies
from shardforge.sql.session.plan_cache.tables_used import TableUse, used_by_partition
from shardforge.sql.session.preparing.recording import RecordingCatalog
from shardforge.sql.session.state import SessionState
from shardforge.sql.session.transaction import older_snapshot
from shardforge.sql.session.transaction.table_locks import lock_tables
from shardforge.txn.coordinator import Isolation


class _Plan(NamedTuple):
    change: TableChange
    dependencies: Dependencies
    locks: tuple[TableUse, ...]


async def reach(session: SessionState, oid: int, known: PlannedPartition | None, *, updates: bool) -> PlannedPartition:
    """Lock a partition and return its plan, which is `known` if that is still valid.

    `updates` means that the statement has ON CONFLICT DO UPDATE. Raises: 40001.
    """
    store = session.instance.catalog
    plan = known if isinstance(known, _Plan) and session.holds(known.dependencies) else None
    while True:
        plan = plan or _plan(session, session.catalog, oid, updates=updates)
        await lock_tables(session, plan.locks)
        if store.has_pending_ddl():
            await store.catch_up()
        if session.holds(plan.dependencies):
            break
        plan = None
    if not session.has_same_catalog():
        session.statement_context()  # the partition's constraints may call a new function
    transaction = session.transaction()
    if transaction.isolation is not Isolation.READ_COMMITTED and 0 < transaction.snapshot < store.changed:
        older = older_snapshot.without_newer_indexes(session, plan.locks, transaction.snapshot)
        if older is not None:
            return _plan(session, older, oid, updates=updates)
    return plan


def _plan(session: SessionState, catalog: CatalogSnapshot, oid: int, *, updates: bool) -> _Plan:
    recording = RecordingCatalog(catalog, session.names().scope)
    partition = recording.table_by_id(oid)
    if partition is None or partition.bound is None or has_own_actions(partition):
        raise serialization_failure(cause="change of a definition")  # the running plan cannot handle these
    change = ChangePlanner(recording, replica=session.settings.replica).of_partition(partition, updates=updates)
    return _Plan(change, recording.dependencies, used_by_partition(partition, recording, updates=updates))
