"""Commit keys: a transaction that names one takes effect once, however often its client repeats it.

A key has a record, an ordinary version in the store that the transaction writes with its rows. Whoever commits
with the key first claims the record, which is a row lock on it: so of several attempts one at a time decides, an
attempt whose commit is under way is waited for by its pending commit, and the lock outlives
the shard's leader (rule R6). The record's version *is* the commit timestamp. Records are kept for a day.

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
RECORDS_A_TRANSACTION = 500


class KeyRecord(msgspec.Struct, frozen=True, array_like=True):
    """The record of a transaction that was committed with a key."""

    tables: tuple[int, ...]
    """The tables that it wrote to, which tell it from another one."""


class Committed(NamedTuple):
    """A record, and when its transaction was committed."""

    timestamp: Timestamp
    record: KeyRecord


async def claim(transaction: Transaction, key: bytes) -> Committed | None:
    """Hold the key until the transaction ends; what was committed with it, if anything.

    Waits for others who hold it. Raises 40P01 and 55P03 as row locks do, and 57P03 while nobody can tell how an
    earlier commit ended.
    """
    timestamp, data = await transaction.claim(key)
    return None if data is None else Committed(Timestamp(timestamp), msgspec.msgpack.decode(data, type=KeyRecord))


def remember(transaction: Transaction, key: bytes, record: KeyRecord) -> None:
    """Let the transaction, which has claimed the key, commit with it."""
    transaction.put(key, msgspec.msgpack.encode(record))


class CommitKeyCollector:
    """Removes records that are older than a day."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator

    def job(self) -> Job:
        """The job that collects."""
        return Job("commit keys", Lifetime.CONTROLLER, partial(self.collect, RETENTION_US), INTERVAL_SECONDS)

    async def collect(self, retention_us: int) -> int:
        """Remove what is older than `retention_us`; how many records that were."""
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
        """The first keys that were written before the horizon. The versions of that time are long gone."""
        while start < end:
            shard, _, high = self._coordinator.router.part(start, end)
            found = await shard.ask(PairsIn(*mvcc.history_span(start, high), RECORDS_A_TRANSACTION))
            old = [mvcc.key_of(key) for key, _ in found.pairs if mvcc.is_row(key) and mvcc.seen_by(key, horizon)]
            keys = [key for key in dict.fromkeys(old) if key >= start]
            if keys:
                return keys
            start = prefix_end(mvcc.key_of(found.pairs[-1][0])) if len(found.pairs) == RECORDS_A_TRANSACTION else high
        return []

    async def _remove(self, keys: list[bytes], horizon: Timestamp) -> int:
        """Remove those that nobody holds, and that have not been written again since."""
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
