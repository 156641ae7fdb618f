"""Rows taken a few at a time: cursors of DECLARE and named portals, which share their names."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Final

from shardforge.chunks import Pile
from shardforge.errors import DatabaseError, QueryError
from shardforge.sql.bind.current_of import Places
from shardforge.sql.bind.tree import OutputColumn
from shardforge.sql.execute.context import BATCH_ROWS
from shardforge.sql.execute.operators import chunks
from shardforge.sql.execute.row_files import RowFile
from shardforge.sql.execute.spill import SpillFile
from shardforge.sql.plan import nodes
from shardforge.sql.session.outcome import Outcome, Row
from shardforge.sql.session.prepared import Prepared
from shardforge.turns import breathe, paced

if TYPE_CHECKING:
    from shardforge.sql.session.session import Session


QUIET: Final = frozenset({"closeportalstmt", "fetchstmt", "transactionstmt", "variablesetstmt", "variableshowstmt"})
"""Statements that neither read at a new snapshot nor change rows."""


class RowSource:
    """A forward-only stream of rows that can be read in any portions.

    `reads_on`: whether the query reads more, at the snapshot of that moment, after its first rows have been given out.
    Then all its rows have to be read before another statement begins (`settle`).
    """

    def __init__(
        self, columns: tuple[OutputColumn, ...], batches: AsyncIterator[list[Row]], *, reads_on: bool = False
    ) -> None:
        self.columns = columns
        self._batches = batches
        self._reads_on = reads_on
        self._begun = False
        self._reading = False
        self._rest: list[Row] = []
        self._failure: DatabaseError | None = None
        self.exhausted = False

    async def begin(self) -> None:
        """Read the first rows. What is changed from now on is not seen in any of them."""
        try:
            self._rest = await self._next() or []
        except DatabaseError as error:  # whoever fetches rows is told
            self._failure = error

    async def _next(self) -> list[Row] | None:
        self._begun = self._reading = True
        try:
            return await anext(self._batches, None)
        finally:
            self._reading = False

    @property
    def unsettled(self) -> bool:
        """Whether the next statement would change what rows are still to come."""
        return self._reads_on and self._begun and not self._reading and not self.exhausted and self._failure is None

    async def settle(self, file: SpillFile) -> None:
        """Read all rows there are, those that do not fit into memory into the file."""
        rest = RowFile(file)
        try:
            while (batch := await self._next()) is not None:
                rest.add(batch)
        except DatabaseError as error:
            file.close()
            self._failure = error
            return
        self._reads_on = False
        self._batches = _kept(rest, file)

    async def fetch(self, count: int) -> list[Row]:
        """Up to `count` rows (all for 0); fewer means that there are no more."""
        if self._failure is not None:
            raise self._failure
        rows = Pile(self._rest)
        while not self.exhausted and (count == 0 or len(rows) < count):
            batch = await self._next()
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
        close = getattr(self._batches, "aclose", None)
        if close is not None:
            await close()


class Cursor:
    """A cursor of DECLARE, or a portal that the protocol has named: each side reads on where the other stopped.

    Its rows are kept as they are fetched when it is scrollable or held. `position` is the row that it stands on, from
    1; 0 is before the first, one more than there are after the last.
    """

    def __init__(self, name: str, source: RowSource, *, scroll: bool, hold: bool, statement: str) -> None:
        self.name = name
        self.places = Places(source.columns)
        self.columns = self.places.columns
        self.statement = statement
        self.hold = hold
        self.scroll = scroll
        self._source = source
        self._rows: list[Row] = Pile()
        self._passed = 0
        """So many rows came before `_rows`, and are not kept."""
        self._position = 0
        self._failed = False

    @property
    def source(self) -> RowSource:
        """Where its rows come from."""
        return self._source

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
            breathe()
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


def reads_on(prepared: Prepared) -> bool:
    """Whether a query reads more after it has given out its first rows, as `RowSource` wants to know."""
    return prepared.executable is not None and _reads_on(prepared.executable.plan.root)


def _reads_on(node: nodes.Node) -> bool:
    if isinstance(node, nodes.Sort | nodes.Aggregate | nodes.ValuesScan):
        return False  # all rows are read before the first is given out
    if isinstance(node, nodes.TableScan):  # begun, it goes on as it began
        return not node.access.index.primary or node.access.spans > 1
    if isinstance(node, nodes.Filter | nodes.Project | nodes.Limit):
        return any(map(_reads_on, nodes.children(node)))
    return True


def unsettled(cursors: Mapping[str, Cursor]) -> list[Cursor]:
    """Those of which rows have to be read before the next statement."""
    return [cursor for cursor in cursors.values() if cursor.source.unsettled]


async def settle(session: Session, kind: str) -> None:
    """A statement of this kind is about to begin: no cursor may show what it changes, or what has changed meanwhile."""
    if kind not in QUIET and session.past is None:  # who reads the past stays at one moment while a cursor is open
        for cursor in unsettled(session.cursors):
            await paced(cursor.source.settle(session.instance.spill.file()))


async def _kept(rows: RowFile, file: SpillFile) -> AsyncIterator[list[Row]]:
    try:
        for block in rows:
            yield block
    finally:
        file.close()


async def later(run: Callable[[], Awaitable[Outcome]]) -> AsyncIterator[list[Row]]:
    """The rows of a statement that runs when the first of them are asked for."""
    outcome = await run()
    async for batch in outcome.batches or once(outcome.rows or []):
        yield batch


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


def cursor_over(name: str, columns: tuple[OutputColumn, ...], rows: list[Row], scroll: bool) -> Cursor:
    """A cursor over rows that have been read."""
    return Cursor(name, RowSource(columns, once(rows)), scroll=scroll, hold=False, statement="")
