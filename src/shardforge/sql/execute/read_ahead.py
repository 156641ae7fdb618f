"""Prefetches for a correlated subquery that runs once per outer row and starts with an index access.

The index entries for many outer rows are read together, and then their rows. The subquery's scan finds its first pairs
in memory, and reads further by itself if it needs more. Unique-key joins above the scan also prefetch their matches.
Prefetching has no side effects and raises no errors, so errors and volatile functions keep their order.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from shardforge.errors import QueryError
from shardforge.ids import Bounds
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.execute.access import Pairs
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run
from shardforge.sql.execute.cursors import Cursor, Listed
from shardforge.sql.execute.pairs import Fetched, Spans, fetched

if TYPE_CHECKING:
    from shardforge.sql.execute.operators.scans import TableScanOperator

SHARE_MIN: Final = max(2, BATCH_ROWS // 64)
"""A batch of entries is divided among the outer rows. Each row's share is at least this, if its scan needs as many."""


class ReadAhead:
    """Prefetches one scan for the outer rows of one execution. `given` lists the outer columns that it uses."""

    def __init__(self, scan: TableScanOperator, given: list[tuple[ColumnId, int]]) -> None:
        self.access = scan.access
        self._scan = scan
        self._outer_offsets = given
        self._rows: list[Row] = []
        self._start = 0
        self._found: list[Cursor | None] = []
        """The prefetched pairs for `_rows`, starting at `_start`. None means that the scan must do its own read."""
        self._ready: Cursor | None = None
        self._settings_version: int | None = None

    async def prepare(self, rows: list[Row], at: int, run: Run) -> None:
        """Prefetch for `rows[at]` and the rows after it.

        This overwrites `run.outer`, so the caller sets it afterwards.
        """
        if run.singly and self._settings_changed(run):
            self._rows, self._found = [], []
        elif rows is not self._rows or at >= self._start + len(self._found):
            self._rows, self._start, self._found = rows, at, []
            limit = min(self.access.first_goal, max(SHARE_MIN, BATCH_ROWS // (len(rows) - at)))
            if limit and at + 1 < len(rows):
                some = rows[at : at + BATCH_ROWS // limit]
                self._found = await (self._points(some, run) if self.access.single else self._spans(some, limit, run))
        self._ready = self._found[at - self._start] if self._found else None
        run.ahead = self

    def _settings_changed(self, run: Run) -> bool:
        """Whether the statement has changed a setting since the first row, which can invalidate precomputed keys."""
        if self._settings_version is None:
            self._settings_version = run.moment()
        return self._settings_version != run.moment()

    def take(self, goal: int) -> Cursor | None:
        """Return the scan's pairs for the current outer row, if they were prefetched."""
        self.access.first_goal = 1 if self.access.single else goal
        return self._ready

    def _enter(self, row: Row, run: Run) -> None:
        yield_point()
        for column, offset in self._outer_offsets:
            run.outer[column] = row[offset]

    async def _points(self, rows: list[Row], run: Run) -> list[Cursor | None]:
        keys: list[bytes | None] = []
        for row in rows:
            self._enter(row, run)
            try:
                keys.append(self.access.key((), run))
            except QueryError:  # the scan itself raises the error if it reaches this row
                keys.append(None)
        values = iter(await run.reader.get_many([key for key in keys if key is not None]))
        groups: list[Pairs | None] = []
        for key in keys:
            if key is None:
                groups.append(None)
            else:
                value = next(values)
                groups.append([] if value is None else [(key, value)])
        return await self._cursors(groups, [None] * len(groups), run)

    async def _spans(self, rows: list[Row], limit: int, run: Run) -> list[Cursor | None]:
        row_indexes: list[int] = []
        spans: list[Bounds] = []
        for row_index, row in enumerate(rows):
            self._enter(row, run)
            try:
                row_spans = self.access.spans((), run)
            except QueryError:  # the scan itself raises the error if it reaches this row
                continue
            if len(row_spans) == 1:
                row_indexes.append(row_index)
                spans += row_spans
        groups: list[Pairs | None] = [None] * len(rows)
        remainders: list[Bounds | None] = [None] * len(rows)
        heads = await run.reader.spans_many(spans, limit, reverse=self.access.access.reverse)
        for row_index, head in zip(row_indexes, heads, strict=True):
            groups[row_index], remainders[row_index] = head.pairs, head.rest
        return await self._cursors(groups, remainders, run)

    async def _cursors(self, groups: list[Pairs | None], rests: list[Bounds | None], run: Run) -> list[Cursor | None]:
        """Return a cursor for each group of entries and the rest of its span. Unstarted cursors hold no resources."""
        access, reverse, fetches = self.access, self.access.access.reverse, self._scan.fetches
        entries = [entry for group in groups if group is not None for entry in group]
        found = await fetched(access, entries, run, fetches)
        if len(found) < len(entries):  # a row is missing because of corrupt files
            return [None] * len(groups)
        await self._scan.announce(found, run)
        counts = run.exec.usage.of(access.used)
        cursors: list[Cursor | None] = []
        at = 0
        for group, remainder in zip(groups, rests, strict=True):
            if group is None:
                cursors.append(None)
                continue
            counts.scans += 1
            more = None if remainder is None else Fetched(access, Spans(run, [remainder], reverse), run, fetches)
            cursors.append(Listed(found[at : at + len(group)], more))
            at += len(group)
        return cursors
