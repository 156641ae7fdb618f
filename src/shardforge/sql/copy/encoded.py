"""Runs a bulk COPY FROM STDIN into a table that already has rows, or has checks that involve other rows.

A worker process parses and encodes the input, one block of lines at a time. The session's transaction writes the
encoded rows, and does everything that it would do for an INSERT: locks, unique keys, foreign keys, conditions and
triggers. Meanwhile the worker reads the next block.

If nothing can read the rows before they are committed, the transaction writes only the first block. For later blocks it
just locks the keys. The worker *keeps* those rows, and writes them as files when the transaction commits
(`txn.bulk.loaded`).
"""

from __future__ import annotations

import asyncio

from shardforge.scheduler.waiting import cancel_all, spawn
from shardforge.scheduler.yielding import preemptible
from shardforge.sql.bulk.messages import Encoded, Reading, Sent
from shardforge.sql.bulk.workers import Work
from shardforge.sql.catalog.descriptors import ROWID_COLUMN
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.sharing.row_numbers import RowNumbers
from shardforge.sql.copy.defaults import Defaults
from shardforge.sql.copy.from_stdin import CopyIn
from shardforge.txn.bulk.loaded import Source


class EncodedRows:
    """Passes the input of a COPY to a worker, and the worker's encoded rows to the transaction."""

    def __init__(
        self,
        row_numbers: RowNumbers,
        work: Work,
        sent: Sent,
        defaults: Defaults,
        rows: CopyIn,
        lines: int,
        *,
        unread: bool,
    ) -> None:
        """`rows` is the row-by-row reader, which also inserts the encoded rows. It has already read `lines` lines.

        `unread` means that nothing reads the rows before they are committed.
        """
        self._work = work
        self._into = rows
        self._defaults = defaults
        self._lines = lines
        """The number of lines that the worker has not counted. It is added to the worker's line numbers."""
        self._row_numbers = row_numbers
        self._storage = storage_number(sent.table)
        self._has_rowid = sent.table.indexes[0].columns[-1].column_id == ROWID_COLUMN
        self._unread = unread
        self._begun = False
        self.kept = False
        """Whether the worker is keeping rows for the transaction's commit."""
        self._source = Source(work.write, work.blocking)
        self._write_task: asyncio.Task[None] | None = None
        self._ended = False

    @property
    def rows(self) -> int:
        """The number of rows stored so far."""
        return self._into.rows

    async def take(self, data: bytes, *, final: bool) -> bytes | None:
        """Send the next bytes to the worker, and start storing their rows.

        If the worker gives up, this returns the bytes that it did not process. The caller must feed them, and all later
        input, to `rows`.
        """
        if self._ended:
            return None
        count: int = await self._work.call("read", data, final, kind=int)
        numbers = await self._defaults.allocate(count)
        if self._has_rowid and count:
            numbers[ROWID_COLUMN] = [(await self._row_numbers.reserve_rowids(self._storage, count), 1, count)]
        keep = self.kept or (self._unread and self._begun and not final)  # a small last block is written normally
        keep = keep and self._into.may_load
        encoded: Encoded = await self._work.call("encode", numbers, keep, kind=Encoded)
        await self.stored()
        self._begun = True
        self.kept = self.kept or (encoded.kept and bool(encoded.portions))
        if encoded.reading is Reading.OVER:
            self._into.go_on(self._lines + encoded.line, self._into.rows)
            return encoded.data
        if encoded.reading is Reading.LEFT:
            await self._read_by_rows(encoded)
        else:
            self._write_task = spawn(self._write(encoded), name="COPY")
        return None

    async def _read_by_rows(self, encoded: Encoded) -> None:
        """Insert, row by row, a block that the worker could not handle.

        The preallocated values are released first, so that rows receive theirs in line order.
        """
        self._defaults.release_last_block()
        self._row_numbers.forget_rowids(self._storage)
        self._into.go_on(self._lines + encoded.line, self._into.rows)
        await preemptible(self._into.feed(encoded.data))
        self._ended = not await preemptible(self._into.flush())
        self._lines = self._into.lines - encoded.line

    async def _write(self, encoded: Encoded) -> None:
        self._into.go_on(self._lines + encoded.line, self._into.rows)
        await preemptible(self._into.insert(encoded, self._source))

    async def stored(self) -> None:
        """Wait until the previous block is stored, and raise its error if it has one."""
        writing, self._write_task = self._write_task, None
        if writing is not None:
            await writing

    async def close(self) -> None:
        """Stop writing, and release the worker."""
        await cancel_all([self._write_task])
        await self._work.close()
