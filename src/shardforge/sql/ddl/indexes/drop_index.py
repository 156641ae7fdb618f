"""Removes indexes from their tables, for DROP INDEX and for dropped constraints."""

from __future__ import annotations

from msgspec.structs import replace

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl


async def forget_reference(ddl: Ddl, target_id: int, owner: Table) -> None:
    """Remove `owner` from the target's `referenced_by` if it no longer has a foreign key to the target."""
    target = ddl.catalog.table_by_id(target_id)
    if target is None or any(key.target == target_id for key in owner.foreign_keys):
        return
    target = await ddl.lock(target, TableLockMode.SHARE_UPDATE_EXCLUSIVE)
    remaining = tuple(oid for oid in target.referenced_by if oid != owner.id)
    if remaining != target.referenced_by:
        await ddl.revise(target, referenced_by=remaining)


async def remove_index(ddl: Ddl, table: Table, index: Index) -> Table:
    """Remove the index from its table and schedule its entries for deletion."""
    current = ddl.existing_table(table.id)
    remaining = tuple(i for i in current.indexes if i.id != index.id)
    changed = replace(current, indexes=remaining, version=current.version + 1)
    await ddl.mark_dropped(current, (index.number,))
    await ddl.put(changed)
    return changed
