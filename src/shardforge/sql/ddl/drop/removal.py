"""Drops objects of any kind, together with their dependents.

1. Lock the named objects.
2. Find their dependents (`objects.cascade`), and fail under RESTRICT if there are any.
3. Lock the dependents, and the surviving objects that lose a column, constraint or other part. The previous holders of
   these locks may have added dependents, so repeat from step 2 until no further lock is needed.
4. Remove the objects, and schedule their data for deletion after commit.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import Any

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.catalog import codec, kinds
from shardforge.sql.catalog.descriptors import CompositeType, Database, Routine, Table
from shardforge.sql.catalog.descriptors import Sequence as SequenceDescriptor
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.kinds import Descriptor, StoredRelation
from shardforge.sql.catalog.named_objects import ExtendedStatistics
from shardforge.sql.catalog.replication.descriptors import Publication
from shardforge.sql.catalog.table_parts import ForeignKey
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.events.record import Drop
from shardforge.sql.ddl.objects.lookup import lock_holder, relocated
from shardforge.sql.ddl.replication.dependents import check_no_slots
from shardforge.sql.ddl.tables.alter_constraints import drop_key
from shardforge.sql.ddl.tables.drop_column import remove_column
from shardforge.sql.ddl.tables.in_use import refuse_in_use
from shardforge.sql.ddl.tables.inheritance import with_inheritance
from shardforge.sql.ddl.usertypes.attribute_changes import values_follow
from shardforge.sql.objects.addresses import Address, Located, locate
from shardforge.sql.objects.cascade import Cascade
from shardforge.sql.objects.edits import comment_of, next_version, with_attributes, without_parts
from shardforge.txn.coordinator import LockStrength, WaitPolicy


async def drop_objects(
    ddl: Ddl, named: Sequence[Address], *, cascade: bool, kept: Collection[Address] = ()
) -> list[Address]:
    """Drop objects and their dependents, and return the addresses of all. Raises: 2BP01.

    The caller has checked ownership. It locks and removes the objects in `kept` itself.
    """
    with ddl.permitted():  # dependents are dropped regardless of their owner
        locked: set[tuple[int, bool]] = set()
        stored = [found for one in each(named) if one not in kept and (found := locate(ddl.catalog, one))]
        await _lock_all(ddl, stored, locked)
        for found in each(stored):
            relocated(ddl, found.address)
        while True:
            catalog, count = ddl.catalog, len(locked)
            search = Cascade(catalog, ddl.search_path, named, ddl.ctx.installing)
            targets = [found for found in search.stored if found.address not in kept]
            running = catalog.extensions.get(ddl.ctx.installing)
            if running is not None and any(found.holder is running for found in targets):
                raise QueryError(f'cannot drop extension "{running.name}" because it is being modified', "55000")
            notice = search.report(cascade=cascade)
            await _lock_all(ddl, targets[::-1], locked)
            if len(locked) == count or ddl.catalog is catalog:
                break
        if notice is not None:
            ddl.notice(notice[0], detail=notice[1])
        await _remove(ddl, targets)
    if ddl.ctx.record is not None:
        ddl.ctx.record.drops.append(Drop(catalog, search.addresses, set(named), search.normal))
    return search.addresses


async def _lock_all(ddl: Ddl, objects: list[Located], locked: set[tuple[int, bool]]) -> None:
    """Lock the holders of objects. `locked` has each holder that is already locked, and whether it is being dropped."""
    dropped = {found.holder.id for found in objects if found.is_holder}
    for found in objects:
        if (key := (found.holder.id, found.holder.id in dropped)) not in locked:
            locked.add(key)
            await _lock(ddl, found.holder, is_dropped=key[1])


async def _lock(ddl: Ddl, holder: Descriptor, *, is_dropped: bool) -> None:
    """Lock a descriptor that is being dropped, or that loses a part."""
    if not is_dropped and isinstance(holder, Publication | Database):
        await lock_holder(ddl, holder, TableLockMode.SHARE_UPDATE_EXCLUSIVE)
        return
    table = holder if is_dropped and isinstance(holder, Table) else None
    if table is not None and table.bound is not None and (parent := ddl.catalog.table_by_id(table.bound.parent)):
        await ddl.lock_exclusively(parent)  # first, because a transaction that holds it may lock the partition next
    await lock_holder(ddl, holder, TableLockMode.ACCESS_EXCLUSIVE)
    for oid in () if table is None or table.inheritance is None else table.inheritance.parents:
        if (parent := ddl.catalog.table_by_id(oid)) is not None:
            await ddl.lock(parent, TableLockMode.SHARE_UPDATE_EXCLUSIVE)  # readers of the children lock them directly


async def _remove(ddl: Ddl, targets: list[Located]) -> None:
    """Remove locked objects, in an order that keeps everything that a table rewrite needs until it is done."""
    gone = {found.holder.id: found.holder for found in reversed(targets) if found.is_holder}
    check_no_slots(gone.values())
    # A row type, an array type or a view's rule is implied by its holder, and needs no removal of its own.
    parts = [found for found in targets if found.part is not found.holder and found.holder.id not in gone]
    indexes: dict[int, int] = {found.part.id: found.holder.id for found in parts if isinstance(found.part, Index)}
    columns = [found for found in parts if found.address != found.address.whole]
    attributes = [found for found in columns if isinstance(found.holder, CompositeType)]
    simple = [
        found
        for found in parts
        if found.address == found.address.whole and (not isinstance(found.part, Index) or _has_own_comment(found))
    ]
    for found in columns:
        if isinstance(found.holder, Table) and found.part.id in found.holder.sharding.shard_key:
            raise unsupported(f'dropping shard_key column "{found.part.name}"')
    if indexes or attributes:
        await _apply(ddl, [], simple)
        simple = []
    await _remove_indexes(ddl, indexes)
    for found in attributes:
        composite: Any = relocated(ddl, found.address).holder
        rest = tuple(column for column in composite.columns if column.id != found.part.id)
        async with values_follow(ddl, composite, rest):
            await ddl.revise(with_attributes(composite, rest))
    early = [one for one in gone.values() if isinstance(one, StoredRelation | Routine | ExtendedStatistics)]
    await _apply(ddl, early, simple)
    for found in columns:
        if isinstance(found.holder, Table):
            await remove_column(ddl, ddl.existing_table(found.holder.id), found.part)
    if late := gone.keys() - {one.id for one in early}:
        await ddl.remove(*(one for one in gone.values() if one.id in late))


def _has_own_comment(found: Located) -> bool:
    """Whether a constraint has a comment. It is stored apart from the constraint's index."""
    return found.address.catalog == kinds.CONSTRAINT and comment_of(found) is not None


async def _remove_indexes(ddl: Ddl, tables: dict[int, int]) -> None:
    """Remove indexes, given with their tables. Primary keys come last, because the rewrite rebuilds the others."""
    for is_primary in (False, True):
        for oid, table_id in tables.items():
            table = ddl.existing_table(table_id)
            for index in table.indexes:
                if index.id == oid and index.is_primary_key == is_primary:
                    await drop_key(ddl, table, index)


async def _apply(ddl: Ddl, gone: Sequence[Descriptor], parts: list[Located]) -> None:
    """Remove descriptors and parts in one change, together with the links that surviving tables have to them."""
    tables = [one for one in gone if isinstance(one, Table)]
    keys = [key for table in tables for key in table.foreign_keys]
    keys += [found.part for found in parts if isinstance(found.part, ForeignKey)]
    surviving = {key.target for key in keys} - {table.id for table in tables}
    for target in filter(None, map(ddl.catalog.table_by_id, sorted(surviving))):
        await ddl.lock(target, TableLockMode.SHARE_UPDATE_EXCLUSIVE)  # exclude concurrent DDL
    by_holder: defaultdict[int, list[Located]] = defaultdict(list)
    for found in parts:
        by_holder[found.holder.id].append(found)
    changed: dict[int, Any] = {}
    for oid, own in by_holder.items():
        yield_point()
        holder: Any = ddl.current(ddl.change(own[0].holder))
        changed[oid] = without_parts(holder, own)
    _unlink(ddl, changed, tables, keys)
    await _forget_storage(ddl, gone)
    changes = [
        *(ddl.change(one, gone=True) for one in gone),
        *(ddl.change(next_version(one)) for one in changed.values()),
    ]
    if changes:
        await ddl.apply(changes)


def _unlink(ddl: Ddl, changed: dict[int, Any], tables: list[Table], keys: list[ForeignKey]) -> None:
    """Add to `changed` the surviving tables that lose a partition, a child or an incoming foreign key."""
    dropped = {table.id for table in tables}

    def left(oid: int) -> Table | None:
        return None if oid in dropped else changed.get(oid) or ddl.catalog.table_by_id(oid)

    for oid in {table.bound.parent for table in tables if table.bound is not None}:
        if (parent := left(oid)) is not None:
            changed[oid] = replace(parent, partitions=tuple(one for one in parent.partitions if one not in dropped))
    for oid in {one for table in tables if table.inheritance is not None for one in table.inheritance.parents}:
        if (parent := left(oid)) is not None and parent.inheritance is not None:
            children = tuple(one for one in parent.inheritance.children if one not in dropped)
            changed[oid] = with_inheritance(parent, replace(parent.inheritance, children=children))
    for oid in dict.fromkeys(key.target for key in keys):
        if (target := left(oid)) is not None:
            others = filter(None, map(left, target.referenced_by))
            still = tuple(other.id for other in others if any(key.target == oid for key in other.foreign_keys))
            if still != target.referenced_by:
                changed[oid] = replace(target, referenced_by=still)


async def _forget_storage(ddl: Ddl, gone: Sequence[Descriptor]) -> None:
    """Arrange for the rows and sequence positions of relations to be deleted when the transaction commits."""
    # Read the tables again, because a change to one of their column types may have rewritten them.
    tables = [ddl.existing_table(one.id) for one in each(gone) if isinstance(one, Table)]
    for table in each(tables):
        await refuse_in_use(ddl, table, "DROP TABLE")
    stored: list[Table | SequenceDescriptor] = [*tables, *(one for one in gone if isinstance(one, SequenceDescriptor))]
    if tables:
        await ddl.mark_all_dropped(codec.Dropped(table, ()) for table in tables)
    if keys := sorted({codec.sequence_key(one.storage_id) for one in each(stored)}):
        await ddl.transaction.lock(keys, LockStrength.UPDATE, WaitPolicy.BLOCK)
        for key in each(keys):
            ddl.transaction.delete(key)
