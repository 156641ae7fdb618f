"""Updates stale index keys and generated columns without blocking writers (docs/internals/semantics.md).

Stored values are stale if a function or encoding that produced them now gives different results. Each step here runs in
its own transaction. A stale index is rebuilt with the steps of REINDEX CONCURRENTLY: a second index (the twin) is
built, and the two swap their entries. A table is rewritten only if some row would change, because a rewrite invalidates
the table's changefeeds and older snapshots.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import aclosing

from msgspec.structs import replace

from shardforge.scheduler.yielding import each
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.ddl.backfill.by_rows import Row, scan_rows, verify_distinct
from shardforge.sql.ddl.backfill.rewrite import rewrite_columns
from shardforge.sql.ddl.backfill.verification import verify_changed
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.indexes.concurrently import CONCURRENT_DDL_LOCK, IndexId, complete, locked
from shardforge.sql.ddl.indexes.exclusions import verify_exclusion
from shardforge.sql.ddl.indexes.reindex import exchange
from shardforge.sql.ddl.tables.generated_columns import generator
from shardforge.sql.ddl.tables.table_builder import replace_column, replace_index
from shardforge.sql.ddl.tables.text_orders import new_semantics, with_new_row_keys
from shardforge.sql.execute.dml.rowwriter import RowWriter, row_codec, stored_positions
from shardforge.sql.stored.staleness import missed_changes
from shardforge.txn.coordinator import Transaction
from shardforge.txn.feeds.feed import Feed, changes

type _Test = Callable[[bytes, Row], bool]
"""A predicate over a stored key and its row."""


def stale_columns(catalog: CatalogSnapshot, table: Table) -> list[Column]:
    """The generated columns whose stored values may differ from what the current release computes."""
    columns = table.columns if table.partitioning is None else ()
    return [column for column in columns if missed_changes(catalog, table, column, column.semantics)]


def difference_test(ddl: Ddl, table: Table, column: Column) -> Callable[[Row], bool]:
    """Return a predicate for rows whose generated column differs from its recomputed value, even as 1.0 vs. 1.00."""
    compute, encode, at = generator(ddl, table, column), row_codec(table).encode, stored_positions(table)[column.id]
    return lambda row: encode((*row[:at], compute(row), *row[at + 1 :])) != encode(row)


async def recompute_columns(ddl: Ddl, known: Table) -> None:
    """Recompute stale generated columns, like SET EXPRESSION. Raises: class 23 for a constraint violation."""
    table = new = await ddl.lock(known, CONCURRENT_DDL_LOCK)
    await ddl.outlast_writers(table)  # writers that start later already compute the new results
    columns = stale_columns(ddl.catalog, table)
    for column in columns:
        new = replace_column(new, replace(column, semantics=new_semantics(ddl, table, column)))
    with ddl.permitted(), ddl.ctx.as_owner(table):
        tests = [difference_test(ddl, table, column) for column in columns]
        if await _has_row(ddl, table, lambda _key, row: any(differs(row) for differs in tests)):
            await rewrite_columns(ddl, table, new, {column.id: generator(ddl, table, column) for column in columns})
        else:
            await ddl.revise(new)
    await verify_changed(ddl)


async def renew_primary_key(ddl: Ddl, known: Table) -> None:
    """Convert the primary key to the current encoding. Raises: 23505 if two rows would get the same key."""
    table = await ddl.lock(known, CONCURRENT_DDL_LOCK)
    new = replace_index(table, with_new_row_keys(ddl, table, table.indexes[0]))
    new_key = RowWriter(replace(new, indexes=new.indexes[:1])).row_key
    # Compare with the stored key: the old encoding of citext inside a row or range cannot be reproduced.
    if await _will_have_row(ddl, table, lambda key, row: key != new_key(row)):
        await rewrite_columns(ddl, table, new, {})
    else:
        await ddl.revise(new)


async def fill_and_exchange(ddl: Ddl, index: IndexId, twin: IndexId) -> None:
    """Backfill a twin and swap its entries with those of the index. Raises: 23505, 23P01.

    Both happen in one transaction, so that no dump or backup sees the twin as a valid index.
    """
    if await locked(ddl, index) is None:  # the twin must not keep enforcing a dropped constraint
        return
    await complete(ddl, twin)
    found = await locked(ddl, twin)
    if found is not None and found[1].guarded:  # a deferrable or exclusion index accepts conflicting entries
        await ddl.outlast_writers(found[0])  # they may have checked the twin before it was backfilled
        await (verify_exclusion if found[1].exclusion else verify_distinct)(ddl, *found)
    await exchange(ddl, index, twin)


async def _has_row(ddl: Ddl, table: Table, test: _Test, reading: Transaction | None = None) -> bool:
    async with aclosing(scan_rows(ddl, table, reading)) as chunks:
        async for chunk in chunks:
            if any(test(key, row) for key, row in each(chunk)):
                return True
    return False


async def _will_have_row(ddl: Ddl, table: Table, test: _Test) -> bool:
    """Whether any row satisfies `test`, including rows that are written during the scan.

    If the result is False, the table is left locked exclusively, so that no such row can appear.
    """
    coordinator, decode = ddl.store.coordinator, row_codec(table).decode
    feed = await Feed.open(coordinator, IndexSpace(table, table.indexes[0]), ddl.ctx.execution.spill)

    async def was_written() -> bool:
        found = False
        async for batch in changes(feed):
            found = found or any(one.after is not None and test(one.key, decode(one.after)) for one in each(batch))
        return found

    try:
        reading = coordinator.begin_past(feed.position)
        try:
            found = await _has_row(ddl, table, test, reading)
        finally:
            await reading.rollback()
        if found or await was_written():
            return True
        await ddl.lock_exclusively(table)
        return await was_written()
    finally:
        feed.close()
