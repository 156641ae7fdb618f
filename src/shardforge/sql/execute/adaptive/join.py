"""Defines a join that starts with index lookups, and switches to a hash join once that proves cheaper.

It switches when the number of left rows exceeds the planner's threshold, or earlier if a count of index entries shows
that the right side is small. Rows that were already joined are not processed again.
"""

from __future__ import annotations

from typing import Final

from shardforge import limits
from shardforge.sql.execute.access import AccessReader
from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import Cursor, Listed
from shardforge.sql.execute.operators.basic import Expectant, Operator
from shardforge.sql.execute.operators.index_join import IndexJoin
from shardforge.sql.execute.operators.joins import HashJoin
from shardforge.sql.execute.pairs import entries_up_to
from shardforge.sql.plan.nodes import Hashed

FIRST_ENTRIES: Final = limits.declare(__name__, "FIRST_ENTRIES", 100, small=2)
"""Counting the right side's index entries starts when the lookups so far cost as much as hashing this many rows."""
GROWTH: Final = 4
HASHED_ROWS_PER_LOOKUP: Final = 8
"""A table of unknown size is hashed once it has at most this many rows per lookup done so far."""


class AdaptiveJoin(Operator):
    """Looks up left rows in an index. If there are many, it passes the remainder to a hash join."""

    def __init__(self, look_ups: IndexJoin, hashing: HashJoin, plan: Hashed) -> None:
        super().__init__(look_ups.columns)
        self.look_ups = look_ups
        self.hashing = hashing
        self.after = plan.after
        self.pace = plan.pace
        table = look_ups.right.node.table
        self.counted = [AccessReader(table, access, {}) for access in plan.counted]
        self.unmeasured = None if plan.unmeasured is None else AccessReader(table, plan.unmeasured, {})
        self.has_effects = look_ups.has_effects

    def first_scan(self) -> Operator | None:
        return self.look_ups.first_scan()

    def announce_to(self, expectant: Expectant) -> None:
        self.look_ups.announce_to(expectant)

    def open(self, run: Run) -> Cursor:
        return Listed([]) if self.lacks_parameters(run) else _Adapting(self, run)


class _FirstRows(Cursor):
    """Returns a cursor's batches until hashing becomes cheaper.

    The batch that crosses that point is saved in `kept`.
    """

    def __init__(self, source: Cursor, join: AdaptiveJoin, run: Run) -> None:
        self._source = source
        self._join = join
        self._run = run
        self._taken = 0
        self._switch_threshold = join.after
        self._next_count_at = FIRST_ENTRIES
        self.kept: list[Row] | None = None

    async def next(self, goal: int) -> list[Row] | None:
        rows = await self._source.next(goal)
        if rows is not None:
            self._taken += len(rows)
            if await self._hashing_pays():
                self.kept = rows
                return None
        return rows

    async def _hashing_pays(self) -> bool:
        if self._taken <= self._switch_threshold:
            limit = int(self._taken * self._join.pace)
            return limit >= self._next_count_at and await self._right_has_at_most(limit)
        self._switch_threshold = GROWTH * self._taken
        unmeasured, limit = self._join.unmeasured, HASHED_ROWS_PER_LOOKUP * self._taken
        return unmeasured is None or await entries_up_to(unmeasured, self._run, limit) <= limit

    async def _right_has_at_most(self, limit: int) -> bool:
        self._next_count_at = GROWTH * limit
        for access in self._join.counted:
            if await entries_up_to(access, self._run, limit) <= limit:
                return True
        return False

    def close(self) -> None:
        """Leave the source open, because the hash join continues to read it."""


class _Adapting(Cursor):
    def __init__(self, join: AdaptiveJoin, run: Run) -> None:
        self._join = join
        self._run = run
        self._lefts = join.look_ups.left.open(run)
        self._first = _FirstRows(self._lefts, join, run)
        self._joined = join.look_ups.open_over(self._first, run)

    async def next(self, goal: int) -> list[Row] | None:
        rows = await self._joined.next(goal)
        pending_batch = self._first.kept
        if rows is not None or pending_batch is None:
            return rows
        self._first.kept = None
        self._joined.close()
        self._joined = self._join.hashing.open_over(Listed(pending_batch, self._lefts), self._run)
        return await self._joined.next(goal)

    def close(self) -> None:
        self._joined.close()
        self._lefts.close()
