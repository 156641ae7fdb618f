"""Rows taken a few at a time: cursors of DECLARE and named portals, which share their names."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import closing

from shardforge.errors import DatabaseError, QueryError
from shardforge.sql.bind.dml.current_of import Places
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.execute.context import BATCH_ROWS, Account
from shardforge.sql.execute.cursors import ALL_ROWS, chunks
from shardforge.sql.execute.spilling.held_rows import HeldRows, Stretch, let_go
from shardforge.sql.execute.spilling.spools import Spools
from shardforge.sql.routines.fragments import Rows
from shardforge.sql.session.results.outcome import Outcome, Row


class RowSource:
    """A forward-only stream of rows that can be read in any portions."""

    def __init__(self, columns: tuple[OutputColumn, ...], batches: AsyncIterator[list[Row]]) -> None:
        self.columns = columns
        self._batches = batches
        self._batch: list[Row] = []
        self._at = 0
        """The number of rows of `_batch` that have been fetched."""
        self._failure: DatabaseError | None = None
        self.exhausted = False

    async def begin(self) -> None:
        """Read the first rows ahead."""
        try:
            first = await anext(self._batches, None)
        except DatabaseError as error:  # whoever fetches rows is told
            self._failure = error
        else:
            self._batch = first or []

    async def some(self, most: int) -> list[Row]:
        """The next rows of one batch, `most` at most; none at the end."""
        if self._failure is not None:
            raise self._failure
        while self._at == len(self._batch) and not self.exhausted:
            batch = await anext(self._batches, None)
            self._batch, self._at, self.exhausted = batch or [], 0, batch is None
        rows = self._batch[self._at : self._at + most]
        self._at += len(rows)
        return rows

    async def close(self) -> None:
        """Give up what the stream holds."""
        self._batch, self._at, self.exhausted = [], 0, True
        await _close(self._batches)


class Cursor:
    """A cursor of DECLARE, or a portal that the protocol has named: each side reads on where the other stopped.

    Its rows are kept as they are fetched when it is scrollable or held. `position` is the row that it stands on, from
    1; 0 is before the first, one more than there are after the last. The rows that a move gives may be a
    `Stretch`, so they are read with `batches_of` or ended with `let_go`.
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
        self.places = Places(source.columns)
        self.columns = self.places.columns
        self.statement = statement
        self.hold = hold
        self.binary = binary
        """Whether FETCH in a simple query gives binary values. In the extended protocol, Bind decides."""
        self.survives = False
        """Whether it has all its rows and outlives every transaction, also one that is rolled back."""
        self.scroll = scroll
        self._source = source
        self._width = len(self.columns) if self.places else None
        self._rows = HeldRows(open_account)
        self._passed = 0
        """The number of rows that came before `_rows`, and are not kept."""
        self._known = 0
        """The number of rows that the source has given."""
        self._position = 0
        self._failed = False

    def adopt(self, rows: HeldRows) -> None:
        """Take all its rows at once, in place of those of its source."""
        self._rows, self._known = rows, len(rows)

    async def materialize(self) -> None:
        """Fetch everything: a held cursor outlives its transaction."""
        await self._read(ALL_ROWS, self._rows.extend)

    async def _read(self, last: int, take: Callable[[list[Row]], None]) -> None:
        """Have the source's rows taken, up to the one with this number."""
        known = self._known
        if last <= known or self._source.exhausted:
            return
        if self._failed:
            raise QueryError(f'portal "{self.name}" cannot be run', "55000")
        try:
            while known < last and (rows := await self._source.some(last - known)):
                take(rows)
                known += len(rows)
        except BaseException:
            self._failed = True
            raise
        self._known = known

    def _passing(self, numbers: range, position: int) -> Sequence[Row]:
        """Move to a position, over the kept rows with these numbers."""
        offset = self._passed + 1
        places = range(numbers.start - offset, numbers.stop - offset, numbers.step)
        if self.places:
            self.places.passed([self._rows[place] for place in places[-1:]])
        rows = self._rows.stretch(places, self._width)
        self._position = position
        if not self.scroll and position >= self._known:
            self._forget()
        return rows

    def _forget(self) -> None:
        """Let the kept rows go."""
        self._rows.close()
        self._rows, self._passed = HeldRows(self._rows.open_account), self._known

    def _last_of(self, count: int | None) -> int:
        return ALL_ROWS if count is None else self._position + max(count, 0)

    @property
    def _keeps_nothing(self) -> bool:
        return not self.scroll and self._passed == self._known

    async def _stream(self, last: int, take: Callable[[list[Row]], None]) -> None:
        """Move forward over rows that need not be kept."""
        await self._read(last, take)
        self._passed, self._position = self._known, min(last, self._known + 1)

    async def forward(self, count: int | None) -> Sequence[Row]:
        """The next `count` rows, or all (None). An error of the query comes before any of them."""
        last = self._last_of(count)
        if self._keeps_nothing and last - self._position <= BATCH_ROWS:
            rows: list[Row] = []
            await self._stream(last, rows.extend)
            return self.places.passed(rows)
        await self._read(last, self._rows.extend)
        return self._passing(range(self._position + 1, min(last, self._known) + 1), min(last, self._known + 1))

    async def skip(self, count: int | None) -> int:
        """As `forward`, for whoever wants only the number of rows."""
        if not self._keeps_nothing:
            return counted(await self.forward(count))
        before, latest = self._known, deque[Row](maxlen=1)
        await self._stream(self._last_of(count), latest.extend)
        self.places.passed(list(latest))
        return self._known - before

    async def backward(self, count: int | None) -> Sequence[Row]:
        """The previous `count` rows, nearest first; 55000 unless declared SCROLL."""
        self._require_scroll()
        position = 0 if count is None else max(self._position - max(count, 0), 0)
        return self._passing(range(self._position - 1, max(position - 1, 0), -1), position)

    async def absolute(self, number: int) -> Sequence[Row]:
        """The row of that number; negative counts from the end."""
        if number < 0:
            await self.materialize()
            number = max(self._known + 1 + number, 0)
        if number <= self._position:
            self._require_scroll()
        await self._read(number, self._rows.extend)
        return self._passing(range(max(number, 1), min(number, self._known) + 1), min(number, self._known + 1))

    async def relative(self, offset: int) -> Sequence[Row]:
        """The row `offset` away from the current one."""
        return await self.absolute(max(self._position + offset, 0))

    def _require_scroll(self) -> None:
        if not self.scroll:
            raise QueryError(
                "cursor can only scan forward",
                "55000",
                hint="Declare it with SCROLL option to enable backward scan.",
            )

    async def close(self) -> None:
        """Give up the rows."""
        self._known = self._position = 0
        self._forget()
        await self._source.close()


def counted(rows: Sequence[Row]) -> int:
    """The number of rows that a MOVE has passed."""
    let_go(rows)
    return len(rows)


def fetched(columns: tuple[OutputColumn, ...], rows: Sequence[Row]) -> Outcome:
    """The outcome of a FETCH."""
    tag = f"FETCH {len(rows)}"
    if isinstance(rows, list):
        return Outcome(tag, columns, rows=rows)
    assert isinstance(rows, Stretch), "a cursor gives one or the other"
    return Outcome(tag, columns, batches=_stretched(rows), is_counted=True)


async def _stretched(rows: Stretch) -> AsyncIterator[list[Row]]:
    with closing(rows):
        for batch in rows.batches():
            yield batch


async def close_cursors(cursors: dict[str, Cursor]) -> None:
    """Close all cursors, also the held ones."""
    for cursor in cursors.values():
        await cursor.close()
    cursors.clear()


async def end_cursors(cursors: dict[str, Cursor], *, committed: bool) -> None:
    """A transaction has ended: close its cursors, but for those that it has committed WITH HOLD."""
    for cursor in list(cursors.values()):
        cursor.survives = cursor.survives or (cursor.hold and committed)
        if not cursor.survives:
            await cursor.close()
            del cursors[cursor.name]


async def later(run: Callable[[], Awaitable[Outcome]]) -> AsyncIterator[list[Row]]:
    """The rows of a statement that runs when the first of them are asked for."""
    outcome = await run()
    batches = outcome.batches or once(outcome.rows or [])
    try:
        async for batch in batches:
            yield batch
    finally:
        await _close(batches)


async def _close(batches: AsyncIterator[list[Row]]) -> None:
    close = getattr(batches, "aclose", None)
    if close is not None:
        await close()


async def once(rows: list[Row]) -> AsyncIterator[list[Row]]:
    """One batch."""
    yield rows


async def spooled(outcome: Outcome, spools: Spools) -> Sequence[Row]:
    """All rows of a statement, in files if they are many. Raises what the statement raises, and as `Spools.of`."""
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
    """The outcome of a change, and of many RETURNING rows so many at a time as can be sent between two pauses."""
    if columns is not None and len(rows) > BATCH_ROWS:
        return Outcome(f"{tag} {count}", columns, batches=_in_batches(rows), is_counted=True)
    return Outcome(f"{tag} {count}", columns, rows=None if columns is None else list(rows))


async def _in_batches(rows: Sequence[Row]) -> AsyncIterator[list[Row]]:
    for batch in chunks(rows):
        yield batch


def cursor_over(name: str, found: Rows, scroll: bool, open_account: Callable[[], Account]) -> Cursor:
    """A cursor over the rows of a statement in a routine."""
    held = found.rows if isinstance(found.rows, HeldRows) else None
    source = RowSource(found.columns, found.later or once(list(found.rows) if held is None else []))
    cursor = Cursor(name, source, open_account, scroll=scroll, hold=False, statement="")
    if held is not None:
        cursor.adopt(held)
    return cursor
