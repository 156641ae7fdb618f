"""Lets all processes on a machine share one columnar copy (DuckDB copy of tables), which the first process owns.

The first process runs `CopyService`, and each other process is a client, through `SharedCopy`. A client translates its
query itself. It sends DuckDB's SQL together with its transaction's snapshot and writes (a `View`), and fetches the
result batch by batch. It buffers the whole result before it returns a row, so it can fall back to the row executor
after any failure.

Every request gets a response within `POLL_SECONDS`, and the client polls until the work is done.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable, Sequence
from contextlib import ExitStack, aclosing
from itertools import count
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct

from shardforge.config import ColumnsConfig
from shardforge.errors import ConsensusError, DatabaseError, NetworkError
from shardforge.ids import NodeId, Timestamp
from shardforge.ports import Clock
from shardforge.rpc.calls import NOTHING, Method
from shardforge.scheduler.waiting import Tasks, cancel_all, spawn
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.columnar.copy import RETRY_SECONDS, ColumnarCopy, is_expected
from shardforge.sql.columnar.database import RESULT_BYTES
from shardforge.sql.columnar.layout import number_of
from shardforge.sql.columnar.overlays import NotCopiedError, View, Viewer, logged
from shardforge.sql.columnar.shapes import shape_of
from shardforge.sql.columnar.table_copy import definition_of
from shardforge.storage.spill import SpillSpace
from shardforge.txn.membership import Membership

if TYPE_CHECKING:
    import pyarrow as pa


POLL_SECONDS = 1.0
ABANDONED_SECONDS = 30.0
"""A query is cancelled if its process has not polled for this long."""
MESSAGE_BYTES = 4 << 20
"""The maximum size of a message. A transaction whose own writes are larger falls back to the row executor."""

log = logging.getLogger("shardforge.columns")

TableName = tuple[int, str]
"""A table's id, and the digest of its definition."""


class Readiness(Struct, array_like=True):
    """The state of a table in the copy."""

    rows: int | None = None
    """The row count, or None if the table is not readable."""
    filling: bool = False


class Query(Struct, array_like=True):
    """A translated query."""

    tables: list[TableName]
    view: View
    sql: str


class Piece(Struct, array_like=True):
    """The next chunk of a result. Each batch is serialized as a separate Arrow stream."""

    data: bytes = b""
    ends_batch: bool = False
    done: bool = False
    refusal: tuple[str, str] | None = None
    """If the query cannot run on the copy, the arguments of the NotCopiedError that the client raises."""


PREPARE: Final = Method("columns.prepare", tuple[TableName, Timestamp | None], Readiness)
FETCH: Final = Method("columns.fetch", tuple[int, int, Query | None], Piece)
"""Takes the query's number and the call's sequence number. The first call also carries the query."""
CANCEL: Final = Method("columns.cancel", int, NOTHING)


class _Running:
    """A query that is running on behalf of another process."""

    def __init__(self, produce: Callable[[asyncio.Queue[Piece]], Coroutine[Any, Any, None]]) -> None:
        self.pieces: asyncio.Queue[Piece] = asyncio.Queue(1)
        self.task = spawn(produce(self.pieces), name="columnar query")
        self.calls = 0
        self.timer: asyncio.TimerHandle | None = None


class CopyService:
    """The server side in the first process. It runs the other processes' queries on its copy."""

    def __init__(self, copy: ColumnarCopy, catalog: CatalogStore, membership: Membership) -> None:
        self._copy = copy
        self._catalog = catalog
        self._membership = membership
        self._running: dict[tuple[int, int], _Running] = {}

    async def run(self) -> None:
        """Serve requests until cancelled."""
        self._membership.calls.answer(PREPARE, self._prepare)
        self._membership.calls.answer(FETCH, self._fetch)
        self._membership.calls.answer(CANCEL, self._cancel)
        try:
            await asyncio.Event().wait()
        finally:
            tasks = [running.task for running in self._running.values()]
            for name in list(self._running):
                self._end(name)
            await cancel_all(tasks)

    def _table(self, name: TableName) -> Table | None:
        table = next((one for one in self._catalog.tables_with_oid(name[0]) if definition_of(one) == name[1]), None)
        if table is not None:
            self._copy.asked(table, [column.id for column in table.columns])  # requests do not list the columns
        return table

    async def _prepare(self, _sender: int, request: tuple[TableName, Timestamp | None]) -> Readiness:
        copy, table = self._copy, self._table(request[0])
        if table is None or (task := copy.prepare(table, request[1])) is None:
            return Readiness()
        await asyncio.wait([task], timeout=POLL_SECONDS)
        return Readiness(None if copy.backlog(table) is None else copy.rows_of(table), not task.done())

    async def _fetch(self, sender: int, call: tuple[int, int, Query | None]) -> Piece:
        number, calls, query = call
        name = sender, number
        if query is not None and name not in self._running:
            self._running[name] = _Running(lambda pieces: self._produce(query, pieces))
        running = self._running.get(name)
        if running is None or running.calls != calls:
            return Piece(refusal=("a result that is lost", ""))
        running.calls += 1
        if running.timer is not None:
            running.timer.cancel()
        running.timer = asyncio.get_running_loop().call_later(ABANDONED_SECONDS, self._end, name)
        next_piece = spawn(running.pieces.get())
        try:
            await asyncio.wait([next_piece, running.task], timeout=POLL_SECONDS, return_when=asyncio.FIRST_COMPLETED)
        finally:
            next_piece.cancel()
        if next_piece.done():
            return next_piece.result()
        if not running.task.done() or running.task.cancelled() or not running.pieces.empty():
            return Piece()
        self._end(name)
        running.task.result()  # propagate the query's error to its client
        return Piece(done=True)

    async def _produce(self, query: Query, pieces: asyncio.Queue[Piece]) -> None:
        async def view() -> View:
            return query.view

        try:
            tables = [table for name in query.tables if (table := self._table(name)) is not None]
            if len(tables) < len(query.tables):
                raise NotCopiedError("a table that is defined anew")
            for table in tables:  # one may have been paused since the other process last checked
                if self._copy.backlog(table) is None and (task := self._copy.prepare(table, query.view.snapshot)):
                    await asyncio.wait([task])
            async with aclosing(self._copy.answer(tables, view, query.sql, surely=True)) as batches:
                async for batch in batches:
                    data = _packed(batch)
                    for at in range(0, len(data), MESSAGE_BYTES):
                        await pieces.put(Piece(data[at : at + MESSAGE_BYTES], at + MESSAGE_BYTES >= len(data)))
        except Exception as error:
            if isinstance(error, DatabaseError) or not is_expected(error):
                raise
            await pieces.put(Piece(refusal=(str(error), getattr(error, "kind", "an error in DuckDB"))))

    async def _cancel(self, sender: int, number: int) -> None:
        self._end((sender, number))

    def _end(self, name: tuple[int, int]) -> None:
        running = self._running.pop(name, None)
        if running is not None:
            running.task.cancel()
            if running.timer is not None:
                running.timer.cancel()


class SharedCopy:
    """The client side in the other processes. It has the methods of `ColumnarCopy`, and caches table readiness."""

    def __init__(
        self,
        first: NodeId,
        catalog: CatalogStore,
        membership: Membership,
        clock: Clock,
        config: ColumnsConfig,
        spill: SpillSpace,
    ) -> None:
        self.config = config
        self.lacks_space = spill.lacks_space
        self._first = first
        self._catalog = catalog
        self._membership = membership
        self._clock = clock
        self._spill = spill
        self._ready: dict[int, tuple[Table, int]] = {}
        """The tables that were last reported as readable, with their row counts."""
        self._retry_ns: dict[int, int] = {}
        self._preparing: dict[int, asyncio.Task[None]] = {}
        self._tasks = Tasks()
        self._numbers = count()

    async def close(self) -> None:
        """Cancel the calls in progress."""
        await self._tasks.stop()

    def asked(self, table: Table, columns: Iterable[int]) -> None:
        """Do nothing. The first process records the use on each request."""

    def rows_of(self, table: Table) -> int:
        """Return the number of a table's rows, by its copy or by its statistics, or 0 if it is unknown."""
        found = self._ready.get(number_of(table))
        return int(max(0, self._catalog.estimated_rows(table))) if found is None else found[1]

    def may_have(self, table: Table) -> bool:
        """Return True, because another process may have requested any table."""
        return True

    def is_alterable(self, table: Table) -> bool:
        """Whether the table was readable under an earlier definition that the first process can alter in place."""
        found = self._ready.get(number_of(table))
        return found is not None and shape_of(found[0]).becomes(table)

    def backlog(self, table: Table) -> int | None:
        """Return 0 if the table was readable at the last request, and None otherwise."""
        found = self._ready.get(number_of(table))
        return 0 if found and (found[0] is table or definition_of(found[0]) == definition_of(table)) else None

    def prepare(self, table: Table, snapshot: Timestamp | None = None) -> asyncio.Task[None] | None:
        """Return the task that brings a table up to date in the background, or None if that is not possible now."""
        number, now = number_of(table), self._clock.monotonic_ns()
        self._retry_ns = {one: at for one, at in self._retry_ns.items() if at > now}
        if number not in self._preparing and number not in self._retry_ns and not table.temporary_session:
            task = self._preparing[number] = self._tasks.spawn(self._prepare(table, snapshot), name="columnar table")
            task.add_done_callback(lambda _: self._preparing.pop(number))
        return self._preparing.get(number)

    async def _prepare(self, table: Table, snapshot: Timestamp | None) -> None:
        readiness = Readiness(filling=True)
        try:
            while readiness.filling:
                readiness = await self._call(PREPARE, (_name_of(table), snapshot))
        except NotCopiedError as error:
            log.debug("could not build the columnar copy of table %s: %s", table.name, logged(error))
        if readiness.rows is None:
            self._retry_ns[number_of(table)] = self._clock.monotonic_ns() + int(RETRY_SECONDS * 1e9)
        else:
            self._ready = {
                number: one for number, one in self._ready.items() if one[0] in self._catalog.tables_with_oid(one[0].id)
            }
            self._ready[number_of(table)] = table, readiness.rows

    async def answer(
        self, tables: Sequence[Table], viewer: Viewer, sql: str, *, surely: bool = False
    ) -> AsyncGenerator[pa.RecordBatch]:
        """See `ColumnarCopy.answer`. The result is always buffered in full, because the first process may fail."""
        query = Query([_name_of(table) for table in tables], await viewer(), sql)
        own_writes = (pair for writes in query.view.writes.values() for pair in writes.items())
        if sum(len(key) + len(value or b"") for key, value in own_writes) > MESSAGE_BYTES:
            raise NotCopiedError("a transaction that has written much")
        buffered: deque[bytes] = deque()
        size, file, spilled = 0, None, []
        with ExitStack() as files:
            try:
                async with aclosing(self._fetched(query)) as batches:
                    async for data in batches:
                        size += len(data)
                        if size <= RESULT_BYTES:
                            buffered.append(data)
                        else:
                            file = file or files.enter_context(self._spill.file())
                            spilled.append(file.write(data))
            except NotCopiedError:
                for table in tables:
                    self._ready.pop(number_of(table), None)
                raise
            while buffered:
                yield _unpacked(buffered.popleft())
            if file is not None:
                for piece in spilled:
                    yield _unpacked(file.read((piece,))[0])

    async def _fetched(self, query: Query) -> AsyncGenerator[bytes]:
        number, calls, piece = next(self._numbers), 0, Piece()
        chunks: list[bytes] = []
        try:
            while not piece.done:
                piece = await self._call(FETCH, (number, calls, None if calls else query))
                calls += 1
                if piece.refusal is not None:
                    raise NotCopiedError(*piece.refusal)
                chunks.append(piece.data)
                if piece.ends_batch:
                    yield b"".join(chunks)
                    chunks = []
        finally:
            if not piece.done:
                _ = self._tasks.spawn(self._cancel(number), "columnar query")

    async def _cancel(self, number: int) -> None:
        try:
            await self._call(CANCEL, number)
        except NotCopiedError as error:
            log.debug("could not cancel a columnar query, which will time out: %s", logged(error))

    async def _call[A, R](self, method: Method[A, R], argument: A) -> R:
        reason = "the machine's first process does not answer"
        incarnations = [incarnation for incarnation, node in self._membership.roster.items() if node == self._first]
        if not incarnations:
            raise NotCopiedError(reason)
        try:
            return await self._membership.calls.to_process(incarnations[-1], method, argument)
        except (ConsensusError, NetworkError) as error:
            raise NotCopiedError(reason) from error


def _name_of(table: Table) -> TableName:
    return table.id, definition_of(table)


def _packed(batch: pa.RecordBatch) -> bytes:
    import pyarrow as pa

    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, batch.schema) as stream:
        stream.write_batch(batch)
    return bytes(sink.getvalue())


def _unpacked(data: bytes) -> pa.RecordBatch:
    import pyarrow as pa

    return pa.ipc.open_stream(data).read_next_batch()
