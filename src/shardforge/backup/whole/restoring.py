"""Implements the first and last step of a restore of everything. In between, rows arrive as in any restore.

`plan_everything` advances the oid counter past the backup's oids, and plans to restore each object under its old oid.
If the cluster is not empty, it plans copies with new oids instead.

`write_cluster` runs in the final transaction of a restore with the old oids. It replaces the cluster's roles, databases
and schemas (`replacement`), and writes the backup's definitions, settings and commit keys (the records that make
retried transactions idempotent).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import msgpack
from msgspec.structs import replace

from shardforge.backup.omissions import Omitted
from shardforge.backup.plan import ClusterState, Contents, Plan, Planner, Selection, new_oids_notice
from shardforge.backup.standby.conflicts import lock_changed
from shardforge.backup.standby.definitions import take_oids, write_definitions
from shardforge.backup.state import Versions
from shardforge.backup.whole.commit_keys import RECORDS, publish_staged_records, remove_records, staging_table
from shardforge.backup.whole.processes import release_oids
from shardforge.backup.whole.replacement import Container, Placed, Replacement, is_empty
from shardforge.backup.whole.settings import loss_of, restored_settings
from shardforge.errors import TransactionError
from shardforge.scheduler.yielding import each, preemptible, run_preemptible
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Database
from shardforge.sql.catalog.kinds import KIND_OF, Change
from shardforge.sql.catalog.replication import slots
from shardforge.sql.catalog.sharing.journal import POSITION_KEY
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.catalog.stored_rows import stored_rows
from shardforge.sql.catalog.tablelocks import LockOwner, TableLockMode
from shardforge.sql.ddl.object_locks import lock_key
from shardforge.sql.session.cluster.system_settings import settings_in, write_settings
from shardforge.txn.coordinator import Transaction
from shardforge.txn.internal import transact

if TYPE_CHECKING:
    from shardforge.sql.session.instance import Instance


async def plan_everything(instance: Instance, contents: Contents) -> Plan:
    """Plan an exact restore of the cluster if possible, and otherwise copies of its databases.

    Raises DatabaseError.
    """
    catalog = instance.catalog
    planner, settings = Planner(catalog, contents), settings_in(contents.cluster_rows.get(codec.SETTINGS_KEY))
    if reason := await _inexact_reason(catalog, contents):
        plan = await preemptible(planner.plan(Selection()))
        left_out = {f'setting "{name}" is left out': loss_of(name) for name in settings}
        return plan.with_notices({new_oids_notice(reason): Omitted.OIDS, **left_out})
    counters: Versions = dict(contents.cluster_rows)
    await transact(catalog.coordinator, lambda transaction: take_oids(transaction, counters))
    await release_oids(instance)
    plan = await preemptible(planner.plan_with_same_oids())
    staging = staging_table(await catalog.new_oid())
    settings, notices = restored_settings(settings, instance.live)
    tables = (*plan.tables, (RECORDS, staging))
    return replace(plan, tables=tables, cluster=ClusterState(staging, settings)).with_notices(notices)


async def _inexact_reason(catalog: CatalogStore, contents: Contents) -> str:
    if codec.OID_COUNTER not in contents.cluster_rows:
        return "the command is of an earlier release"
    return "" if is_empty(await _living(catalog)) else "this cluster is not empty"


async def replacement_notices(catalog: CatalogStore, plan: Plan) -> list[str]:
    """Return notices about a plan's effects on existing objects. Raises QueryError 55000 if one conflicts."""
    return (await _replacement(catalog, plan)).notices


async def write_cluster(instance: Instance, transaction: Transaction, owner: LockOwner, plan: Plan) -> list[Change]:
    """Write the commit keys, the definitions and the settings, and return the changes to publish.

    Raises QueryError 55000 if an existing object conflicts, and TransactionError 40001 if DDL runs concurrently.
    """
    assert plan.cluster is not None, "it is a plan of the same cluster"
    catalog = instance.catalog
    await release_oids(instance)
    if is_empty(await _living(catalog)):  # this cluster's own commit keys refer to rows that no longer exist
        await remove_records(transaction)
    await publish_staged_records(transaction, plan.cluster.commit_keys)

    await catalog.catch_up()
    defined = catalog.defined
    replacement = await _replacement(catalog, plan)
    for database, found in replacement.displaced:
        if not isinstance(found, Database):  # `lock_changed` locks databases
            key = lock_key(KIND_OF[type(found)], found.id, database)
            await catalog.locks.acquire(owner, key, TableLockMode.ACCESS_EXCLUSIVE)
    changes = await write_definitions(catalog, transaction, replacement.rows | plan.position_rows(), [], is_whole=False)
    await lock_changed(instance, owner, changes)
    await _move_slots(transaction, replacement)
    if settings := plan.cluster.settings:
        await write_settings(transaction, lambda own: own | settings)

    await transaction.claim(POSITION_KEY)  # blocks all DDL commits from here on
    await release_oids(instance)
    await catalog.catch_up()
    if catalog.defined != defined:
        raise TransactionError("definitions have changed meanwhile", "40001", hint="Run the restore again.")
    # These removals make each process terminate the sessions that use the oids.
    return [*(Change("role", 0, oid, None) for oid in replacement.other_roles), *changes]


async def _move_slots(transaction: Transaction, replacement: Replacement) -> None:
    """Update the database oid of each replication slot. The controller removes slots whose database is gone."""
    [rows] = await stored_rows(transaction.coordinator, slots.PREFIX)
    for key, _ in rows:
        _, row = await transaction.claim(key)
        if row is not None:
            slot = slots.decode_slot(row)
            transaction.put(key, msgpack.encode(replace(slot, database=replacement.database_oid(slot.database))))


async def _living(catalog: CatalogStore) -> list[Placed]:
    [rows] = await stored_rows(catalog.coordinator, codec.CATALOG_PREFIX)
    return await run_preemptible(lambda: [codec.decode_row(row) for _, row in each(rows)])


async def _replacement(catalog: CatalogStore, plan: Plan) -> Replacement:
    existing = await _living(catalog)
    unused = [await catalog.new_oid() for _, found in existing if isinstance(found, Container)]
    return await run_preemptible(Replacement, existing, plan.rows, iter(unused))
