"""Implements TRUNCATE, which gives each table a new, empty storage, that is, a new key range for its rows.

The old rows are deleted after commit. A table with no stored data is left unchanged, so its cached plans stay valid.
This matters because application test suites truncate all tables after each test.

Source: PostgreSQL 15, src/backend/commands/tablecmds.c (ExecuteTruncate).
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from shardforge.errors import ConsensusError, NoLeaderError, QueryError, StorageError
from shardforge.sql.bind.inheritance import children_of, is_private
from shardforge.sql.bind.partitions import partitions_of
from shardforge.sql.bulk.amounts import amount_in
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.replication.publishing import publications, published
from shardforge.sql.ddl.backfill.by_rows import has_rows
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.host import DdlContext
from shardforge.sql.ddl.names import find_table
from shardforge.sql.ddl.sequence_ddl import restarted
from shardforge.sql.ddl.tables.in_use import refuse_in_use
from shardforge.sql.ddl.tables.partitions import lineage
from shardforge.sql.execute.context import Run
from shardforge.sql.execute.dml.triggers import TRUNCATE, Triggers, triggers_of


async def truncate(ddl: Ddl, node: Node) -> str:
    """TRUNCATE [RESTART IDENTITY] [CASCADE]."""
    tables: dict[int, Table] = {}
    for item in node["relations"]:
        found = find_table(ddl, item["RangeVar"])
        if found.query is not None:
            raise QueryError(f'"{found.name}" is not a table', "42809")
        if found.partitioning is not None and not item["RangeVar"].get("inh"):
            hint = "Do not specify the ONLY keyword, or use TRUNCATE ONLY on the partitions directly."
            raise QueryError("cannot truncate only a partitioned table", "42809", hint=hint)
        tables[found.id] = await ddl.lock_exclusively(found)
        if item["RangeVar"].get("inh"):
            await _add_descendants(ddl, tables, found)
    await _add_referencing_tables(ddl, tables, cascade=node.get("behavior") == "DROP_CASCADE")
    for table in tables.values():
        await refuse_in_use(ddl, table, "TRUNCATE")
    firing = _triggers(ddl, tables.values())
    run = Run(ddl.ctx.execution, ()) if firing else None
    if run is not None:
        for triggers in firing:
            await triggers.begin(TRUNCATE, run)
    for table in tables.values():
        if not await is_truncate_no_op(ddl, table):
            await empty(ddl, table)
    if node.get("restart_seqs"):
        ddl.restarts_identity = True
        for sequence in [one for table in tables.values() for one in ddl.catalog.sequences_of(table)]:
            locked = await ddl.lock_exclusively(sequence)
            changed = await restarted(ddl, locked, None)
            await ddl.put(replace(changed, version=locked.version + 1))
    if run is not None:
        for triggers in firing:
            await triggers.end(TRUNCATE, run)
        await run.finish()
    return "TRUNCATE TABLE"


async def _add_descendants(ddl: Ddl, tables: dict[int, Table], table: Table) -> None:
    """Lock and add a table's partitions or inheritance descendants, recursively."""
    for partition in (*partitions_of(ddl.catalog, table), *children_of(ddl.catalog, table)):
        if partition.id not in tables and not is_private(ddl.catalog, partition, ddl.search_path):
            tables[partition.id] = await ddl.lock_exclusively(partition)
            await _add_descendants(ddl, tables, partition)


def _triggers(ddl: Ddl, tables: Iterable[Table]) -> list[Triggers]:
    """The triggers of each table that has any."""
    found = (triggers_of(table, ddl.catalog.qualified_name(table)[0], {}) for table in tables)
    return [triggers for triggers in found if triggers is not None]


async def _add_referencing_tables(ddl: Ddl, tables: dict[int, Table], *, cascade: bool) -> None:
    """Add the tables that reference these, with CASCADE. Without it, raise 0A000 if there are any."""
    queue = list(tables.values())
    while queue:
        target = queue.pop(0)
        # A foreign key to a partitioned ancestor also references the table.
        ancestors = [ddl.catalog.table_by_id(oid) for oid in lineage(ddl, target)]
        for oid in dict.fromkeys(oid for table in ancestors if table is not None for oid in table.referenced_by):
            other = ddl.catalog.table_by_id(oid)
            if other is None or oid in tables:
                continue
            if not cascade:
                raise QueryError(
                    "cannot truncate a table referenced in a foreign key constraint",
                    "0A000",
                    detail=f'Table "{other.name}" references "{target.name}".',
                    hint=f'Truncate table "{other.name}" at the same time, or use TRUNCATE ... CASCADE.',
                )
            ddl.notice(f'truncate cascades to table "{other.name}"')
            found: dict[int, Table] = {oid: await ddl.lock_exclusively(other)}
            if other.partitioning is not None:  # inheritance children do not inherit foreign keys
                await _add_descendants(ddl, found, other)
            queue += [table for oid, table in found.items() if oid not in tables]
            tables |= found


async def is_truncate_no_op(ddl: Ddl, table: Table) -> bool:
    """Whether truncating a table would be a no-op. The transaction must have locked it exclusively."""
    spaces, coordinator = [IndexSpace(table, index) for index in table.indexes], ddl.store.coordinator
    if any(space.place() is not None for space in spaces):
        return False  # its rows are interleaved with those of other tables
    if ddl.transaction.streamed is not None or coordinator.frozen:
        return False  # loaded rows are unreadable before COMMIT, and a corrupt shard may hide rows
    if any(published(ddl.catalog, one, table) is not None for one in publications(ddl.catalog)):
        return False  # a subscriber may still have rows to truncate
    try:
        # Old row versions count as data, because an older snapshot may see them. `has_rows` is needed as well, because
        # only a scan waits for in-flight commits. Check all indexes, because after a recovery an entry may exist
        # without its row.
        stored = await amount_in(coordinator, sorted({span for one in spaces for span in one.storage()}), enough=1)
        return not stored.versions and not await has_rows(ddl, table)
    except StorageError, ConsensusError, NoLeaderError:  # a real truncation works even if the shards are unavailable
        return False


async def empty_at_commit(ctx: DdlContext, table: Table) -> None:
    """Apply ON COMMIT DELETE ROWS to this table only, without firing its triggers."""
    ddl = Ddl(ctx)
    await empty(ddl, await ddl.lock_exclusively(table))


async def empty(ddl: Ddl, table: Table) -> Table:
    """Give the table a new, empty storage."""
    await ddl.mark_dropped(table)
    epoch, version = table.epoch + 1, table.version + 1
    changed = replace(table, storage_id=await ddl.new_oid(), epoch=epoch, truncated_epoch=epoch, version=version)
    with ddl.permitted():
        await ddl.put(changed)
    return changed
