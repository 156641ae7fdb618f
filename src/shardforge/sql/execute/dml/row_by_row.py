"""Runs DML that reads, locks, writes and returns one row at a time, as PostgreSQL does.

This is used instead of batches when the order of a statement's side effects is observable (`Run.singly`).
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final, Protocol

from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, BatchLimiter, Cursor
from shardforge.sql.execute.operators.basic import spooled
from shardforge.sql.execute.operators.locking import Restart
from shardforge.sql.execute.spilling.spools import KeySet

QUICK_RETRIES: Final = 2
"""The number of times that the statement is retried as soon as it finds a concurrently modified row.

After that it locks all remaining rows before each retry, so that it eventually succeeds.
"""


class RowChange(Protocol):
    """The steps of an UPDATE, DELETE, MERGE, or DML on a view."""

    async def begin(self, run: Run) -> None:
        """Fire the BEFORE STATEMENT triggers."""

    async def open_source(self, run: Run) -> Cursor:
        """Open a cursor over the candidate rows."""

    async def lock_row(self, candidate: Row, seen: KeySet, run: Run) -> Row | None:
        """Lock a candidate and return the row to modify. `seen` holds the earlier keys. Can raise Restart."""

    async def change_row(self, row: Row, run: Run) -> tuple[int, Sequence[Row]]:
        """Return how many rows were changed, and the RETURNING rows."""

    async def end(self, run: Run) -> None:
        """Queue the AFTER STATEMENT triggers."""


async def change_row_by_row(change: RowChange, run: Run) -> tuple[int, Sequence[Row]]:
    """Modify all rows, without firing the statement-level triggers."""
    result = await spooled(RowByRow(change, run, announced=False), run)
    return run.memo[change], result


class RowByRow(Cursor):
    """Modifies a row only when the next RETURNING row is fetched. It stores the row count in `run.memo[change]`."""

    def __init__(self, change: RowChange, run: Run, *, announced: bool) -> None:
        """If `announced` is set, the cursor also fires the statement-level triggers."""
        self._change = change
        self._run = run
        self._fires_statement_triggers = announced
        self._source: Cursor | None = None
        self._seen = KeySet(run.spools)
        self._count = 0

    async def next(self, goal: int) -> list[Row] | None:
        change, run = self._change, self._run
        if self._source is None:
            if self._fires_statement_triggers:
                await change.begin(run)
            self._source = BatchLimiter(await change.open_source(run), singly=True)
        while (candidates := await self._source.next(ALL_ROWS)) is not None:
            row = await self._lock(candidates[0], self._source)
            done, returned = (0, ()) if row is None else await change.change_row(row, run)
            self._count += done
            await run.changed()
            if returned:
                return list(returned)
        self.close()
        run.memo[change] = self._count
        if self._fires_statement_triggers:
            await change.end(run)
        return None

    async def _lock(self, candidate: Row, rest: Cursor) -> Row | None:
        try:
            return await self._change.lock_row(candidate, self._seen, self._run)
        except Restart:
            while self._run.retries >= QUICK_RETRIES and (later := await rest.next(ALL_ROWS)) is not None:
                with suppress(Restart):
                    await self._change.lock_row(later[0], self._seen, self._run)
            raise

    def close(self) -> None:
        if self._source is not None:
            self._source.close()
