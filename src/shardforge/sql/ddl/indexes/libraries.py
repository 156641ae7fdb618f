"""Detects which ICU library produced a table's collation keys, and records it in the table's descriptor.

An index on collated text stores ICU sort keys, and is only usable with a library that produces the same keys. A library
is identified by a digest, which descriptors from earlier releases lack. They have only the collation rule version, and
that is ambiguous: ICU 72 and 73 share a version, yet their keys for `@` differ.

So `record_libraries` tries every installed library with that version. A library matches an index if it reproduces
exactly the stored entries from all rows. Sampling would miss a single row with a rare character, or the few entries
that an earlier release wrote after the library had changed.

Rows and entries are read at one snapshot, so writers in other processes are not blocked.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import aclosing
from typing import Final

from msgspec.structs import replace

from shardforge.errors import QueryError
from shardforge.scheduler.cleanup import followed_by
from shardforge.sql.bind.partitions import partitions_of
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.partitioning import PartitionColumn, Partitioning
from shardforge.sql.catalog.sharing.libraries import (
    has_unchecked_bounds,
    has_unchecked_expressions,
    has_unchecked_keys,
    stored_indexes,
)
from shardforge.sql.ddl.backfill.by_rows import index_writer, scan_rows
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.ddl.indexes.bounds import with_new_bounds
from shardforge.sql.ddl.indexes.concurrently import CONCURRENT_DDL_LOCK
from shardforge.sql.ddl.tables.table_builder import replace_index
from shardforge.sql.ddl.tables.text_orders import expression_orders
from shardforge.sql.types.collation import icu
from shardforge.sql.types.collation.orders import is_available, lacks_digest, library_digest, was_of_system
from shardforge.txn.coordinator import Isolation, Transaction

_UNKNOWN_LIBRARY: Final = ("0:und",)
"""A library version that does not exist, recorded for an index whose entries do not match the current library."""


async def record_libraries(ddl: Ddl, known: Table) -> Table:
    """Store the digests of the matching libraries. Keys that match no library on this node remain unchecked."""
    before = table = await ddl.lock(known, CONCURRENT_DDL_LOCK)
    for index in stored_indexes(before):  # primary index first, because the others contain its keys
        table = replace_index(table, await _checked_index(ddl, table, index))
    if has_unchecked_bounds(table):
        table = await _with_checked_bounds(ddl, table)
    if table != before:
        table = await ddl.revise(table)
    return table


def _with_digests[Part: IndexColumn | PartitionColumn](
    parts: tuple[Part, ...], orders: list[str]
) -> Iterator[tuple[Part, ...]]:
    """Yield one copy of the columns per library that could have produced their keys, with that library's digests."""
    tried: list[list[str]] = []
    for library in icu.libraries():
        digests = [
            library_digest(order, library) if lacks_digest(order) else part.digest
            for part, order in zip(parts, orders, strict=True)
        ]
        if digests not in tried and all(digests[place] for place, order in enumerate(orders) if lacks_digest(order)):
            tried.append(digests)
            yield tuple([replace(part, digest=digest) for part, digest in zip(parts, digests, strict=True)])


async def _checked_index(ddl: Ddl, table: Table, index: Index) -> Index:
    needs_check = False
    if has_unchecked_expressions(table, index):
        orders = expression_orders(ddl, table, index)
        needs_check = any(map(was_of_system, orders))
        checked = replace(index, computed_by=orders)
    else:
        checked = index
    if not has_unchecked_keys(index):
        fits = not needs_check or await _fits(ddl, table, checked)
        return checked if fits else replace(index, computed_by=_UNKNOWN_LIBRARY)
    for columns in _with_digests(
        index.columns, [one.recorded_order or one.recorded_sort_keys for one in index.columns]
    ):
        candidate = replace(checked, columns=columns)
        if await _fits(ddl, table, candidate):
            return candidate
    return index


async def _fits(ddl: Ddl, table: Table, index: Index) -> bool:
    """Whether an index's stored entries equal those that this node computes from the rows."""
    table = replace_index(table, index)
    needed = index.recorded_orders + (() if index.unique else table.indexes[0].recorded_orders)
    if not all(map(is_available, needed)):
        return False
    reading = ddl.store.coordinator.begin(Isolation.REPEATABLE_READ, read_only=True)
    with ddl.ctx.as_owner(table):
        return await followed_by(_compare_entries(ddl, table, index, reading), reading.rollback)


async def _compare_entries(ddl: Ddl, table: Table, index: Index, reading: Transaction) -> bool:
    writer, context, matched = index_writer(ddl, table, index), ddl.ctx.execution, 0
    async with aclosing(scan_rows(ddl, table, reading)) as chunks:
        async for chunk in chunks:
            expected = [(entry.key, key) for key, row in chunk for entry in writer.old_entries(row, context)]
            keys = [key for key, _ in expected]
            stored = keys if index.primary else await reading.get_many(keys)
            present = sum(row_key == value for (_, row_key), value in zip(expected, stored, strict=True))
            if present < len(expected) and index.state == "public":  # an index being built is incomplete
                return False
            matched += present
    return index.primary or matched == await _count_entries(IndexSpace(table, index), reading)


async def _count_entries(space: IndexSpace, reading: Transaction) -> int:
    return sum([len(chunk) async for chunk in reading.scan_index(space)])


async def _with_checked_bounds(ddl: Ddl, table: Table) -> Table:
    assert table.partitioning is not None, "it has bounds"
    strategy, parts = table.partitioning.strategy, table.partitioning.columns
    for columns in _with_digests(parts, [part.recorded_order for part in parts]):
        candidate = replace(table, partitioning=Partitioning(strategy, columns))
        if await _bounds_match(ddl, candidate):
            return candidate
    return table


async def _bounds_match(ddl: Ddl, table: Table) -> bool:
    """Whether encoding the text of each bound reproduces its stored keys."""
    try:
        return await with_new_bounds(ddl, table) == partitions_of(ddl.catalog, table)
    except QueryError as error:
        if error.sqlstate != "42P17":
            raise
        return False  # a range is empty under this collation
