"""The values of many keys in a transaction's view.

A key that the transaction has written, that is being committed, or that cannot be read at once takes `Transaction.get`.
The others come from the row cache or the engine's kept iterator, and those of a remote shard by one message.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from shardforge.ids import Timestamp
from shardforge.scheduler.yielding import ROWS, takes_long, yield_point
from shardforge.shard.remote.replica import KEYS_MAX, RemoteReplica, StaleSpanError
from shardforge.shard.router import Router
from shardforge.storage.damage import DamageError
from shardforge.txn.participant import LargeRowError, Participant

if TYPE_CHECKING:
    from shardforge.txn.transaction import Transaction


async def get_many(transaction: Transaction, router: Router[Participant], keys: Sequence[bytes]) -> list[bytes | None]:
    """The values of `keys`, in their order."""
    found: list[bytes | None] = []
    if not keys:
        return found
    timestamp = transaction.snapshot or await transaction.read_timestamp()
    left = _read_now(transaction, router, keys, timestamp, found)
    if len(left) > 1 and transaction.streamed is None:
        left = await _read_remote(router, keys, timestamp, found, left)
    for place in left:
        yield_point()
        found[place] = await transaction.get(keys[place])
    return found


def _read_now(
    transaction: Transaction,
    router: Router[Participant],
    keys: Sequence[bytes],
    timestamp: Timestamp,
    found: list[bytes | None],
) -> list[int]:
    """Add a value for each key to `found`; the places of those that are not known yet."""
    writes, reads, streamed = transaction.writes, transaction.reads, transaction.streamed
    has_written = transaction.has_written
    left: list[int] = []
    for key in keys:
        if len(found) % ROWS == ROWS - 1:
            yield_point()
        if has_written:
            seen, own = writes.seen(key)
            if seen:
                found.append(own)
                continue
        participant = router.shard_of(key)
        is_intent = streamed is not None and streamed.wrote(key)
        if not is_intent and participant.replica.led_term and key not in participant.pending.by_key:
            try:
                found.append(participant.read_now(key, timestamp))
            except (DamageError, LargeRowError):
                left.append(len(found))
                found.append(None)
        else:
            left.append(len(found))
            found.append(None)
        if reads is not None and not is_intent:
            reads.keys[key] = None
    return left


async def _read_remote(
    router: Router[Participant],
    keys: Sequence[bytes],
    timestamp: Timestamp,
    found: list[bytes | None],
    places: list[int],
) -> list[int]:
    """Fill in the values that remote shards have; the places of the others."""
    asked: dict[RemoteReplica, list[int]] = {}
    left: list[int] = []
    for count, place in enumerate(places):
        if count % ROWS == ROWS - 1:
            yield_point()
        key = keys[place]
        participant = router.shard_of(key)
        remote = participant.remote
        # Whatever is marked later draws a timestamp above this reader's.
        if remote is None or not participant.term or key in participant.pending.by_key:
            left.append(place)
            continue
        known = remote.cache.get(key)
        if known is not None and known[0] <= timestamp:
            found[place] = known[1]
        else:
            asked.setdefault(remote, []).append(place)
    for shard, wanted in asked.items():
        takes_long()
        for start in range(0, len(wanted), KEYS_MAX):
            some = wanted[start : start + KEYS_MAX]
            try:
                entries = await shard.read([keys[place] for place in some], timestamp)
            except StaleSpanError:
                left += some
                continue
            for place, entry in zip(some, entries, strict=True):
                found[place] = entry[1]
    return left
