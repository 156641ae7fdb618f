"""A trial restore: a whole backup into a node made for it, whose indexes must agree with its rows."""

from __future__ import annotations

import tempfile
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from dataclasses import replace

from shardforge.backup.archive import Archive
from shardforge.backup.local import LocalCluster
from shardforge.backup.recovery import restore
from shardforge.config import Config
from shardforge.errors import StorageError
from shardforge.ids import Timestamp
from shardforge.node import Node
from shardforge.sql.catalog.descriptors import Index, Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.store import CatalogStore
from shardforge.txn.coordinator import Isolation


async def trial_restore(archive: Archive, at: Timestamp | None, progress: Callable[[int, int], None]) -> list[str]:
    """A summary of the restored data, a line a database. Raises StorageError XX001 when an index lacks entries."""
    defaults = Config()
    with tempfile.TemporaryDirectory(prefix="shardforge-trial-") as folder:
        cluster = replace(defaults.cluster, data_directory=folder, bind_address="127.0.0.1:0")
        quiet = replace(defaults.monitoring, log_level="error")
        node = Node(replace(defaults, cluster=cluster, monitoring=quiet))
        await node.start()
        try:
            assert node.instance is not None, "it serves"
            await restore(LocalCluster(node.instance), archive, at, progress=progress)
            return [line async for line in _looked_through(node.instance.catalog)]
        finally:
            await node.stop()


async def _looked_through(catalog: CatalogStore) -> AsyncIterator[str]:
    for database in catalog.databases():
        tables = list(catalog.current(database.name).tables())
        total = 0
        for table in tables:
            rows = await _count(catalog, table, table.indexes[0])
            total += rows
            for index in table.indexes[1:]:
                if index.predicate is None and (found := await _count(catalog, table, index)) != rows:
                    raise StorageError(
                        f'index "{index.name}" of table "{table.name}" has {found} entries for {rows} rows', "XX001"
                    )
        yield f'database "{database.name}": {len(tables)} tables, {total} rows, their indexes agree'


async def _count(catalog: CatalogStore, table: Table, index: Index) -> int:
    transaction = catalog.coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
    count = 0
    try:
        async with aclosing(transaction.scan_index(IndexSpace(table, index))) as chunks:
            async for chunk in chunks:
                count += len(chunk)
    finally:
        await transaction.rollback()
    return count
