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
from shardforge.sql.ddl.indexes.concurrently import BESIDE_WRITERS
from shardforge.sql.ddl.tables.table_builder import replace_index
from shardforge.sql.ddl.tables.text_orders import computing_orders
from shardforge.sql.types.collation import icu
from shardforge.sql.types.collation.orders import digest_by, is_available, lacks_digest, was_of_system
from shardforge.txn.coordinator import Isolation, Transaction

_BY_UNKNOWN: Final = ("0:und",)
"""A library version that does not exist, recorded for an index whose entries do not match the current library."""


async def record_libraries(ddl: Ddl, known: Table) -> Table:
    """Store the digests of the matching libraries. Keys that match no library on this node remain unchecked."""
    before = table = await ddl.lock(known, BESIDE_WRITERS)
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
            digest_by(order, library) if lacks_digest(order) else part.digest
            for part, order in zip(parts, orders, strict=True)
        ]
        if digests not in tried and all(digests[place] for place, order in enumerate(orders) if lacks_digest(order)):
            tried.append(digests)
            yield tuple([replace(part, digest=digest) for part, digest in zip(parts, digests, strict=True)])


async def _checked_index(ddl: Ddl, table: Table, index: Index) -> Index:
    is_in_doubt = False
    if has_unchecked_expressions(table, index):
        orders = computing_orders(ddl, table, index)
        is_in_doubt = any(map(was_of_system, orders))
        checked = replace(index, computed_by=orders)
    else:
        checked = index
    if not has_unchecked_keys(index):
        fits = not is_in_doubt or await _fits(ddl, table, checked)
        return checked if fits else replace(index, computed_by=_BY_UNKNOWN)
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
        return await followed_by(_has_entries_of_rows(ddl, table, index, reading), reading.rollback)


async def _has_entries_of_rows(ddl: Ddl, table: Table, index: Index, reading: Transaction) -> bool:
    writer, context, found = index_writer(ddl, table, index), ddl.ctx.execution, 0
    async with aclosing(scan_rows(ddl, table, reading)) as chunks:
        async for chunk in chunks:
            wanted = [(entry.key, key) for key, row in chunk for entry in writer.old_entries(row, context)]
            keys = [key for key, _ in wanted]
            stored = keys if index.primary else await reading.get_many(keys)
            present = sum(row_key == value for (_, row_key), value in zip(wanted, stored, strict=True))
            if present < len(wanted) and index.state == "public":  # an index being built is incomplete
                return False
            found += present
    return index.primary or found == await _count_entries(IndexSpace(table, index), reading)


async def _count_entries(space: IndexSpace, reading: Transaction) -> int:
    return sum([len(chunk) async for chunk in reading.scan_index(space)])


async def _with_checked_bounds(ddl: Ddl, table: Table) -> Table:
    assert table.partitioning is not None, "it has bounds"
    strategy, parts = table.partitioning.strategy, table.partitioning.columns
    for columns in _with_digests(parts, [part.recorded_order for part in parts]):
        candidate = replace(table, partitioning=Partitioning(strategy, columns))
        if await _has_these_bounds(ddl, candidate):
            return candidate
    return table


async def _has_these_bounds(ddl: Ddl, table: Table) -> bool:
    """Whether encoding the text of each bound reproduces its stored keys."""
    try:
        return await with_new_bounds(ddl, table) == partitions_of(ddl.catalog, table)
    except QueryError as error:
        if error.sqlstate != "42P17":
            raise
        return False  # a range is empty under this collation
