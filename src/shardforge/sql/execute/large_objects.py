"""Reads and writes large objects, page by page, within a transaction.

A writer first locks the object's metadata row. Pages therefore need no locks of their own, except partially overwritten
ones, whose latest version must be read. A gap between pages reads as zeros. The code yields to other sessions after
each batch of pages.

Source: PostgreSQL 15, src/backend/storage/large_object/inv_api.c.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final

from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_now
from shardforge.sql.catalog.keyspace import Limit
from shardforge.sql.catalog.large_objects import PAGE, LargeObject, LargeObjectTables, missing
from shardforge.sql.execute.dml.rowwriter import RowWriter
from shardforge.txn.coordinator import Coordinator, LockStrength, Transaction, WaitPolicy

BATCH_PAGES: Final = 128
"""The number of pages that are read or written in one batch."""
_PAGENO_MAX: Final = 2**31 - 1


class LargeObjectStore:
    """The large objects of a database."""

    def __init__(self, tables: LargeObjectTables) -> None:
        self.tables = tables
        self._metadata = RowWriter(tables.metadata)
        self._pages = RowWriter(tables.pages)

    # ---- metadata --------------------------------------------------------------------------------

    async def get(self, transaction: Transaction, oid: int) -> LargeObject | None:
        """Return an object's metadata as the transaction sees it, or None if the object does not exist."""
        value = await transaction.get(self._metadata.row_key((oid, 0, None)))
        return None if value is None else LargeObject.of_row(self._metadata.decode(value))

    async def newest(self, coordinator: Coordinator, oid: int) -> LargeObject | None:
        """Return an object's latest committed metadata, or None if the object does not exist."""
        value = await coordinator.read_latest(self._metadata.row_key((oid, 0, None)))
        return None if value is None else LargeObject.of_row(self._metadata.decode(value))

    async def find(self, transaction: Transaction, oid: int) -> LargeObject:
        """Like `get`, but raise 42704 if the object does not exist."""
        found = await self.get(transaction, oid)
        if found is None:
            raise missing(oid)
        return found

    async def all(self, transaction: Transaction) -> AsyncGenerator[list[LargeObject]]:
        """Yield the metadata of all objects, in batches."""
        for start, end in self._metadata.primary.whole():
            async with aclosing(transaction.scan(start, end)) as chunks:
                async for chunk in chunks:
                    yield [LargeObject.of_row(self._metadata.decode(value)) for _, value in chunk]

    async def locked(self, transaction: Transaction, oid: int) -> LargeObject | None:
        """Lock an object until the transaction ends, and return its latest metadata, or None if it does not exist."""
        key = self._metadata.row_key((oid, 0, None))
        [lock] = await transaction.lock([key], LockStrength.UPDATE, WaitPolicy.BLOCK)
        return None if lock.value is None else LargeObject.of_row(self._metadata.decode(lock.value))

    def put(self, transaction: Transaction, found: LargeObject) -> None:
        """Write the metadata of a locked object."""
        row = found.stored()
        transaction.put(self._metadata.row_key(row), self._metadata.encode(row))

    # ---- data ------------------------------------------------------------------------------------

    async def _scan(
        self, transaction: Transaction, oid: int, first: int, last: int = _PAGENO_MAX
    ) -> AsyncGenerator[list[tuple[bytes, int, bytes]]]:
        """Yield batches of (key, page number, data) for the existing pages from `first` to `last`."""
        decode = self._pages.decode
        low, high = Limit(first, inclusive=True), Limit(last, inclusive=True)
        for start, end in self._pages.primary.spans((oid,), low, high):
            async with aclosing(transaction.scan(start, end)) as chunks:
                async for chunk in chunks:
                    for begin in range(0, len(chunk), BATCH_PAGES):
                        rows = [(key, decode(value)) for key, value in chunk[begin : begin + BATCH_PAGES]]
                        yield [(key, row[1], row[2]) for key, row in rows]
                        await yield_now()

    async def size(self, transaction: Transaction, oid: int) -> int:
        """Return an object's size in bytes."""
        for start, end in self._pages.primary.spans((oid,)):
            async with aclosing(transaction.scan(start, end, reverse=True, limit=1)) as chunks:
                async for chunk in chunks:
                    for _, value in chunk:
                        _, number, data = self._pages.decode(value)
                        return int(number) * PAGE + len(data)
        return 0

    async def read(self, transaction: Transaction, oid: int, offset: int, length: int) -> bytes:
        """Read up to `length` bytes at `offset`."""
        if length <= 0:
            return b""
        end = offset + length
        pieces: list[bytes] = []
        position = offset
        async with aclosing(self._scan(transaction, oid, offset // PAGE, (end - 1) // PAGE)) as portions:
            async for portion in portions:
                for _, number, data in portion:
                    start = number * PAGE
                    if start > position:
                        pieces.append(bytes(start - position))
                        position = start
                    piece = data[position - start : end - start]
                    pieces.append(piece)
                    position += len(piece)
        if position < end:  # a page other than the last can be short, and reads as if padded with zeros
            pieces.append(bytes(max(min(end, await self.size(transaction, oid)) - position, 0)))
        return sliced.joined(pieces)

    async def write(self, transaction: Transaction, oid: int, offset: int, data: bytes) -> None:
        """Write bytes at `offset` of a locked object."""
        if not data:
            return
        end = offset + len(data)
        for first in range(offset // PAGE, -(-end // PAGE), BATCH_PAGES):
            # The garbage collector learns of an overwritten page only through its lock, so existing pages are locked
            # too. If the first page of this batch is new, the fully written pages skip the lock.
            replaces = end - first * PAGE >= PAGE and bool(await self._newest(transaction, oid, first))
            for number in range(first, min(first + BATCH_PAGES, -(-end // PAGE))):
                start = number * PAGE
                piece = data[max(start - offset, 0) : start + PAGE - offset]
                if replaces or len(piece) < PAGE:
                    place = max(offset - start, 0)
                    old = await self._newest(transaction, oid, number)
                    piece = old[:place].ljust(place, b"\0") + piece + old[place + len(piece) :]
                self._put_page(transaction, oid, number, piece)
            await yield_now()
            await transaction.stream()

    def _put_page(self, transaction: Transaction, oid: int, number: int, data: bytes) -> None:
        row = (oid, number, data)
        transaction.put(self._pages.row_key(row), self._pages.encode(row), blind=True)

    async def _newest(self, transaction: Transaction, oid: int, number: int) -> bytes:
        """Lock a page of a locked object, and return its latest content."""
        key = self._pages.row_key((oid, number, b""))
        [lock] = await transaction.lock([key], LockStrength.UPDATE, WaitPolicy.BLOCK)
        return b"" if lock.value is None else bytes(self._pages.decode(lock.value)[2])

    async def truncate(self, transaction: Transaction, oid: int, length: int) -> None:
        """Truncate a locked object to `length`, or extend it with zeros."""
        number, remainder = divmod(length, PAGE)
        last = (await self._newest(transaction, oid, number))[:remainder]
        await self._remove(transaction, oid, number + 1)
        self._put_page(transaction, oid, number, last.ljust(remainder, b"\0"))

    async def remove(self, transaction: Transaction, oid: int) -> None:
        """Remove a locked object."""
        transaction.delete(self._metadata.row_key((oid, 0, None)))
        await self._remove(transaction, oid, 0)

    async def _remove(self, transaction: Transaction, oid: int, first: int) -> None:
        async with aclosing(self._scan(transaction, oid, first)) as portions:
            async for portion in portions:
                for key, _, _ in portion:
                    transaction.delete(key, blind=True)
                await transaction.stream()
