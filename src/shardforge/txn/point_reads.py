"""Reads the values of individual keys, from a replica on this machine if possible, or else with one call per shard."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from shardforge import limits
from shardforge.ids import Timestamp
from shardforge.scheduler.yielding import ROWS, each, takes_long, yield_point
from shardforge.shard.calls.messages import Done
from shardforge.shard.calls.reads import ReadKeys, ScanPastDamage
from shardforge.shard.calls.replies import Later
from shardforge.shard.client.client import Shard, ask_all
from shardforge.shard.replica.reader import LargeRowError
from shardforge.storage.damage import DamageError
from shardforge.storage.newest_cache import Entry
from shardforge.storage.past_damage import Gap

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator
    from shardforge.txn.transaction import Transaction

KEYS_A_CALL: Final = limits.declare(__name__, "KEYS_A_CALL", 1_000, small=3)


def try_version(shard: Shard, key: bytes, timestamp: Timestamp) -> Entry | None:
    """Return the committed version of a key at a timestamp, or None if that would require waiting."""
    reader = shard.reader(timestamp)
    if reader is None:
        return None
    try:
        return reader.try_version(key, timestamp) if reader.knows(key, timestamp) else None
    except DamageError, LargeRowError:  # a call can wait for the repair, or read the row in slices
        return None


async def values_at(coordinator: Coordinator, keys: Sequence[bytes], timestamp: Timestamp) -> list[bytes | None]:
    """Return the committed values of `keys` at a timestamp, in order."""
    versions = await versions_at(coordinator, keys, timestamp)
    return [entry[1] for entry in versions]


async def values_past_damage(
    coordinator: Coordinator, keys: Sequence[bytes], timestamp: Timestamp, passes_gap: Callable[[Gap], None]
) -> list[bytes | None]:
    """Like `values_at`, but also reads quarantined shards. An unreadable row is reported and treated as absent."""
    found: list[bytes | None] = []
    for key in keys:
        past = await coordinator.client.ask_at(key, ScanPastDamage(key, key + b"\x00", timestamp))
        if past.gap is not None and not past.rows:
            passes_gap(past.gap)
        found.append(past.rows[0][1] if past.rows else None)
    return found


async def stored_values(transaction: Transaction, keys: Sequence[bytes], timestamp: Timestamp) -> list[bytes | None]:
    """Return the committed values of `keys`, skipping corruption if the transaction allows that."""
    passes_gap = transaction.passes_gap
    if passes_gap is None:
        return await values_at(transaction.coordinator, keys, timestamp)
    return await values_past_damage(transaction.coordinator, keys, timestamp, passes_gap)


async def versions_at(coordinator: Coordinator, keys: Sequence[bytes], timestamp: Timestamp) -> list[Entry]:
    """Like `values_at`, but also return the timestamp of each value."""
    found: list[Entry] = []
    left: list[int] = []
    for key in keys:
        if len(found) % ROWS == ROWS - 1:
            yield_point()
        entry = try_version(coordinator.router.shard_of(key), key, timestamp)
        if entry is None:
            takes_long()
            left.append(len(found))
        found.append((0, None) if entry is None else entry)
    for first in range(0, len(left), KEYS_A_CALL):
        await _ask_for(coordinator, keys, timestamp, found, left[first : first + KEYS_A_CALL])
    return found


async def _ask_for(
    coordinator: Coordinator, keys: Sequence[bytes], timestamp: Timestamp, found: list[Entry], left: list[int]
) -> None:
    """Read the keys at the indexes `left`, and store their versions in `found`.

    A shard that has a readable copy on this machine is read there, once the copy has caught up with `timestamp`. The
    leaders of the other shards are called meanwhile.
    """
    may_prepare = True
    while left:
        wanted: dict[Shard, list[int]] = {}
        for place in left:
            wanted.setdefault(coordinator.router.shard_of(keys[place]), []).append(place)
        preparing: list[tuple[Shard, Later[Done], list[int]]] = []
        for shard in list(wanted) if may_prepare else ():
            prepared = coordinator.copies.prepare(shard, timestamp)
            if prepared is not None:
                preparing.append((shard, prepared, wanted.pop(shard)))
        may_prepare = False
        answers = await ask_all(
            [(shard, ReadKeys([keys[place] for place in places], timestamp)) for shard, places in wanted.items()]
        )
        left = []
        for places, answer in zip(wanted.values(), answers, strict=True):
            versions = () if answer is None else answer.versions
            for place, version in zip(places, versions, strict=False):
                found[place] = version
            left += places[len(versions) :]
        for shard, prepared, places in preparing:
            await prepared.wait()
            for place in each(places):
                entry = try_version(shard, keys[place], timestamp)
                if entry is None:
                    left.append(place)
                else:
                    found[place] = entry


async def get_many(transaction: Transaction, keys: Sequence[bytes]) -> list[bytes | None]:
    """Return the values of `keys` as the transaction sees them, in order."""
    if not keys:
        return []
    timestamp = transaction.snapshot or await transaction.read_timestamp()
    writes, reads, streamed = transaction.writes, transaction.reads, transaction.streamed
    if reads is None and not transaction.has_written:
        return await stored_values(transaction, keys, timestamp)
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
    values = await stored_values(transaction, [keys[place] for place in stored], timestamp)
    for place, value in zip(stored, values, strict=True):
        found[place] = value
    return found
