"""Implements cursors, from which a client fetches rows incrementally. DECLARE and named portals both use them."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import closing

from shardforge.errors import DatabaseError, QueryError
from shardforge.sql.bind.dml.current_of import CursorKeys
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.execute.context import BATCH_ROWS
from shardforge.sql.execute.cursors import ALL_ROWS, chunks
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.execute.spilling.held_rows import HeldRows, HeldRowsView, let_go
from shardforge.sql.execute.spilling.spools import Spools
from shardforge.sql.routines.fragments import Rows
from shardforge.sql.session.results.outcome import Batches, Outcome, Row


class RowSource:
    """A forward-only stream of rows that can be read in portions of any size."""

    def __init__(self, columns: tuple[OutputColumn, ...], batches: AsyncIterator[list[Row]]) -> None:
        self.columns = columns
        self._batches = batches
        self._batch: list[Row] = []
        self._at = 0
        """The number of rows of `_batch` that have been fetched."""
        self._failure: DatabaseError | None = None
        self.exhausted = False

    async def begin(self) -> None:
        """Prefetch the first batch. An error is deferred until the first fetch."""
        try:
            first = await anext(self._batches, None)
        except DatabaseError as error:
            self._failure = error
        else:
            self._batch = first or []

    async def some(self, most: int) -> list[Row]:
        """Return up to `most` rows, all from one batch. An empty result means the end of the stream."""
        if self._failure is not None:
            raise self._failure
        while self._at == len(self._batch) and not self.exhausted:
            batch = await anext(self._batches, None)
            self._batch, self._at, self.exhausted = batch or [], 0, batch is None
        rows = self._batch[self._at : self._at + most]
        self._at += len(rows)
        return rows

    async def close(self) -> None:
        """Close the stream, and drop the rows that were not fetched."""
        self._batch, self._at, self.exhausted = [], 0, True
        await Batches(self._batches).aclose()


class Cursor:
    """A DECLARE cursor or a named portal. FETCH and the protocol's Execute share one position.

    A scrollable or WITH HOLD cursor retains the rows that it has fetched. `position` is the number of the current row,
    counted from 1. It is 0 before the first row, and the row count plus one after the last. A move may return its rows
    as a `HeldRowsView`, so the caller must read them with `batches_of` or release them with `let_go`.
    """

    def __init__(
        self,
        name: str,
        source: RowSource,
        open_account: Callable[[], Account],
        *,
        scroll: bool,
        hold: bool,
        statement: str,
        binary: bool = False,
    ) -> None:
        self.name = name
        self.places = CursorKeys(source.columns)
        self.columns = self.places.columns
        self.statement = statement
        self.hold = hold
        self.binary = binary
        """Whether FETCH in a simple query returns binary values. In the extended protocol, Bind decides."""
        self.survives = False
        """Whether the cursor was committed WITH HOLD. It is then fully materialized, and survives later rollbacks."""
        self.scroll = scroll
        self._source = source
        self._width = len(self.columns) if self.places else None
        self._rows = HeldRows(open_account)
        self._passed = 0
        """The number of rows that precede `_rows` and have been discarded."""
        self._known = 0
        """The number of rows read from the source so far."""
        self.position = 0
        self._failed = False

    def adopt(self, rows: HeldRows) -> None:
        """Use these rows as the whole result, instead of reading from the source."""
        self._rows, self._known = rows, len(rows)

    async def materialize(self) -> None:
        """Read and keep all remaining rows, as a held cursor must before its transaction ends."""
        await self._read(ALL_ROWS, self._rows.extend)

    async def _read(self, last: int, take: Callable[[list[Row]], None]) -> None:
        """Pass the source's rows to `take`, up to row number `last`. Raises: 55000 if an earlier read has failed."""
        rows_read = self._known
        if last <= rows_read or self._source.exhausted:
            return
        if self._failed:
            raise QueryError(f'portal "{self.name}" cannot be run', "55000")
        try:
            while rows_read < last and (rows := await self._source.some(last - rows_read)):
                take(rows)
                rows_read += len(rows)
        except BaseException:
            self._failed = True
            raise
        self._known = rows_read

    def _move_over(self, numbers: range, position: int) -> Sequence[Row]:
        """Move to `position`, and return the retained rows with these numbers, which the move passes over."""
        offset = self._passed + 1
        indexes = range(numbers.start - offset, numbers.stop - offset, numbers.step)
        if self.places:
            self.places.passed([self._rows[index] for index in indexes[-1:]])
        rows = self._rows.stretch(indexes, self._width)
        self.position = position
        if not self.scroll and position >= self._known:
            self._forget()
        return rows

    def _forget(self) -> None:
        """Discard the retained rows."""
        self._rows.close()
        self._rows, self._passed = HeldRows(self._rows.open_account), self._known

    def _last_of(self, count: int | None) -> int:
        """Return the number of the last row that a move forward by `count` reaches."""
        return ALL_ROWS if count is None else self.position + max(count, 0)

    @property
    def _keeps_nothing(self) -> bool:
        return not self.scroll and self._passed == self._known

    async def _stream(self, last: int, take: Callable[[list[Row]], None]) -> None:
        """Move forward to row number `last`, and pass the rows to `take` without keeping them."""
        await self._read(last, take)
        self._passed, self.position = self._known, min(last, self._known + 1)

    async def forward(self, count: int | None) -> Sequence[Row]:
        """Return the next `count` rows, or all remaining rows for None. A query error is raised before any row."""
        last = self._last_of(count)
        if self._keeps_nothing and last - self.position <= BATCH_ROWS:
            rows: list[Row] = []
            await self._stream(last, rows.extend)
            return self.places.passed(rows)
        await self._read(last, self._rows.extend)
        return self._move_over(range(self.position + 1, min(last, self._known) + 1), min(last, self._known + 1))

    async def skip(self, count: int | None) -> int:
        """Move as `forward` does, and return only the number of rows."""
        if not self._keeps_nothing:
            return counted(await self.forward(count))
        before, latest = self._known, deque[Row](maxlen=1)
        await self._stream(self._last_of(count), latest.extend)
        self.places.passed(list(latest))
        return self._known - before

    async def backward(self, count: int | None) -> Sequence[Row]:
        """Return the previous `count` rows, the nearest first. Raises: 55000 unless the cursor is scrollable."""
        self._require_scroll()
        position = 0 if count is None else max(self.position - max(count, 0), 0)
        return self._move_over(range(self.position - 1, max(position - 1, 0), -1), position)

    async def absolute(self, number: int) -> Sequence[Row]:
        """Move to the row with this number, and return it. A negative number counts from the end."""
        if number < 0:
            await self.materialize()
            number = max(self._known + 1 + number, 0)
        if number <= self.position:
            self._require_scroll()
        await self._read(number, self._rows.extend)
        return self._move_over(range(max(number, 1), min(number, self._known) + 1), min(number, self._known + 1))

    async def relative(self, offset: int) -> Sequence[Row]:
        """Move by `offset` rows, and return the row there."""
        return await self.absolute(max(self.position + offset, 0))

    def _require_scroll(self) -> None:
        if not self.scroll:
            raise QueryError(
                "cursor can only scan forward",
                "55000",
                hint="Declare it with SCROLL option to enable backward scan.",
            )

    async def close(self) -> None:
        """Drop the rows, and close the source."""
        self._known = self.position = 0
        self._forget()
        await self._source.close()


def counted(rows: Sequence[Row]) -> int:
    """Release the rows that a MOVE has skipped, and return their number."""
    let_go(rows)
    return len(rows)


def fetched(columns: tuple[OutputColumn, ...], rows: Sequence[Row]) -> Outcome:
    """Return the outcome of a FETCH that has found these rows."""
    tag = f"FETCH {len(rows)}"
    if isinstance(rows, list):
        return Outcome(tag, columns, rows=rows)
    assert isinstance(rows, HeldRowsView), "a cursor returns a list or a HeldRowsView"
    return Outcome(tag, columns, batches=_batches_of_view(rows), is_counted=True)


async def _batches_of_view(rows: HeldRowsView) -> AsyncIterator[list[Row]]:
    with closing(rows):
        for batch in rows.batches():
            yield batch


async def close_cursors(cursors: dict[str, Cursor]) -> None:
    """Close all cursors, including held ones."""
    for cursor in cursors.values():
        await cursor.close()
    cursors.clear()


async def end_cursors(cursors: dict[str, Cursor], *, committed: bool) -> None:
    """Close the cursors of a transaction that has ended. Those that were committed WITH HOLD stay open."""
    for cursor in list(cursors.values()):
        cursor.survives = cursor.survives or (cursor.hold and committed)
        if not cursor.survives:
            await cursor.close()
            del cursors[cursor.name]


async def later(run: Callable[[], Awaitable[Outcome]]) -> AsyncIterator[list[Row]]:
    """Yield the rows of a statement, running it only when the first batch is requested."""
    outcome = await run()
    batches = outcome.batches or once(outcome.rows or [])
    try:
        async for batch in batches:
            yield batch
    finally:
        await Batches(batches).aclose()


async def once(rows: list[Row]) -> AsyncIterator[list[Row]]:
    """Yield the rows as a single batch."""
    yield rows


async def spooled(outcome: Outcome, spools: Spools) -> Sequence[Row]:
    """Collect all rows of an outcome, spilling to files if needed. Raises the statement's and `spools`' errors."""
    batches = outcome.batches
    if batches is None:
        return outcome.rows or []
    rows: Sequence[Row] = []
    try:
        async for batch in batches:
            rows = spools.extended(rows, batch)
    finally:
        await batches.aclose()
    return rows


def returned(tag: str, columns: tuple[OutputColumn, ...] | None, count: int, rows: Sequence[Row]) -> Outcome:
    """Return the outcome of a DML statement. A large RETURNING result is batched, so that other tasks can run."""
    if columns is not None and len(rows) > BATCH_ROWS:
        return Outcome(f"{tag} {count}", columns, batches=_in_batches(rows), is_counted=True)
    return Outcome(f"{tag} {count}", columns, rows=None if columns is None else list(rows))


async def _in_batches(rows: Sequence[Row]) -> AsyncIterator[list[Row]]:
    for batch in chunks(rows):
        yield batch


def cursor_over(name: str, found: Rows, scroll: bool, open_account: Callable[[], Account]) -> Cursor:
    """Create a cursor over the rows of a statement in a routine."""
    held = found.rows if isinstance(found.rows, HeldRows) else None
    source = RowSource(found.columns, found.later or once(list(found.rows) if held is None else []))
    cursor = Cursor(name, source, open_account, scroll=scroll, hold=False, statement="")
    if held is not None:
        cursor.adopt(held)
    return cursor
