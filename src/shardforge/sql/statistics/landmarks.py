"""Finds *landmarks*: keys that are spread about evenly among a table's rows, to guide sampling (`sampling.py`).

They come from the indexes of the shards' storage files, so no rows are read. The key range alone does not show where
rows are dense: one tenant among thousands may have a third of them. A sample that starts from the landmarks cannot miss
such a tenant.
"""

from __future__ import annotations

from shardforge.shard.calls.stored import LandmarksIn
from shardforge.shard.client.client import ShardClient
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import IndexSpace


async def landmarks_of(access: ShardClient, table: Table, changed: list[bytes]) -> list[bytes]:
    """Collect landmarks from the table's shard leaders, and add those in `changed`. Raises DatabaseError."""
    found: list[bytes] = []
    for span in IndexSpace(table, table.indexes[0]).whole():
        for _, response in await access.ask_over([span], LandmarksIn(*span)):
            found += response.keys
    return found + changed
