"""Writing all rows of a table into a new storage: under the lock that keeps everybody away, or beside writers.

Beside writers, under a lock that only keeps other DDL away: the rows of one moment are copied, then what was committed
since is applied in rounds until little is left. Then everybody is kept away, for the last round and the new descriptor.
A row's versions tell what was committed since (`txn.feed`, which keeps them from being collected), so that writers pay
nothing for it. A failure leaves the marker under which all of it was written (`bulk`), and the rows are removed.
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
from shardforge.sql.ddl.backfill.conversion import Conversion, copied_columns, copy
from shardforge.sql.ddl.backfill.writer import BulkWriter
from shardforge.sql.ddl.context import Ddl
from shardforge.txn.feeds.feed import Feed

ROWS_UNDER_THE_LOCK: Final = limits.declare(__name__, "ROWS_UNDER_THE_LOCK", 1000, small=2)
"""A table of no more rows is rewritten under the lock: it takes less than a round beside writers."""
BATCH_BESIDE_WRITERS: Final = limits.declare(__name__, "BATCH_BESIDE_WRITERS", 500, small=3)
"""Rows and entries a commit: nobody else runs while one is made ready and applied."""
LAST_ROUND_CHANGES: Final = limits.declare(__name__, "LAST_ROUND_CHANGES", 200, small=2)
ROUNDS_MAX: Final = 20
"""When writers are as fast as the rounds, these end here."""


async def rewrite(
    ddl: Ddl, old: Table, new: Table, columns: Sequence[Evaluate | None], changed: Collection[int] = ()
) -> Table:
    """Write every row of `old` into a new storage in the layout of `new`, with all its indexes.

    `columns` gives each column of the new layout from an old row; None: a fresh row number. Unless the table is locked
    exclusively already, where a row goes to must not be volatile. The constraints over the `changed` columns are tested
    again, some of them when the statement ends (`verification`). Raises: 23505, 23502, 23514.
    """
    new = replace(
        new,
        storage_id=await ddl.new_oid(),
        epoch=old.epoch + 1,
        version=old.version + 1,
        layouts=(new.layouts[-1],),
        columns=tuple(replace(c, missing=None) for c in new.columns),
    )
    conversion = Conversion(ddl, old, new, columns, changed)
    marker = codec.Dropped(new)
    if ddl.admits_writers(old):
        writer = BulkWriter(ddl, marker, BATCH_BESIDE_WRITERS)
        await _copy_beside_writers(ddl, conversion, writer)
    else:
        writer = BulkWriter(ddl, marker, inside=ddl.writes_inside(old) or bool(ddl.transaction.kept_snapshot))
        await copy(ddl, conversion, writer)
        await _exclude_key_checks(ddl, old)
    await writer.finish()
    if conversion.numbered < 0 and ROWID_COLUMN in conversion.rows.position:
        await ddl.store.row_numbers.continue_rowids(new.storage_id, old.storage_id or old.id)
    await ddl.mark_dropped(old)
    await ddl.put(new)
    if changed:
        ddl.changed_columns.setdefault(new.id, set()).update(c.name for c in new.columns if c.id in changed)
    return new


async def rewrite_columns(ddl: Ddl, old: Table, new: Table, values: dict[int, Evaluate]) -> Table:
    """`rewrite`, where `values` gives the columns that change or are new, and the others are copied."""
    kept = replace(new, layouts=(tuple(item for item in new.layouts[-1] if item[0] not in values),))
    copied = iter(copied_columns(old, kept))
    columns = [values[column_id] if column_id in values else next(copied) for column_id, _ in new.layouts[-1]]
    return await rewrite(ddl, old, new, columns, values.keys() & dict(old.layouts[-1]).keys())


async def _exclude_key_checks(ddl: Ddl, table: Table) -> None:
    """Wait for the foreign keys that hold rows of a partition, because row locks do not follow into a new storage.

    Their checks lock the table that they refer to, and not its partitions.
    """
    if table.bound is not None:
        above = ddl.existing_table(table.bound.parent)
        await _exclude_key_checks(ddl, above)
        if above.referenced_by:
            await ddl.acquire(ddl.change(above), TableLockMode.EXCLUSIVE, above.name)


async def _copy_beside_writers(ddl: Ddl, conversion: Conversion, writer: BulkWriter) -> None:
    """As `copy`, and the table is locked exclusively from a moment in it on."""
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
        await _exclude_key_checks(ddl, conversion.old)
        await ddl.lock_exclusively(conversion.old)
        await catch_up(ddl, feed, conversion, writer)
    finally:
        feed.close()
