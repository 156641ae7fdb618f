"""Builds and drops indexes while clients write to the table, in steps that each run in their own transaction.

An index passes through three states when it is built, and through the same states in reverse when it is dropped:

    delete_only   writes to a row remove its entries but add none
    write_only    all writes maintain the index, but queries do not read it
    public        the index is complete, and queries read it

No step takes a lock that blocks writers, so statements that saw the previous state may still be running. Each step
first waits for their transactions to end. At most two adjacent states are therefore in use at once, which cannot leave
an entry without its row.

Before the index becomes public, the existing rows are backfilled in batches. Each batch takes share locks on its rows,
so that none changes while its entry is written. Large tables are backfilled by workers (`by_workers.fill_by_files`).

If a step fails, the index remains invalid and has to be dropped.

The session builds an index by calling `declare`, `start_writing` and `complete` in this order. It drops an index by
calling `retire` until that returns True.

Source: PostgreSQL 15, chapter "CREATE INDEX" (Building Indexes Concurrently); Rae et al., "Online, Asynchronous Schema
Change in F1", section 3.2.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from shardforge import limits
from shardforge.errors import DatabaseError, QueryError
from shardforge.ids import TableId
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.progress import IndexProgress
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.backfill.by_rows import duplicate, entries_of, row_writer
from shardforge.sql.ddl.backfill.by_workers import fill_by_files
from shardforge.sql.ddl.context import Ddl, Node
from shardforge.sql.ddl.indexes.create_index import define_index
from shardforge.sql.ddl.tables import table_builder as build
from shardforge.sql.execute.dml.rowwriter import IndexWriter, RowWriter
from shardforge.sql.objects.addresses import address_of
from shardforge.sql.objects.cascade import Cascade
from shardforge.txn.coordinator import Isolation, LockStrength, Transaction, WaitPolicy

ROWS_A_BATCH: Final = limits.declare(__name__, "ROWS_A_BATCH", 200, small=3)
"""Rows per backfill transaction. Writers of these rows wait until it commits."""
ATTEMPTS: Final = 100
_RETRYABLE_SQLSTATES: Final = {"40001", "40P01"}  # serialization failure and deadlock, after which a batch is retried
CONCURRENT_DDL_LOCK: Final = TableLockMode.SHARE_UPDATE_EXCLUSIVE


class IndexId(NamedTuple):
    """Identifies an index across transactions."""

    table_id: TableId
    index_id: TableId


async def locked(ddl: Ddl, index_id: IndexId, mode: TableLockMode = CONCURRENT_DDL_LOCK) -> tuple[Table, Index] | None:
    """Lock the table and return its latest descriptor and the index. Returns None if either was dropped."""
    known = ddl.catalog.table_by_id(index_id.table_id)
    if known is None:
        return None
    table = await ddl.lock(known, mode)
    return next(((table, index) for index in table.indexes if index.id == index_id.index_id), None)


async def _set_state(ddl: Ddl, table: Table, index: Index, state: str) -> None:
    with ddl.permitted():  # privileges were checked before the first step
        await ddl.put(replace(build.replace_index(table, replace(index, state=state)), version=table.version + 1))


# ---- building ------------------------------------------------------------------------------------


async def declare(ddl: Ddl, node: Node) -> IndexId | None:
    """Add the index in the delete_only state and return its id, or None if IF NOT EXISTS skips it."""
    defined = await define_index(ddl, node, CONCURRENT_DDL_LOCK)
    if defined is None:
        return None
    table, index = defined
    if table.partitioning is not None:
        raise QueryError(f'cannot create index on partitioned table "{table.name}" concurrently', "0A000")
    await _set_state(ddl, table, index, "delete_only")
    return IndexId(table.id, index.id)


async def start_writing(ddl: Ddl, index_id: IndexId) -> None:
    """Advance a declared index to write_only, so that writers maintain it. Raises: 42P01."""
    table, index = await _wait_for_older_writers(ddl, index_id)
    if index.state == "delete_only":
        await _set_state(ddl, table, index, "write_only")


async def complete(ddl: Ddl, index_id: IndexId) -> None:
    """Backfill the existing rows and make the index public. Raises: 23505, 42P01."""
    table, index = await _wait_for_older_writers(ddl, index_id)
    if index.state == "delete_only":
        raise _dropped_error()
    rows = max(0, int(ddl.catalog.statistics.rows_of(table)))
    progress = IndexProgress(ddl.catalog.database.name, table.id, index.id, rows)
    ddl.store.progress[ddl.ctx.session_id] = progress
    try:
        if index.needs_backfill and not await fill_by_files(ddl, table, index, progress):
            with ddl.ctx.as_owner(table):
                await _fill(ddl, table, index, progress)
    finally:
        ddl.store.progress.pop(ddl.ctx.session_id, None)
    await _set_state(ddl, table, index, "public")


async def _wait_for_older_writers(ddl: Ddl, index_id: IndexId) -> tuple[Table, Index]:
    """Return the table and the index after waiting for writers that may have seen an older state."""
    found = await locked(ddl, index_id)
    if found is None:
        raise _dropped_error()
    await ddl.outlast_writers(found[0])
    return found


def _dropped_error() -> QueryError:
    return QueryError("the index was dropped while it was being built", "42P01")


async def _fill(ddl: Ddl, table: Table, index: Index, progress: IndexProgress) -> None:
    progress.rows = 0
    rows = row_writer(ddl, table)
    entries = next(writer for writer in rows.indexes if writer.index.id == index.id)
    space = IndexSpace(table, table.indexes[0])
    reading = ddl.store.coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
    try:
        async for chunk in reading.scan_index(space):
            keys = [key for key, _ in chunk]
            for start in range(0, len(keys), ROWS_A_BATCH):
                batch = keys[start : start + ROWS_A_BATCH]
                # Skip locked rows at first, then wait for each in its own transaction. A batch that waited would block
                # the writers of all the rows that it had already locked.
                for busy in await _fill_batch(ddl, rows, entries, batch, WaitPolicy.SKIP):
                    await _fill_batch(ddl, rows, entries, [busy], WaitPolicy.BLOCK)
                progress.rows += len(batch)
    finally:
        await reading.rollback()


async def _fill_batch(
    ddl: Ddl, rows: RowWriter, entries: IndexWriter, keys: Sequence[bytes], policy: WaitPolicy
) -> list[bytes]:
    """Run `_write_entries` in its own transaction, retrying on serialization failures and deadlocks."""
    attempt = 1
    while True:
        transaction = ddl.store.coordinator.begin(Isolation.READ_COMMITTED)
        try:
            skipped = await _write_entries(ddl, transaction, (rows, entries), keys, policy)
            await transaction.commit()
        except DatabaseError as error:
            await transaction.rollback()
            if error.sqlstate not in _RETRYABLE_SQLSTATES or attempt == ATTEMPTS:
                raise
            attempt += 1
        except BaseException:
            await transaction.rollback()
            raise
        else:
            return skipped


async def _write_entries(
    ddl: Ddl,
    transaction: Transaction,
    writers: tuple[RowWriter, IndexWriter],
    keys: Sequence[bytes],
    policy: WaitPolicy,
) -> list[bytes]:
    """Lock the rows with these keys and write their entries. Returns the keys skipped because they were locked."""
    rows, entries = writers
    unique: dict[bytes, tuple[bytes, Sequence[object]]] = {}
    skipped = []
    context = ddl.ctx.execution
    for lock in await transaction.lock(keys, LockStrength.SHARE, policy):
        if not lock.granted:
            skipped.append(lock.key)
        elif lock.value is not None:  # otherwise the row was deleted concurrently
            row = rows.decode(lock.value)
            for found in entries.entries(row, context):
                if not found.unique:
                    transaction.put(found.key, lock.key, blind=True)
                    continue
                values = entries.values(row, context)
                if found.key in unique:
                    raise duplicate(ddl, rows.table, entries.index, values)
                unique[found.key] = (lock.key, values)
    for entry in await transaction.lock(sorted(unique), LockStrength.UPDATE, policy):
        row_key, values = unique[entry.key]
        if not entry.granted:
            skipped.append(row_key)
        elif entry.value is None:
            transaction.put(entry.key, row_key)
        elif entry.value != row_key:
            raise duplicate(ddl, rows.table, entries.index, values)
    return skipped


# ---- dropping ------------------------------------------------------------------------------------


async def retire(ddl: Ddl, index_id: IndexId) -> bool:
    """Move an index one state closer to removal. Returns True once it is dropped. Raises: 2BP01."""
    found = await locked(ddl, index_id)
    if found is None:
        return True
    table, index = found
    if index.state == "public":
        Cascade(ddl.catalog, ddl.search_path, [address_of(index)]).report(cascade=False)
        await _set_state(ddl, table, index, "write_only")
        return False
    if index.state == "write_only":
        await ddl.outlast(table)  # queries may still read the index
        await _set_state(ddl, table, index, "delete_only")
        return False
    await ddl.outlast_writers(table)
    entries = entries_of(table, index)
    await ddl.mark_dropped(entries.table, entries.indexes)
    remaining = tuple(other for other in table.indexes if other.id != index.id)
    with ddl.permitted():
        await ddl.revise(table, indexes=remaining)
    return True
