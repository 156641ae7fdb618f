"""The values of keys: from this node's replica where it can answer, and else by one call for each shard."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from shardforge.ids import Timestamp
from shardforge.scheduler.yielding import ROWS, each, takes_long, yield_point
from shardforge.shard.calls.messages import ReadKeys
from shardforge.shard.client.client import Shard, ShardClient, ask_all
from shardforge.shard.replica.reader import LargeRowError
from shardforge.storage.damage import DamageError
from shardforge.storage.newest_cache import Entry

if TYPE_CHECKING:
    from shardforge.txn.transaction import Transaction

KEYS_A_CALL: Final = 1_000


def try_version(shard: Shard, key: bytes, timestamp: Timestamp) -> Entry | None:
    """The committed version of a key at a timestamp, if that is known without waiting."""
    reader = shard.reader(timestamp)
    if reader is None:
        return None
    try:
        return reader.try_version(key, timestamp) if reader.pending.on(key) is None else None
    except (DamageError, LargeRowError):  # a call can wait for the repair, or read in slices
        return None


async def values_at(client: ShardClient, keys: Sequence[bytes], timestamp: Timestamp) -> list[bytes | None]:
    """The committed values of keys at a timestamp, in their order."""
    found: list[bytes | None] = []
    left: list[int] = []
    for key in keys:
        if len(found) % ROWS == ROWS - 1:
            yield_point()
        shard = client.router.shard_of(key)
        entry = try_version(shard, key, timestamp)
        if entry is None and not left:
            takes_long()
            if await shard.catches_up(timestamp):
                entry = try_version(shard, key, timestamp)
        if entry is None:
            left.append(len(found))
        found.append(None if entry is None else entry[1])
    for first in range(0, len(left), KEYS_A_CALL):
        takes_long()
        await _ask_for(client, keys, timestamp, found, left[first : first + KEYS_A_CALL])
    return found


async def _ask_for(
    client: ShardClient, keys: Sequence[bytes], timestamp: Timestamp, found: list[bytes | None], left: list[int]
) -> None:
    """Fill in the values at these places."""
    while left:
        wanted: dict[Shard, list[int]] = {}
        for place in left:
            wanted.setdefault(client.router.shard_of(keys[place]), []).append(place)
        answers = await ask_all(
            [(shard, ReadKeys([keys[place] for place in places], timestamp)) for shard, places in wanted.items()]
        )
        left = []
        for (shard, places), answer in zip(wanted.items(), answers, strict=True):
            versions = () if answer is None else answer.versions
            if answer is not None:
                shard.offer(timestamp, answer.index)
            for place, version in zip(places, versions, strict=False):
                found[place] = version[1]
            left += places[len(versions) :]


async def get_many(transaction: Transaction, client: ShardClient, keys: Sequence[bytes]) -> list[bytes | None]:
    """The values of keys in a transaction's view, in their order."""
    if not keys:
        return []
    timestamp = transaction.snapshot or await transaction.read_timestamp()
    writes, reads, streamed = transaction.writes, transaction.reads, transaction.streamed
    if reads is None and not transaction.has_written:
        return await values_at(client, keys, timestamp)
    found: list[bytes | None] = []
    stored: list[int] = []
    intents: dict[bytes, bytes | None] = {}
    if streamed is not None:
        intents = await streamed.values(transaction, [key for key in each(keys) if writes.seen(key)[0] is None])
    for key in each(keys):
        seen, own = writes.seen(key)
        if key in intents:
            own = intents[key]
        elif not seen:
            stored.append(len(found))
            if reads is not None:
                reads.keys[key] = None
        found.append(own)
    values = await values_at(client, [keys[place] for place in stored], timestamp)
    for place, value in zip(stored, values, strict=True):
        found[place] = value
    return found
