"""Gives partitions the layout of their parent.

A partition without an explicit layout stores no option. It *follows* the nearest ancestor that declares a layout.
pg_dump therefore writes it as a plain table without options, and the ATTACH of a restore gives it the layout again.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.sql.bind.partitions import partitions_of
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.ddl.backfill.rewrite import rewrite
from shardforge.sql.ddl.backfill.row_conversion import copied_columns
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.tables.alter_options import sharding_for, with_sharding
from shardforge.sql.ddl.tables.in_use import refuse_in_use
from shardforge.sql.ddl.tables.storage_options import kept
from shardforge.sql.stored.layouts import has_explicit_layout, inherited_layout, layout_in_force, own_layout


async def pass_layout_on(ddl: Ddl, before: Table) -> None:
    """Move the partitions that follow a table to its layout, after a SET or RESET. `before` is the table before it.

    This compares each partition with the layout, so it also repairs those that release 0.6.0 or earlier left behind.
    """
    table = ddl.existing_table(before.id)
    layout = layout_in_force(ddl.catalog, table)
    if layout or own_layout(before):
        await _follow(ddl, table, layout)


async def take_layout(ddl: Ddl, parent: Table, partition: Table) -> Table:
    """Give a locked table the layout of the parent that it is about to be attached to."""
    layout = layout_in_force(ddl.catalog, parent)
    # Without a declared layout, either configured default will do, and neither is worth a rewrite.
    if layout or partition.sharding.shard_key:
        await _follow(ddl, partition, layout)
    return ddl.existing_table(partition.id)


def with_kept_layout(ddl: Ddl, partition: Table) -> Table:
    """Prepare a partition for DETACH. An inherited `sharding` becomes explicit, so that a dump still declares it."""
    layout = inherited_layout(ddl.catalog, partition)
    if has_explicit_layout(partition) or layout.get("sharding") != partition.sharding.kind:
        return partition
    return replace(partition, options=(*partition.options, *kept(layout)))


async def _follow(ddl: Ddl, root: Table, layout: dict[str, str]) -> None:
    await _lock_tree(ddl, root)
    moves = list(_moves(ddl, root, layout))
    stored = [(old, new) for old, new in moves if old.partitioning is None]
    with ddl.permitted():
        for old, new in moves:
            await refuse_in_use(ddl, old, "ALTER TABLE")
            if old.partitioning is not None:
                await ddl.revise(new)
        for old, new in stored:
            await rewrite(ddl, old, new, copied_columns(old, new))


async def _lock_tree(ddl: Ddl, table: Table) -> None:
    """Lock all partitions like their parent. This includes those with an explicit layout, which a RESET may remove."""
    for partition in partitions_of(ddl.catalog, table):
        await _lock_tree(ddl, await ddl.lock(partition, ddl.strongest_lock(table)))


def _moves(ddl: Ddl, table: Table, layout: dict[str, str]) -> Iterator[tuple[Table, Table]]:
    """Yield the old and the new descriptor of each table in a tree that has to move. Raises: as `sharding_for`."""
    if has_explicit_layout(table):
        if layout != (own := own_layout(table)):
            ddl.notice(f'partition "{table.name}" keeps its own layout, {kept(own)[0]}')
        layout = own
    else:
        try:
            sharding = sharding_for(ddl, table, layout)
        except QueryError as error:
            error.detail = f'Partition "{table.name}" cannot take the layout of its parent.'
            raise
        if sharding != table.sharding:
            yield table, with_sharding(ddl, table, sharding)
    for partition in partitions_of(ddl.catalog, table):
        yield from _moves(ddl, partition, layout)
