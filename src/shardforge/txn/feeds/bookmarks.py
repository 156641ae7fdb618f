"""Defines bookmarks, which let a reader of a table's changes resume after a restart.

A reader that saves a copy of a table, such as the columnar copy, saves a bookmark with it. After a restart it then
needs only the changes since the bookmark's timestamp.

A bookmark does not protect any versions from garbage collection. Instead, each shard checks that it still has the
versions since that timestamp, and that its history includes the bookmark's *mark*, which identifies a point in the
shard's history (`shard/state/terms.py`). If a shard rejects the bookmark, the reader must compare its whole copy with
the table.
"""

from __future__ import annotations

import msgspec
from xxhash import xxh3_64_intdigest

from shardforge.errors import QueryError
from shardforge.ids import Bounds, Timestamp
from shardforge.shard.calls.feeds import AskMark, CheckMark
from shardforge.shard.client.client import ShardClient
from shardforge.shard.replica.reader import too_old
from shardforge.shard.state.terms import Mark
from shardforge.txn.feeds.change_watcher import Keys


class Bookmark(msgspec.Struct, frozen=True, array_like=True):
    """Identifies the state of a set of keys at a timestamp."""

    timestamp: Timestamp
    keys: int
    """A digest of the keys' spans. On a standby, a table's number may later refer to different spans."""
    marks: list[tuple[Bounds, Mark]]
    """The span and the mark of each shard."""

    def supersedes(self, earlier: Bookmark | None) -> bool:
        """Whether this bookmark should replace `earlier`. It need not if no shard has applied anything since."""
        return earlier is None or self.marks != earlier.marks


async def take_bookmark(client: ShardClient, keys: Keys, timestamp: Timestamp) -> Bookmark | None:
    """Wait for the keys' commits up to an allocated timestamp. Return its bookmark, or None if a shard has no mark."""
    spans = keys.whole()
    responses = await client.ask_over(spans, AskMark(spans, timestamp))
    marks = [(shard.descriptor.span.bounds, answer.mark) for shard, answer in responses if answer.mark is not None]
    return Bookmark(timestamp, _digest(keys), marks) if len(marks) == len(responses) else None


async def check_bookmark(client: ShardClient, keys: Keys, bookmark: Bookmark) -> None:
    """Raise 72000 unless the shards' history includes the bookmark's state and they retain all changes since."""
    if bookmark.keys != _digest(keys):
        raise too_old()
    spans = keys.whole()
    for (low, high), mark in bookmark.marks:
        within = [(max(start, low), min(end, high)) for start, end in spans if start < high and low < end]
        await client.ask_over(within, CheckMark(mark, within, bookmark.timestamp))


def is_history_lost(error: Exception) -> bool:
    """Whether an error means that the shards can no longer list the changes since a timestamp."""
    return isinstance(error, QueryError) and error.sqlstate == "72000"


def _digest(keys: Keys) -> int:
    return xxh3_64_intdigest(msgspec.msgpack.encode((keys.whole(), keys.infix())))
