"""Rewrites all rows of a table into new storage, either under an exclusive lock or online.

ALTER TABLE needs a rewrite when stored rows must change, for example for a new column type or primary key. An online
rewrite runs while clients write to the table:
1. Under a lock that excludes only other DDL, copy a snapshot of the rows.
2. Apply the changes committed since the snapshot (`catchup`). Repeat until a round finds only a few.
3. Take the exclusive lock (`final_lock`), apply the last changes, and *switch* to the new storage.

The partitions of a table go through each step together. Otherwise one would be locked while the next is copied.

The changes are read from row versions by `txn.feed`, which protects them from garbage collection, so writers do no
extra work. A cleanup marker (see `writer`) schedules the new rows for deletion in case the rewrite fails.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge import limits
from shardforge.sql.bind.partitions import with_partitions
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import ROWID_COLUMN, Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.backfill.by_rows import Evaluate
from shardforge.sql.ddl.backfill.catchup import catch_up
from shardforge.sql.ddl.backfill.final_lock import key_check_locks, try_locks, waits_ms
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
    if ddl.admits_writers(old):
        async with switching_together(ddl, old) as switch:
            await switch.add(conversion)
    else:
        inside = ddl.writes_inside(old) or bool(ddl.transaction.kept_snapshot)
        writer = BulkWriter(ddl, codec.Dropped(new), inside=inside)
        await copy(ddl, conversion, writer)
        for parent, mode in key_check_locks(ddl, old):
            await ddl.acquire(ddl.change(parent), mode, parent.name)
        await _replace_storage(ddl, conversion, writer)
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


async def _replace_storage(ddl: Ddl, conversion: RowConverter, writer: BulkWriter) -> None:
    """Complete the new storage of a locked table, and schedule the old one for deletion."""
    old, new = conversion.old, conversion.new
    await writer.finish()
    if conversion.numbered < 0 and ROWID_COLUMN in conversion.rows.position:
        await ddl.store.row_numbers.continue_rowids(new.storage_id, old.storage_id or old.id)
    await ddl.mark_dropped(old)


# ---- online rewrites -----------------------------------------------------------------------------


class _Copy(NamedTuple):
    """A table's new storage, and the changes that it still lacks."""

    feed: Feed
    conversion: RowConverter
    writer: BulkWriter


class Switch:
    """The online rewrites of a table and its partitions, which end under one set of locks."""

    def __init__(self, ddl: Ddl, root: Table) -> None:
        self._ddl, self._root = ddl, root
        self._copies: list[_Copy] = []
        self.afterwards: list[Callable[[], Awaitable[None]]] = []
        """The work that needs the locks or the new rows (`after_switch`)."""

    async def add(self, conversion: RowConverter) -> None:
        """Copy a snapshot of a table, and start to collect its later changes."""
        ddl, old = self._ddl, conversion.old
        coordinator = ddl.store.coordinator
        writer = BulkWriter(ddl, codec.Dropped(conversion.new), BATCH_BESIDE_WRITERS)
        feed = await Feed.open(coordinator, IndexSpace(old, old.indexes[0]), ddl.ctx.execution.spill)
        self._copies.append(_Copy(feed, conversion, writer))
        reading = coordinator.begin_past(feed.position)
        try:
            await copy(ddl, conversion, writer, reading)
        finally:
            await reading.rollback()
        await writer.flush()

    async def finish(self) -> None:
        """Lock the tables exclusively, and complete their new storage."""
        if self._copies:
            await self._lock()
            await self._catch_up()
        for _, conversion, writer in self._copies:
            await _replace_storage(self._ddl, conversion, writer)
        with self._ddl.permitted():  # the partitions may have other owners
            for step in self.afterwards:
                await step()

    def close(self) -> None:
        """Stop collecting changes."""
        for one in self._copies:
            one.feed.close()

    async def _lock(self) -> None:
        ddl = self._ddl
        tree = with_partitions(ddl.catalog, ddl.existing_table(self._root.id))  # parents first, as writers lock them
        wanted = [*key_check_locks(ddl, self._root), *((table, TableLockMode.ACCESS_EXCLUSIVE) for table in tree)]
        for wait_ms in waits_ms():
            for _ in range(ROUNDS_MAX):
                if await self._catch_up() <= LAST_ROUND_CHANGES:
                    break
            if await try_locks(ddl, wanted, wait_ms):
                return

    async def _catch_up(self) -> int:
        return sum([await catch_up(self._ddl, *one) for one in self._copies])


@asynccontextmanager
async def switching_together(ddl: Ddl, root: Table) -> AsyncIterator[Switch]:
    """Postpone the switch of online rewrites in a partition tree until the outermost such context ends.

    Until then, a rewritten table has its new descriptor, but its new storage is incomplete and must not be read.
    """
    if ddl.switch is not None:
        yield ddl.switch
        return
    switch = ddl.switch = Switch(ddl, root)
    try:
        yield switch
        await switch.finish()
    finally:
        ddl.switch = None
        switch.close()


async def after_switch(ddl: Ddl, table: Table, step: Callable[[], Awaitable[None]]) -> None:
    """Run a step once a rewritten table is locked and has all its rows, which is now unless its switch is postponed."""
    if ddl.switch is not None and ddl.admits_writers(table):
        ddl.switch.afterwards.append(step)
    else:
        await step()
