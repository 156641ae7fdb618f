"""Rows taken a few at a time: cursors of DECLARE and named portals, which share their names."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable

from shardforge.errors import DatabaseError, QueryError
from shardforge.scheduler.chunks import Pile
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind.dml.current_of import Places
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.execute.context import BATCH_ROWS
from shardforge.sql.execute.cursors import chunks
from shardforge.sql.routines.fragments import Rows
from shardforge.sql.session.outcome import Outcome, Row


class RowSource:
    """A forward-only stream of rows that can be read in any portions."""

    def __init__(self, columns: tuple[OutputColumn, ...], batches: AsyncIterator[list[Row]]) -> None:
        self.columns = columns
        self._batches = batches
        self._rest: list[Row] = []
        self._failure: DatabaseError | None = None
        self.exhausted = False

    async def begin(self) -> None:
        """Read the first rows ahead."""
        try:
            first = await anext(self._batches, None)
        except DatabaseError as error:  # whoever fetches rows is told
            self._failure = error
        else:
            self._rest = first or []

    async def fetch(self, count: int) -> list[Row]:
        """Up to `count` rows (all for 0); fewer means that there are no more."""
        if self._failure is not None:
            raise self._failure
        rows = Pile(self._rest)
        while not self.exhausted and (count == 0 or len(rows) < count):
            batch = await anext(self._batches, None)
            if batch is None:
                self.exhausted = True
            else:
                rows += batch
        if count == 0 or len(rows) <= count:
            self._rest = []
            return rows
        self._rest = rows[count:]
        return rows[:count]

    @property
    def finished(self) -> bool:
        """Whether every row has been fetched."""
        return self.exhausted and not self._rest

    async def close(self) -> None:
        """Give up what the stream holds."""
        self._rest = []
        self.exhausted = True
        await _close(self._batches)


class Cursor:
    """A cursor of DECLARE, or a portal that the protocol has named: each side reads on where the other stopped.

    Its rows are kept as they are fetched when it is scrollable or held. `position` is the row that it stands on, from
    1; 0 is before the first, one more than there are after the last.
    """

    def __init__(
        self, name: str, source: RowSource, *, scroll: bool, hold: bool, statement: str, binary: bool = False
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
        self._rows: list[Row] = Pile()
        self._passed = 0
        """The number of rows that came before `_rows`, and are not kept."""
        self._position = 0
        self._failed = False

    async def materialize(self) -> None:
        """Fetch everything: a held cursor outlives its transaction."""
        self._rows += await self._fetch(0)

    async def _fetch(self, count: int) -> list[Row]:
        if self._failed:
            raise QueryError(f'portal "{self.name}" cannot be run', "55000")
        try:
            return await self._source.fetch(count)
        except BaseException:
            self._failed = True
            raise

    async def _row(self, number: int) -> Row | None:
        if number < 1:
            return None
        missing = number - self._passed - len(self._rows)
        if missing > 0 and not self._source.finished:
            self._rows += await self._fetch(missing)
        offset = number - self._passed - 1
        return self._rows[offset] if offset < len(self._rows) else None

    async def forward(self, count: int | None) -> list[Row]:
        """The next `count` rows, or all (None)."""
        start = self._position - self._passed
        missing = 0 if count is None else start + count - len(self._rows)
        if (count is None or missing > 0) and not self._source.finished:
            self._rows += await self._fetch(missing)
        rows = self._rows[start:] if count is None else self._rows[start : start + count]
        self._position += len(rows)
        if count is None or len(rows) < count:
            self._position = self._passed + len(self._rows) + 1
        if not self.scroll:
            self._passed += len(self._rows[: start + len(rows)])
            del self._rows[: start + len(rows)]
        return self.places.passed(rows)

    async def backward(self, count: int | None) -> list[Row]:
        """The previous `count` rows, nearest first; 55000 unless declared SCROLL."""
        self._require_scroll()
        rows: list[Row] = []
        while count is None or len(rows) < count:
            yield_point()
            row = await self._row(self._position - 1)
            self._position = max(self._position - 1, 0)
            if row is None:
                break
            rows.append(row)
        return self.places.passed(rows)

    async def absolute(self, number: int) -> list[Row]:
        """The row of that number; negative counts from the end."""
        if number < 0:
            await self.materialize()
            number = self._passed + len(self._rows) + 1 + number
        if number <= self._position:
            self._require_scroll()
        row = await self._row(number)
        self._position = min(max(number, 0), self._passed + len(self._rows) + 1)
        return self.places.passed([] if row is None else [row])

    async def relative(self, offset: int) -> list[Row]:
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
        self._rows = []
        await self._source.close()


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


def returned(tag: str, columns: tuple[OutputColumn, ...] | None, count: int, rows: list[Row]) -> Outcome:
    """The outcome of a change, and of many RETURNING rows so many at a time as can be sent between two pauses."""
    if columns is not None and len(rows) > BATCH_ROWS:
        return Outcome(tag, columns, batches=_in_batches(rows))
    return Outcome(f"{tag} {count}", columns, rows=None if columns is None else rows)


async def _in_batches(rows: list[Row]) -> AsyncIterator[list[Row]]:
    for batch in chunks(rows):
        yield batch


def cursor_over(name: str, found: Rows, scroll: bool) -> Cursor:
    """A cursor over the rows of a statement in a routine."""
    source = RowSource(found.columns, found.later or once(found.rows))
    return Cursor(name, source, scroll=scroll, hold=False, statement="")
