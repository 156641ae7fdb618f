"""A bookmark says which state of a table a saved copy has, so that its owner needs only the later changes.

It keeps no versions. Each shard checks it instead: by its GC threshold, and by a mark of its history
(`shard/state/terms.py`). The owner of a bookmark that is refused compares all rows.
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
    """The state of some keys at a timestamp."""

    timestamp: Timestamp
    keys: int
    """A digest of their spans. At a standby, a table's number may come to name other spans."""
    marks: list[tuple[Bounds, Mark]]
    """The span and the mark of each shard."""

    def supersedes(self, earlier: Bookmark | None) -> bool:
        """Whether it is worth storing. While the shards apply nothing, they go on accepting the earlier one."""
        return earlier is None or self.marks != earlier.marks


async def take_bookmark(client: ShardClient, keys: Keys, timestamp: Timestamp) -> Bookmark | None:
    """Wait for the keys' commits up to an allocated timestamp, and return its bookmark; None if there can be none."""
    spans = keys.whole()
    answers = await client.ask_over(spans, AskMark(spans, timestamp))
    marks = [(shard.descriptor.span.bounds, answer.mark) for shard, answer in answers if answer.mark is not None]
    return Bookmark(timestamp, _digest(keys), marks) if len(marks) == len(answers) else None


async def check_bookmark(client: ShardClient, keys: Keys, bookmark: Bookmark) -> None:
    """Raise 72000 unless the shards have had the bookmark's state, and still have all changes since."""
    if bookmark.keys != _digest(keys):
        raise too_old()
    spans = keys.whole()
    for (low, high), mark in bookmark.marks:
        within = [(max(start, low), min(end, high)) for start, end in spans if start < high and low < end]
        await client.ask_over(within, CheckMark(mark, within, bookmark.timestamp))


def is_refusal(error: Exception) -> bool:
    """Whether an error says that the shards cannot name the changes since a timestamp."""
    return isinstance(error, QueryError) and error.sqlstate == "72000"


def _digest(keys: Keys) -> int:
    return xxh3_64_intdigest(msgspec.msgpack.encode((keys.whole(), keys.infix())))
