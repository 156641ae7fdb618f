"""Writes the new keys of a DDL statement in bulk: the entries of a new index or the rows of a rewritten table.

Fewer than `BATCH` keys are written in the DDL's own transaction. Larger amounts take three steps:

1. Commit a cleanup marker, a catalog row that schedules the new keys for deletion.
2. Commit the keys in batches, each in its own transaction.
3. Delete the marker in the DDL's transaction. After a rollback or crash the marker remains, and the keys are deleted.

No other statement can access the keys before the DDL commits, so they are written without locks or reads. Duplicates
across batches are detected by counting: two rows with the same key leave fewer keys than were written.

A transaction with a fixed snapshot would not see separately committed batches. Such a transaction therefore writes all
keys itself for a table that it created, and for any rewrite once its snapshot has been taken. It streams them to the
shards like any other large write.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from shardforge import limits
from shardforge.ids import Bounds
from shardforge.scheduler.yielding import yield_now
from shardforge.sql.bulk.adder import DuplicateKeyError
from shardforge.sql.bulk.workers import Work
from shardforge.sql.catalog import codec
from shardforge.sql.catalog.keyspace import IndexSpace
from shardforge.sql.catalog.stored_rows import put_locked
from shardforge.sql.ddl.context import Ddl
from shardforge.txn.bulk.ingest import ingest
from shardforge.txn.coordinator import Isolation, LockStrength, Transaction, WaitPolicy
from shardforge.txn.internal import transact

INTERRUPTIBLE = False  # this module assumes that the shard map changes only during an await

BATCH: Final = limits.declare(__name__, "BATCH", 2000, small=3)


class BulkWriter:
    """Writes new key-value pairs in batches, all covered by one cleanup marker."""

    def __init__(self, ddl: Ddl, marker: codec.Dropped, batch: int = BATCH, *, inside: bool = False) -> None:
        """With `inside`, every batch is written in the DDL's own transaction (see `Ddl.writes_inside`)."""
        self._ddl = ddl
        self._marker = marker
        self._batch = batch
        self._marker_key = b""
        self._pending: dict[bytes, bytes] = {}
        self._unique = 0
        self._pending_unique: list[bytes] = []
        self.inside = inside

    def add(self, key: bytes, value: bytes, *, unique: bool) -> bool:
        """Buffer one pair. Returns True if the caller should `flush`.

        Raises: DuplicateKeyError if the current batch already contains the key.
        """
        pending = self._pending
        if key in pending:
            raise DuplicateKeyError
        pending[key] = value
        if unique:
            self._unique += 1
            self._pending_unique.append(key)
        return len(pending) >= self._batch

    async def begin(self) -> None:
        """Commit the cleanup marker, which covers everything written afterwards."""
        if not self._marker_key:
            self._marker_key = await self._commit_marker()

    async def ingest(self, work: Work, spans: Sequence[Bounds]) -> None:
        """Ingest the sorted files that a worker writes for `spans`, after committing the cleanup marker."""
        await self.begin()
        await ingest(self._ddl.store.coordinator, work.blocking, spans, work.write)

    async def verify(self) -> None:
        """Flush the last batch of a large write and check for duplicates by counting keys.

        Raises: DuplicateKeyError if two batches contained the same key.
        """
        if self._marker_key or self.inside:
            await self.flush()
        if self._marker_key and await self._count_unique_keys() < self._unique:
            raise DuplicateKeyError

    async def change(self, writes: Mapping[bytes, bytes | None]) -> None:
        """Atomically commit changes to flushed keys. None deletes a key. The caller has checked for duplicates."""
        assert self._marker_key, "separately committed writes need a cleanup marker"

        async def write(transaction: Transaction) -> None:
            await put_locked(transaction, writes)  # locking ensures that overwritten versions are collected

        await transact(self._ddl.store.coordinator, write)

    async def finish(self) -> None:
        """Write the remaining pairs. All keys take effect when the DDL commits, which deletes the marker."""
        if not self._marker_key:
            await self._write_in_transaction()
            return
        if self._pending:
            await self.flush()
        table, numbers = self._marker.table, self._marker.indexes
        indexes = [index.id for index in table.indexes if index.number in numbers]
        self._ddl.store.note_unseen(indexes if numbers else [table.storage_id])
        transaction = self._ddl.transaction
        await transaction.claim(self._marker_key)  # the marker is newer than the transaction's snapshot
        transaction.delete(self._marker_key)
        if transaction.kept_snapshot == 0:  # this statement fixes the snapshot, which must include the batches
            transaction.begin_statement()
            await transaction.read_timestamp()

    async def flush(self) -> None:
        """Write the buffered pairs."""
        if self.inside:
            await self._write_in_transaction()
            await self._ddl.transaction.stream()
        else:
            await self.begin()
            await transact(self._ddl.store.coordinator, self._write)

    async def _commit_marker(self) -> bytes:
        key = codec.dropped_key(await self._ddl.new_oid())
        self._ddl.store.building[key] = self._ddl.transaction

        async def place(transaction: Transaction) -> None:
            await transaction.lock([key], LockStrength.UPDATE, WaitPolicy.BLOCK)
            transaction.put(key, codec.encode_dropped(self._marker, transaction.coordinator.cluster_version))

        await transact(self._ddl.store.coordinator, place)
        self._ddl.store.purge_wanted.set()
        return key

    async def _write_in_transaction(self) -> None:
        """Write the buffered pairs in the DDL's own transaction.

        Unique keys are locked first. Otherwise later statements of the transaction would consider them unused.
        """
        transaction = self._ddl.transaction
        if await transaction.lock_new(self._pending_unique) is not None:
            raise DuplicateKeyError
        await self._write(transaction)

    async def _write(self, transaction: Transaction) -> None:
        for key, value in self._pending.items():
            transaction.put(key, value, blind=True)
        self._pending.clear()
        self._pending_unique.clear()

    async def _count_unique_keys(self) -> int:
        """Count the keys in the unique indexes that the marker covers."""
        table, numbers = self._marker.table, self._marker.indexes
        transaction = self._ddl.store.coordinator.begin(Isolation.READ_COMMITTED, read_only=True)
        total = 0
        try:
            for index in table.indexes:
                if not index.unique or (numbers and index.number not in numbers):
                    continue
                async for chunk in transaction.scan_index(IndexSpace(table, index)):
                    total += len(chunk)
                    await yield_now()
        finally:
            await transaction.rollback()
        return total
