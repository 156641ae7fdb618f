"""Keys that lie about evenly among a table's rows, from the indexes of this node's files.

Keys alone do not tell where rows are crowded: one tenant among thousands may have a third of them. A sample that begins
with these keys cannot overlook it.
"""

from __future__ import annotations

from functools import partial

from shardforge.ports import Blocking
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.storage import mvcc
from shardforge.txn.store import Store


async def landmarks_in_files(store: Store, blocking: Blocking, table: Table) -> list[bytes]:
    """The landmarks in shards that have a replica here. Raises: StorageError."""
    found: list[bytes] = []
    for start, end in IndexSpace(table, table.indexes[0]).whole():
        for shard, low, high in store.router.shards_of(start, end):
            replica = store.host.find(shard.replica.id)
            if replica is not None and replica.is_whole:
                slices = await blocking.run(partial(replica.engine.weights, *mvcc.versions_of(low, high)))
                found += [mvcc.key_of(key) for key, _ in slices or ()]
    return found
