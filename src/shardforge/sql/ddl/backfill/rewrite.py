"""Rewrites all rows of a table into new storage, either under an exclusive lock or online.

ALTER TABLE needs a rewrite when stored rows must change, for example for a new column type or primary key. An online
rewrite runs while clients write to the table:
1. Under a lock that excludes only other DDL, copy a snapshot of the rows.
2. Apply the changes committed since the snapshot (`catchup`). Repeat until a round finds only a few.
3. Take the exclusive lock, apply the last changes, and point the table's descriptor to the new storage.

The changes are read from row versions by `txn.feed`, which protects them from garbage collection, so writers do no
extra work. A cleanup marker (see `writer`) schedules the new rows for deletion in case the rewrite fails.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from msgspec.structs import replace

from shardforge import limits
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import ROWID_COLUMN, Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.backfill.by_rows import Evaluate
from shardforge.sql.ddl.backfill.catchup import catch_up
from shardforge.sql.ddl.backfill.row_conversion import RowConverter, copied_columns, copy
from shardforge.sql.ddl.backfill.verification import note_changed
from shardforge.sql.ddl.backfill.writer import BulkWriter
from shardforge.sql.ddl.context import Ddl
from shardforge.txn.feeds.feed import Feed

ROWS_UNDER_THE_LOCK: Final = limits.declare(__name__, "ROWS_UNDER_THE_LOCK", 1000, small=2)
"""Tables up to this size are rewritten under the exclusive lock, which is faster than one online round."""
BATCH_BESIDE_WRITERS: Final = limits.declare(__name__, "BATCH_BESIDE_WRITERS", 500, small=3)
"""Rows and index entries per commit of an online rewrite. Each such batch blocks the event loop."""
LAST_ROUND_CHANGES: Final = limits.declare(__name__, "LAST_ROUND_CHANGES", 200, small=2)
"""Once a catch-up round applies at most this many changes, the exclusive lock is taken."""
ROUNDS_MAX: Final = 20
"""Limit on catch-up rounds, in case writers produce changes as fast as they are applied."""


async def rewrite(
    ddl: Ddl,
    old: Table,
    new: Table,
    columns: Sequence[Evaluate | None],
    changed: Collection[int] = (),
    equal: Collection[int] = (),
) -> Table:
    """Write every row of `old` into new storage in the layout of `new`, with all its indexes.

    `columns` has one function per stored column of `new`, which computes that column from an old row. None instead of a
    function allocates a hidden row number. The new row key must be deterministic unless the table is already locked
    exclusively. Constraints on the `changed` columns are validated again, some of them at the end of the statement
    (`verification`). `equal` lists those of them whose new values equal the old ones. Raises: 23505, 23502, 23514.
    """
    new = replace(
        new,
        storage_id=await ddl.new_oid(),
        epoch=old.epoch + 1,
        version=old.version + 1,
        layouts=(new.layouts[-1],),
        columns=tuple(replace(c, missing=None) for c in new.columns),
    )
    conversion = RowConverter(ddl, old, new, columns, changed)
    marker = codec.Dropped(new)
    if ddl.admits_writers(old):
        writer = BulkWriter(ddl, marker, BATCH_BESIDE_WRITERS)
        await _copy_online(ddl, conversion, writer)
    else:
        writer = BulkWriter(ddl, marker, inside=ddl.writes_inside(old) or bool(ddl.transaction.kept_snapshot))
        await copy(ddl, conversion, writer)
        await _wait_for_key_checks(ddl, old)
    await writer.finish()
    if conversion.numbered < 0 and ROWID_COLUMN in conversion.rows.position:
        await ddl.store.row_numbers.continue_rowids(new.storage_id, old.storage_id or old.id)
    await ddl.mark_dropped(old)
    await ddl.put(new)
    note_changed(ddl, new, changed, equal)
    return new


async def rewrite_columns(
    ddl: Ddl, old: Table, new: Table, values: dict[int, Evaluate], equal: Collection[int] = ()
) -> Table:
    """Like `rewrite`, where `values` computes the new or changed columns and all others are copied."""
    unchanged = replace(new, layouts=(tuple(item for item in new.layouts[-1] if item[0] not in values),))
    copied = iter(copied_columns(old, unchanged))
    columns = [values[column_id] if column_id in values else next(copied) for column_id, _ in new.layouts[-1]]
    return await rewrite(ddl, old, new, columns, values.keys() & dict(old.layouts[-1]).keys(), equal)


async def _wait_for_key_checks(ddl: Ddl, table: Table) -> None:
    """Wait for transactions whose foreign key checks have locked rows of this partition.

    Row locks do not move to the new storage. The partition's own table lock does not exclude those transactions,
    because they lock the referenced ancestor instead.
    """
    if table.bound is not None:
        parent = ddl.existing_table(table.bound.parent)
        await _wait_for_key_checks(ddl, parent)
        if parent.referenced_by:
            await ddl.acquire(ddl.change(parent), TableLockMode.EXCLUSIVE, parent.name)


async def _copy_online(ddl: Ddl, conversion: RowConverter, writer: BulkWriter) -> None:
    """Like `copy`, but concurrently with writers. The table is locked exclusively for the final round."""
    coordinator = ddl.store.coordinator
    space = IndexSpace(conversion.old, conversion.old.indexes[0])
    feed = await Feed.open(coordinator, space, ddl.ctx.execution.spill)
    try:
        reading = coordinator.begin_past(feed.position)
        try:
            await copy(ddl, conversion, writer, reading)
        finally:
            await reading.rollback()
        await writer.flush()
        for _ in range(ROUNDS_MAX):
            if await catch_up(ddl, feed, conversion, writer) <= LAST_ROUND_CHANGES:
                break
        await _wait_for_key_checks(ddl, conversion.old)
        await ddl.lock_exclusively(conversion.old)
        await catch_up(ddl, feed, conversion, writer)
    finally:
        feed.close()
