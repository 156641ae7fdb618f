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
        if not reader.knows(key, timestamp):
            return None
        shard.note_read(key)
        return reader.try_version(key, timestamp)
    except DamageError, LargeRowError:  # a call can wait for the repair, or read the row in slices
        return None


def try_value(coordinator: Coordinator, key: bytes, timestamp: Timestamp) -> Entry | None:
    """Like `try_version`, but may use the cache of replicated tables, whose rows have the timestamp 0."""
    cached = coordinator.replicated.try_entry(key, timestamp)
    return try_version(coordinator.router.shard_of(key), key, timestamp) if cached is None else cached


async def values_at(coordinator: Coordinator, keys: Sequence[bytes], timestamp: Timestamp) -> list[bytes | None]:
    """Return the committed values of `keys` at a timestamp, in order."""
    versions = await _entries_at(coordinator, keys, timestamp, may_use_cache=True)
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
    return await _entries_at(coordinator, keys, timestamp, may_use_cache=False)


async def _entries_at(
    coordinator: Coordinator, keys: Sequence[bytes], timestamp: Timestamp, *, may_use_cache: bool
) -> list[Entry]:
    found: list[Entry] = []
    missing: list[int] = []
    for key in keys:
        if len(found) % ROWS == ROWS - 1:
            yield_point()
        if may_use_cache:
            entry = try_value(coordinator, key, timestamp)
        else:
            entry = try_version(coordinator.router.shard_of(key), key, timestamp)
        if entry is None:
            takes_long()
            missing.append(len(found))
        found.append((0, None) if entry is None else entry)
    for first in range(0, len(missing), KEYS_A_CALL):
        await _fetch_versions(coordinator, keys, timestamp, found, missing[first : first + KEYS_A_CALL])
    return found


async def _fetch_versions(
    coordinator: Coordinator, keys: Sequence[bytes], timestamp: Timestamp, found: list[Entry], missing: list[int]
) -> None:
    """Read the keys at the indexes `missing`, and store their versions in `found`.

    A shard that has a readable copy on this machine is read there, once the copy has caught up with `timestamp`. The
    leaders of the other shards are called meanwhile.
    """
    may_prepare = True
    while missing:
        by_shard: dict[Shard, list[int]] = {}
        for index in missing:
            by_shard.setdefault(coordinator.router.shard_of(keys[index]), []).append(index)
        preparing: list[tuple[Shard, Later[Done], list[int]]] = []
        for shard in list(by_shard) if may_prepare else ():
            prepared = coordinator.copies.prepare(shard, timestamp)
            if prepared is not None:
                preparing.append((shard, prepared, by_shard.pop(shard)))
        may_prepare = False
        responses = await ask_all(
            [(shard, ReadKeys([keys[index] for index in indexes], timestamp)) for shard, indexes in by_shard.items()]
        )
        missing = []
        for indexes, response in zip(by_shard.values(), responses, strict=True):
            versions = () if response is None else response.versions
            for index, version in zip(indexes, versions, strict=False):
                found[index] = version
            missing += indexes[len(versions) :]
        for shard, prepared, indexes in preparing:
            await prepared.wait()
            for index in each(indexes):
                entry = try_version(shard, keys[index], timestamp)
                if entry is None:
                    missing.append(index)
                else:
                    found[index] = entry


async def get_many(transaction: Transaction, keys: Sequence[bytes]) -> list[bytes | None]:
    """Return the values of `keys` as the transaction sees them, in order."""
    if not keys:
        return []
    timestamp = transaction.snapshot or await transaction.read_timestamp()
    writes, reads, streamed = transaction.writes, transaction.reads, transaction.streamed
    if reads is None and not transaction.has_written:
        return await stored_values(transaction, keys, timestamp)
    found: list[bytes | None] = []
    stored_indexes: list[int] = []
    intents: dict[bytes, bytes | None] = {}
    if streamed is not None:
        intents = await streamed.values(transaction, [key for key in each(keys) if writes.seen(key)[0] is None])
    for key in each(keys):
        is_written, own_value = writes.seen(key)
        if key in intents:
            own_value = intents[key]
        elif not is_written:
            stored_indexes.append(len(found))
            if reads is not None:
                reads.keys[key] = None
        found.append(own_value)
    values = await stored_values(transaction, [keys[index] for index in stored_indexes], timestamp)
    for index, value in zip(stored_indexes, values, strict=True):
        found[index] = value
    return found
