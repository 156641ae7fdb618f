"""Implements commit keys (idempotency keys): a transaction with a key takes effect once, however often it is retried.

A client that never learned the outcome of a COMMIT can thus repeat the transaction with the same key.

Each used key has a record, which is a normal row that the transaction writes together with its other rows. A
transaction first *claims* the key by taking a row lock on that record. As a result, concurrent retries are decided one
at a time, a retry waits for the pending commit of an earlier one, and the claim survives a change of leader (rule R6).
The record's version is the commit timestamp. Records are retained for a day.

Invariant: a transaction that writes a record has held the claim, and found no record, up to its commit timestamp.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from shardforge.encoding.keys import BUCKETS, commit_key_prefix, prefix_end
from shardforge.ids import Timestamp
from shardforge.scheduler.jobs import Job, Lifetime
from shardforge.shard.calls.stored import PairsIn
from shardforge.shard.locks.locks import LockStrength
from shardforge.storage import mvcc
from shardforge.txn.rows import Isolation, WaitPolicy
from shardforge.txn.transaction import Transaction

if TYPE_CHECKING:
    from shardforge.txn.coordinator import Coordinator

RETENTION_US = 24 * 3600 * 1_000_000
INTERVAL_SECONDS = 600.0
RECORDS_PER_TRANSACTION = 500


class KeyRecord(msgspec.Struct, frozen=True, array_like=True):
    """The record of a transaction that was committed with a key."""

    tables: tuple[int, ...]
    """The tables that the transaction wrote to. They distinguish it from a different transaction with the same key."""


class Committed(NamedTuple):
    """A record and the commit timestamp of its transaction."""

    timestamp: Timestamp
    record: KeyRecord


async def claim(transaction: Transaction, key: bytes) -> Committed | None:
    """Lock the key until the transaction ends. Return the earlier commit that used it, or None.

    Waits for other holders of the key. Raises 40P01 and 55P03 as row locks do, and 57P03 while the outcome of an
    earlier commit cannot be determined.
    """
    timestamp, data = await transaction.claim(key)
    return None if data is None else Committed(Timestamp(timestamp), msgspec.msgpack.decode(data, type=KeyRecord))


def remember(transaction: Transaction, key: bytes, record: KeyRecord) -> None:
    """Write the key's record as part of the transaction, which must have claimed the key."""
    transaction.put(key, msgspec.msgpack.encode(record))


class CommitKeyCollector:
    """Removes records that are older than a day."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator

    def job(self) -> Job:
        """Return the background job that removes expired records."""
        return Job("commit keys", Lifetime.CONTROLLER, partial(self.collect, RETENTION_US), INTERVAL_SECONDS)

    async def collect(self, retention_us: int) -> int:
        """Remove the records that are older than `retention_us`, and return their number."""
        horizon = self._coordinator.oracle.ago(retention_us)
        total = 0
        for bucket in range(BUCKETS):
            start = commit_key_prefix(bucket)
            end = prefix_end(start)
            while keys := await self._old(start, end, horizon):
                total += await self._remove(keys, horizon)
                start = keys[-1] + b"\x00"
        return total

    async def _old(self, start: bytes, end: bytes, horizon: Timestamp) -> list[bytes]:
        """Return the first batch of keys in [start, end) whose records were written before `horizon`.

        This reads raw versions, because a snapshot that old no longer exists.
        """
        while start < end:
            shard, _, high = self._coordinator.router.part(start, end)
            found = await shard.ask(PairsIn(*mvcc.history_span(start, high), RECORDS_PER_TRANSACTION))
            old = [mvcc.key_of(key) for key, _ in found.pairs if mvcc.is_row(key) and mvcc.seen_by(key, horizon)]
            keys = [key for key in dict.fromkeys(old) if key >= start]
            if keys:
                return keys
            start = prefix_end(mvcc.key_of(found.pairs[-1][0])) if len(found.pairs) == RECORDS_PER_TRANSACTION else high
        return []

    async def _remove(self, keys: list[bytes], horizon: Timestamp) -> int:
        """Remove the keys that are not locked and have not been written again since the horizon."""
        transaction = self._coordinator.begin(Isolation.READ_COMMITTED)
        removed = 0
        try:
            for row in await transaction.lock(keys, LockStrength.UPDATE, WaitPolicy.SKIP):
                if row.value is not None and transaction.locks[row.key].version <= horizon:
                    transaction.delete(row.key)
                    removed += 1
            await transaction.commit()
        finally:
            await transaction.rollback()
        return removed
