"""Defines a scan that switches to another index (a *rival*) if that index turns out to have few matching entries.

For example, with `a = $1 AND b = $2`, either index can be the selective one, depending on the parameters. The planned
scan starts, and remembers the keys of the rows that it returns. At growing intervals, the entries of each rival are
counted, up to a limit proportional to the rows read so far. The first rival within its limit takes over, and the rows
that were already returned are dropped from its output.
"""

from __future__ import annotations

from typing import Final

from shardforge import limits
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.execute.access import AccessReader, Pairs
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, Cursor
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.operators.scans import TableScanOperator
from shardforge.sql.execute.pairs import KeptEntries, entries_up_to
from shardforge.sql.plan import nodes

FIRST_ROWS: Final = limits.declare(__name__, "FIRST_ROWS", 32, small=2)
"""The scan reads at least this many rows before it first counts the rivals' entries."""
FIRST_ENTRIES: Final = limits.declare(__name__, "FIRST_ENTRIES", 400, small=2)
"""The minimum number of entries to count if the rivals are counted before the scan starts."""
FEW_ENTRIES: Final = limits.declare(__name__, "FEW_ENTRIES", 64, small=1)
"""A rival with at most this many entries wins the first count, however cheap the scan's rows have been."""
LONG_PAGE: Final = limits.declare(__name__, "LONG_PAGE", 128, small=4)
"""A walk through a whole table for at least this many rows first looks for a rival that is nearly empty."""
PAGE_ROWS_PER_ENTRY: Final = 16
MARGIN: Final = 2
"""In the count before the scan starts, a rival wins if it has at most this multiple of its estimated entries."""
GROWTH: Final = 4
ROWS_MAX: Final = limits.declare(__name__, "ROWS_MAX", 100_000, small=8)
"""A scan that has returned this many rows stops considering rivals, so that it need not remember the keys."""


class Rival:
    """An alternative access path, and the plan that returns the rows through it. See `nodes.Rival`."""

    def __init__(self, access: AccessReader, plan: Operator, pace: float) -> None:
        self.access = access
        self.plan = plan
        self.pace = pace


class Race(Operator):
    """Returns the rows of a scan, and switches to a rival scan if that turns out to have few entries."""

    def __init__(self, scan: TableScanOperator, rivals: list[Rival], node: nodes.Race) -> None:
        super().__init__(scan.columns)
        self.scan = scan
        self.rivals = rivals
        self.key = self.layout[node.key]
        self.first_entries = max(FIRST_ENTRIES, MARGIN * node.expected) if node.counts_first else 0
        """The number of entries to count for each rival before the scan starts."""
        self.walks_table = node.scan.ordered and not node.scan.access.equal
        """Whether the scan was chosen for its order alone, so that it is likely to read a full first batch."""
        self.has_effects = scan.has_effects

    def first_scan(self) -> Operator | None:
        return None if self.first_entries else self.scan

    def open(self, run: Run) -> Cursor:
        return _Racing(self, run)


class _Racing(Cursor):
    def __init__(self, race: Race, run: Run) -> None:
        self._race = race
        self._run = run
        self._pairs: Cursor | None = None
        self._winner: Cursor | None = None
        self._read = 0
        self._next_count_at = 0
        """The rivals are counted again once the scan has read this many rows. -1 means never."""
        self._counted = 0
        """Every rival is known to have more entries than this."""
        self._returned_keys: set[bytes] = set()
        self._entries: KeptEntries | None = None
        """The winner's entries, held until its scan takes them."""

    async def next(self, goal: int) -> list[Row] | None:
        race, run = self._race, self._run
        if self._pairs is None and self._winner is None:
            if race.first_entries:
                await self._count(race.first_entries)
            if self._winner is None:
                source = race.scan.open_pairs(run, goal)
                if source is None:
                    return None
                self._pairs = race.scan.as_needed(source, run)
                self._next_count_at = max(FIRST_ROWS, min(goal + 1, FIRST_ENTRIES))
                if race.walks_table and LONG_PAGE <= goal < ALL_ROWS:
                    await self._count(min(goal // PAGE_ROWS_PER_ENTRY, FEW_ENTRIES))
        while self._winner is None:
            if 0 <= self._next_count_at <= self._read:
                self._next_count_at = GROWTH * self._read
                await self._count(FEW_ENTRIES)
                continue
            assert self._pairs is not None, "the scan has begun"
            found = await self._pairs.next(goal if self._next_count_at < 0 else min(goal, self._next_count_at))
            if found is None:
                return None
            self._read += len(found)
            if rows := race.scan.rows(found, run):
                self._note(rows)
                return rows
            yield_point()
        return await self._rest(self._winner, goal)

    def _note(self, rows: list[Row]) -> None:
        if self._next_count_at >= 0:
            key = self._race.key
            self._returned_keys.update([row[key] for row in rows])
            if len(self._returned_keys) > ROWS_MAX:
                self._next_count_at, self._returned_keys = -1, set()

    async def _count(self, least: int) -> None:
        """Open the first rival with few entries relative to the rows read so far, or with at most `least` entries."""
        for rival in self._race.rivals:
            limit = max(int(self._read * rival.pace), least)
            kept: Pairs = []
            if limit > self._counted and (count := await entries_up_to(rival.access, self._run, limit, kept)) <= limit:
                # A cursor that locks row by row can fetch the rows at a newer snapshot, so it must reread the entries.
                if len(kept) == count and not self._run.resumes:
                    self._entries = KeptEntries(rival.access.access, kept)
                self._winner = rival.plan.open(self._run)
                return
        self._counted = max(self._counted, least)

    async def _rest(self, winner: Cursor, goal: int) -> list[Row] | None:
        returned, key, run = self._returned_keys, self._race.key, self._run
        run.counted, self._entries = self._entries, None
        try:
            while (rows := await winner.next(goal)) is not None:
                if fresh := [row for row in rows if row[key] not in returned] if returned else rows:
                    return fresh
            return None
        finally:
            run.counted = None  # a scan with a constant false condition has not taken the entries

    def close(self) -> None:
        if self._pairs is not None:
            self._pairs.close()
        if self._winner is not None:
            self._winner.close()
