"""Restores the records of commit keys, through a staging table that has no descriptor in the catalog.

A *commit key* is a client's idempotency key for a transaction. Its record makes a retry of that transaction succeed
without any effect. So a record must not take effect before the transaction's rows are visible, and must not outlive an
abandoned restore. The records are therefore restored into the staging table, and the restore's final transaction copies
them to their real keys.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final

from msgspec.structs import replace

from shardforge.encoding.keys import NO_TABLE
from shardforge.ids import TableId
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.descriptors import Column, Table
from shardforge.sql.catalog.indexes import Index, IndexColumn
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.stored_rows import put_locked
from shardforge.sql.catalog.table_parts import Sharding
from shardforge.sql.stored.copied_pairs import Keys
from shardforge.sql.stored.oid_map import OidMap
from shardforge.sql.types.oids import BYTEA
from shardforge.storage.engine import Pair
from shardforge.txn.coordinator import Coordinator, Isolation, Transaction

RECORDS: Final = Table(
    id=TableId(NO_TABLE),
    name="commit keys",
    schema_id=0,
    columns=(Column(1, "digest", BYTEA),),
    indexes=(Index(TableId(0), "", 0, (IndexColumn(1),), primary=True),),
    sharding=Sharding("hash"),
    layouts=((),),
)
"""A table descriptor whose rows occupy the same keys as the records (`commit_key_prefix`)."""


def staging_table(number: int) -> Table:
    """Return the table in which the records are staged. `number` is an unused oid."""
    return replace(RECORDS, id=TableId(number))


async def remove_records(transaction: Transaction) -> None:
    """Remove this cluster's own records."""
    async with aclosing(_rows(transaction.coordinator, RECORDS)) as chunks:
        async for rows in chunks:
            await put_locked(transaction, dict.fromkeys(key for key, _ in rows))
            await transaction.stream()


async def publish_staged_records(transaction: Transaction, staging: Table) -> None:
    """Copy the staged records to their real keys, and mark the staging table for background deletion."""
    coordinator = transaction.coordinator
    as_records = Keys([(staging, RECORDS)], OidMap({}))
    async with aclosing(_rows(coordinator, staging)) as chunks:
        async for rows in chunks:
            transaction.put_all(as_records(rows), ())
            await transaction.stream()
    marker = codec.encode_dropped(codec.Dropped(staging), coordinator.cluster_version)
    await put_locked(transaction, {codec.dropped_key(staging.id): marker})


async def _rows(coordinator: Coordinator, table: Table) -> AsyncGenerator[list[Pair]]:
    reader = coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
    try:
        async with aclosing(reader.scan_index(IndexSpace(table, table.indexes[0]))) as chunks:
            async for chunk in chunks:
                yield list(chunk)
    finally:
        await reader.rollback()
