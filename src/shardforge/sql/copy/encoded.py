"""COPY FROM STDIN into a table that has rows, or rules that look beyond a row: a worker reads and encodes the lines.

The transaction writes what the worker has made, and looks after all that it would for an INSERT: locks, unique keys,
foreign keys, conditions and triggers. The worker reads the next lines meanwhile.

Where nothing reads the rows before they are committed, the transaction only locks their keys after the first block. The
worker keeps the rows, and makes files of them when the transaction commits (`txn.bulk.loaded`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from shardforge.ids import Timestamp
from shardforge.scheduler.waiting import cancel_all
from shardforge.scheduler.yielding import preemptible
from shardforge.sql.bulk.messages import Encoded, EncodeRequest, MadeFile, Reading, Sent
from shardforge.sql.bulk.workers import Work, Workers
from shardforge.sql.catalog.descriptors import ROWID_COLUMN
from shardforge.sql.catalog.keyspace import storage_number
from shardforge.sql.catalog.sharing.row_numbers import RowNumbers
from shardforge.sql.copy.defaults import Numbers
from shardforge.sql.copy.from_stdin import CopyIn
from shardforge.txn.bulk.loaded import Source


class EncodedRows:
    """Rows on their way through a worker into a transaction."""

    def __init__(
        self,
        row_numbers: RowNumbers,
        work: Work,
        sent: Sent,
        numbers: Numbers,
        rows: CopyIn,
        lines: int,
        *,
        unread: bool,
    ) -> None:
        """`rows` takes them; so many `lines` came before. `unread`: nothing reads them before they are committed."""
        self._work = work
        self._into = rows
        self._numbers = numbers
        self._made = 0
        """Rows that have the next values of sequences from `numbers`."""
        self._lines = lines
        """How many lines the worker has not read, and so has not counted."""
        self._row_numbers = row_numbers
        self._storage = storage_number(sent.table)
        self._numbered = sent.table.indexes[0].columns[-1].column_id == ROWID_COLUMN
        self._unread = unread
        self._begun = False
        self.kept = False
        """Whether the worker has rows for the transaction's commit."""
        self._source = Source(self._write_files, work.blocking)
        self._writing: asyncio.Task[None] | None = None
        self._ended = False

    @classmethod
    async def begun(
        cls,
        row_numbers: RowNumbers,
        workers: Workers,
        sent: Sent,
        numbers: Numbers,
        rows: CopyIn,
        lines: int,
        *,
        unread: bool,
    ) -> EncodedRows:
        """Have a worker ready."""
        work = await workers.take()
        try:
            await work.begin(EncodeRequest(sent, str(work.folder), work.plain))
        except BaseException:
            await work.close()
            raise
        return cls(row_numbers, work, sent, numbers, rows, lines, unread=unread)

    @property
    def rows(self) -> int:
        """How many are stored."""
        return self._into.rows

    async def take(self, data: bytes, wanted: int, *, final: bool) -> bytes | None:
        """Read the next bytes, which complete `wanted` rows at most, and begin to store them.

        What is returned is for `rows`, with all that follows.
        """
        if self._ended:
            return None
        numbers = await self._numbers.allocate(wanted)
        if self._numbered and wanted:
            numbers[ROWID_COLUMN] = [(await self._row_numbers.rowid_block(self._storage, wanted), 1, wanted)]
        keep = self.kept or (self._unread and self._begun and not final)  # a small rest is written as it is
        keep = keep and self._into.may_load
        encoded: Encoded = await self._work.call("encode", data, final, numbers, keep, kind=Encoded)
        await self._written()
        self._begun = True
        self.kept = self.kept or (encoded.kept and bool(encoded.portions))
        if encoded.reading is Reading.OVER:
            await self.finish()
            self._into.go_on(self._lines + encoded.line, self._into.rows)
            return encoded.data
        if encoded.reading is Reading.LEFT:
            await self._read_by_rows(encoded)
        else:
            self._writing = asyncio.create_task(self._write(encoded), name="COPY")
        return None

    async def _read_by_rows(self, encoded: Encoded) -> None:
        """Rows get their numbers in the order of the lines: none that was allocated for a later line is used before."""
        self._forget_numbers()
        await self._work.call("forget_numbers")
        self._row_numbers.forget_rowids(self._storage)
        self._into.go_on(self._lines + encoded.line, self._into.rows)
        await preemptible(self._into.feed(encoded.data))
        self._ended = not await preemptible(self._into.flush())
        self._lines = self._into.lines - encoded.line

    def _forget_numbers(self) -> None:
        self._numbers.used(self._made)
        self._made = 0

    async def _write(self, encoded: Encoded) -> None:
        before = self._into.rows
        self._into.go_on(self._lines + encoded.line, before)
        await preemptible(self._into.insert(encoded, self._source))
        self._made += self._into.rows - before

    async def _write_files(self, timestamp: Timestamp, boundaries: Sequence[bytes]) -> list[MadeFile]:
        found: list[MadeFile] = await self._work.call("write", timestamp, list(boundaries), kind=list[MadeFile])
        return found

    async def _written(self) -> None:
        """Return when the block before is stored. Raises what is wrong with it."""
        writing, self._writing = self._writing, None
        if writing is not None:
            await writing

    async def finish(self) -> None:
        """Everything was taken: return when it is stored."""
        await self._written()
        self._forget_numbers()

    async def close(self) -> None:
        """Let the worker go."""
        await cancel_all([self._writing])
        await self._work.close()
