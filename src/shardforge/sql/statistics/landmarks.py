"""Keys that lie about evenly among a table's rows, from the indexes of its shards' files.

Keys alone do not tell where rows are crowded: one tenant among thousands may have a third of them. A sample that begins
with these keys cannot overlook it.
"""

from __future__ import annotations

from shardforge.shard.calls.stored import LandmarksIn
from shardforge.shard.client.client import ShardClient
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import IndexSpace


async def landmarks_of(access: ShardClient, table: Table, changed: list[bytes]) -> list[bytes]:
    """The landmarks that the table's leaders find, and those of its changes. Raises: DatabaseError."""
    found: list[bytes] = []
    for span in IndexSpace(table, table.indexes[0]).whole():
        for _, answer in await access.ask_over([span], LandmarksIn(*span)):
            found += answer.keys
    return found + changed
