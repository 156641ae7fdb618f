"""Removes indexes from their tables, for DROP INDEX and for dropped constraints."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.kinds import IndexRelation
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.drop.dependencies import Dependents
from shardforge.sql.ddl.drop.descriptions import describe
from shardforge.sql.ddl.drop.plan import DropPlan, settle
from shardforge.sql.ddl.tables.in_use import refuse_in_use


async def drop_indexes(ddl: Ddl, found: Iterable[IndexRelation], *, cascade: bool) -> None:
    """Execute DROP INDEX. Raises: 2BP01 if a constraint owns the index or a foreign key relies on it."""
    for item in found:
        table = await ddl.lock_exclusively(item.table)
        await refuse_in_use(ddl, table, "DROP INDEX")
        index = next((i for i in table.indexes if i.id == item.index.id), None)
        if index is None:
            raise QueryError(f'index "{item.index.name}" does not exist', "42704")
        check_droppable(ddl, table, index)
        await drop_dependent_foreign_keys(ddl, table, index, f"index {index.name}", cascade=cascade)
        await remove_index(ddl, table, index)
        if table.partitions:
            from shardforge.sql.ddl.tables.partitions import pass_on  # that module imports this one

            await pass_on(ddl, table)


def check_droppable(ddl: Ddl, table: Table, index: Index) -> None:
    """Raises: 2BP01 for an index that belongs to a constraint, or to the index of a partitioned table."""
    parent_index = ddl.catalog.relation_by_id(index.parent) if index.parent else None
    if parent_index is not None:
        owner = f"index {parent_index.name}"
    elif index.constraint:
        owner = f"constraint {index.name} on {describe(ddl, table)}"
    else:
        return
    message = f"cannot drop index {index.name} because {owner} requires it"
    raise QueryError(message, "2BP01", hint=f"You can drop {owner} instead.")


async def drop_dependent_foreign_keys(ddl: Ddl, table: Table, index: Index, what: str, *, cascade: bool) -> None:
    """Drop the foreign keys for which this is the only suitable unique index. Raises: 2BP01 under RESTRICT."""
    if not index.unique or index.predicate is not None or index.state != "public":
        return
    columns = tuple(part.column_id for part in index.columns)
    equivalents = [
        other
        for other in table.indexes
        if other.id != index.id
        and other.unique
        and other.state == "public"
        and other.predicate is None
        and sorted(part.column_id for part in other.columns) == sorted(columns)
    ]
    if equivalents:
        return
    plan = DropPlan()
    Dependents(ddl, plan).of_unique(table, columns, f"index {index.name}")
    settle(ddl, plan, what, cascade=cascade)
    for owner, key in plan.foreign_keys.values():
        current = await ddl.lock_exclusively(owner)
        remaining = tuple(k for k in current.foreign_keys if k.oid != key.oid)
        changed = await ddl.revise(current, foreign_keys=remaining)
        await forget_reference(ddl, table.id, changed)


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
