"""Writing many new keys for a DDL: entries of a new index, rows of a rewritten table.

The keys are new: no statement can name them before the DDL commits. Fewer than `BATCH` of them go into the DDL's own
transaction. More are committed in batches of their own, behind a marker that says "remove these" and that only the
DDL's commit takes away, so a rollback or a crash leaves nothing for good. Nobody else can name the keys, so they need
no lock, and no look at what is there: two rows with one key in different batches leave fewer keys than were written.

A transaction that keeps its snapshot would not see such batches. So it takes all keys of a table that it has made,
and those of any rewrite once it has that snapshot. It streams them, like any large write.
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

INTERRUPTIBLE = False  # it relies on the map of shards staying as it is until it waits

BATCH: Final = limits.declare(__name__, "BATCH", 2000, small=3)


class BulkWriter:
    """Writes (key, value) pairs that are new, under one marker."""

    def __init__(self, ddl: Ddl, marker: codec.Dropped, batch: int = BATCH, *, inside: bool = False) -> None:
        """`inside`: every batch goes into the DDL's own transaction (`Ddl.writes_inside`)."""
        self._ddl = ddl
        self._marker = marker
        self._batch = batch
        self._marker_key = b""
        self._pending: dict[bytes, bytes] = {}
        self._unique = 0
        self._pending_unique: list[bytes] = []
        self.inside = inside

    def add(self, key: bytes, value: bytes, *, unique: bool) -> bool:
        """Take one pair, of a unique index or not; true when it is time to `flush`.

        Raises: DuplicateKeyError for a second pair with the key in this batch.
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
        """Place the marker: what is written from now on goes with it."""
        if not self._marker_key:
            self._marker_key = await self._place_marker()

    async def ingest(self, work: Work, spans: Sequence[Bounds]) -> None:
        """Store a worker's sorted run under the marker."""
        await self.begin()
        await ingest(self._ddl.store.coordinator, work.blocking, spans, work.write)

    async def verify(self) -> None:
        """Write what is left of many pairs, and count.

        Raises: DuplicateKeyError for two pairs with one key in different batches.
        """
        if self._marker_key or self.inside:
            await self.flush()
        if self._marker_key and await self._unique_keys() < self._unique:
            raise DuplicateKeyError

    async def change(self, writes: Mapping[bytes, bytes | None]) -> None:
        """Commit changes of what was flushed, all at once (None removes). The caller has looked for duplicates."""
        assert self._marker_key, "what was written alone is under the marker"

        async def write(transaction: Transaction) -> None:
            await put_locked(transaction, writes)  # locked, so that what they replace is collected

        await transact(self._ddl.store.coordinator, write)

    async def finish(self) -> None:
        """Write the remaining changes. They take effect when the DDL commits, which removes the marker."""
        if not self._marker_key:
            await self._write_inside()
            return
        if self._pending:
            await self.flush()
        table, numbers = self._marker.table, self._marker.indexes
        indexes = [index.id for index in table.indexes if index.number in numbers]
        self._ddl.store.note_unseen(indexes if numbers else [table.storage_id])
        transaction = self._ddl.transaction
        await transaction.claim(self._marker_key)  # newer than the transaction's snapshot
        transaction.delete(self._marker_key)
        if transaction.kept_snapshot == 0:  # it keeps this statement's last snapshot, which must show the batches
            transaction.begin_statement()
            await transaction.read_timestamp()

    async def flush(self) -> None:
        """Write what has been added."""
        if self.inside:
            await self._write_inside()
            await self._ddl.transaction.stream()
        else:
            await self.begin()
            await transact(self._ddl.store.coordinator, self._write)

    async def _place_marker(self) -> bytes:
        key = codec.dropped_key(await self._ddl.new_oid())
        self._ddl.store.building[key] = self._ddl.transaction

        async def place(transaction: Transaction) -> None:
            await transaction.lock([key], LockStrength.UPDATE, WaitPolicy.BLOCK)
            transaction.put(key, codec.encode_dropped(self._marker, transaction.coordinator.cluster_version))

        await transact(self._ddl.store.coordinator, place)
        self._ddl.store.purge_wanted.set()
        return key

    async def _write_inside(self) -> None:
        """Write into the DDL's transaction. Without their locks, its later statements would find unique keys vacant."""
        transaction = self._ddl.transaction
        if await transaction.lock_new(self._pending_unique) is not None:
            raise DuplicateKeyError
        await self._write(transaction)

    async def _write(self, transaction: Transaction) -> None:
        for key, value in self._pending.items():
            transaction.put(key, value, blind=True)
        self._pending.clear()
        self._pending_unique.clear()

    async def _unique_keys(self) -> int:
        """How many keys the unique indexes under the marker have."""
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
