"""Moves the rows of several partitions to a new layout while clients write to them.

This is the online rewrite of `backfill.rewrite`, with each step run for all partitions before the next step begins.
Rewriting them one after another would keep the first partition locked while the others are copied.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack, closing
from typing import NamedTuple

from msgspec.structs import replace

from shardforge.sql.bind.partitions import with_partitions
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import ROWID_COLUMN, Table
from shardforge.sql.catalog.keyspace import IndexSpace, storage_number
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.backfill.catchup import catch_up
from shardforge.sql.ddl.backfill.rewrite import BATCH_BESIDE_WRITERS, LAST_ROUND_CHANGES, ROUNDS_MAX
from shardforge.sql.ddl.backfill.row_conversion import RowConverter, copied_columns, copy
from shardforge.sql.ddl.backfill.writer import BulkWriter
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.tables.partition_rules import parent_of
from shardforge.txn.feeds.feed import Feed


class _Copy(NamedTuple):
    """A partition's new storage, and the changes that it still lacks."""

    feed: Feed
    conversion: RowConverter
    writer: BulkWriter


async def rewrite_partitions(ddl: Ddl, root: Table, moves: Sequence[tuple[Table, Table]]) -> None:
    """Rewrite partitions of `root`, each given by its old and new descriptor. The caller has locked out other DDL."""
    with ExitStack() as feeds:
        copies = [await _copy_snapshot(ddl, old, new, feeds) for old, new in moves]
        for _ in range(ROUNDS_MAX):
            if await _catch_up_all(ddl, copies) <= LAST_ROUND_CHANGES:
                break
        await _wait_for_key_checks(ddl, root)
        for table in list(with_partitions(ddl.catalog, root)):  # parents first, as writers lock them
            await ddl.lock_exclusively(table)
        await _catch_up_all(ddl, copies)
    for _, conversion, writer in copies:
        await writer.finish()
        if ROWID_COLUMN in conversion.rows.position:
            await ddl.store.row_numbers.continue_rowids(conversion.new.storage_id, storage_number(conversion.old))
    await ddl.mark_all_dropped([codec.Dropped(old) for old, _ in moves])
    await ddl.put(*(one.conversion.new for one in copies))


async def _copy_snapshot(ddl: Ddl, old: Table, new: Table, feeds: ExitStack) -> _Copy:
    new = replace(
        new,
        storage_id=await ddl.new_oid(),
        epoch=old.epoch + 1,
        version=old.version + 1,
        layouts=(new.layouts[-1],),
        columns=tuple(replace(column, missing=None) for column in new.columns),
    )
    conversion = RowConverter(ddl, old, new, copied_columns(old, new))
    writer = BulkWriter(ddl, codec.Dropped(new), BATCH_BESIDE_WRITERS)
    coordinator = ddl.store.coordinator
    feed = await Feed.open(coordinator, IndexSpace(old, old.indexes[0]), ddl.ctx.execution.spill)
    feeds.enter_context(closing(feed))
    reading = coordinator.begin_past(feed.position)
    try:
        await copy(ddl, conversion, writer, reading)
    finally:
        await reading.rollback()
    await writer.flush()
    return _Copy(feed, conversion, writer)


async def _catch_up_all(ddl: Ddl, copies: Sequence[_Copy]) -> int:
    return sum([await catch_up(ddl, *one) for one in copies])


async def _wait_for_key_checks(ddl: Ddl, table: Table) -> None:
    """Wait for foreign key checks that reached these rows through an ancestor, which is the only table they lock."""
    if table.bound is not None:
        parent = parent_of(ddl, table)
        await _wait_for_key_checks(ddl, parent)
        if parent.referenced_by:
            await ddl.acquire(ddl.change(parent), TableLockMode.EXCLUSIVE, parent.name)
