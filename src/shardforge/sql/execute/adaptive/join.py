"""A join that looks its first left rows up, and leaves the others to a hash join if they turn out to be many."""

from __future__ import annotations

from shardforge.sql.execute.context import Row, Run
from shardforge.sql.execute.cursors import Cursor, Listed
from shardforge.sql.execute.index_join import IndexJoin
from shardforge.sql.execute.joins import HashJoin
from shardforge.sql.execute.operators import Operator


class AdaptiveJoin(Operator):
    """See `nodes.Hashed`."""

    def __init__(self, look_ups: IndexJoin, hashing: HashJoin, after: int) -> None:
        super().__init__(look_ups.columns)
        self.look_ups = look_ups
        self.hashing = hashing
        self.after = after
        self.has_effects = look_ups.has_effects

    def first_scan(self) -> Operator | None:
        return self.look_ups.first_scan()

    def open(self, run: Run) -> Cursor:
        return _Adapting(self, run)


class _FirstRows(Cursor):
    """The batches of a cursor until they exceed a number of rows. The batch that does is `kept`."""

    def __init__(self, source: Cursor, most: int) -> None:
        self._source = source
        self._left = most
        self.kept: list[Row] | None = None

    async def next(self, goal: int) -> list[Row] | None:
        rows = await self._source.next(goal)
        if rows is not None:
            self._left -= len(rows)
            if self._left < 0:
                self.kept = rows
                return None
        return rows

    def close(self) -> None:
        """Its source goes on."""


class _Adapting(Cursor):
    def __init__(self, join: AdaptiveJoin, run: Run) -> None:
        self._join = join
        self._run = run
        self._lefts = join.look_ups.left.open(run)
        self._first = _FirstRows(self._lefts, join.after)
        self._joined = join.look_ups.open_over(self._first, run)

    async def next(self, goal: int) -> list[Row] | None:
        rows = await self._joined.next(goal)
        kept = self._first.kept
        if rows is not None or kept is None:
            return rows
        self._first.kept = None
        self._joined.close()
        self._joined = self._join.hashing.open_over(Listed(kept, self._lefts), self._run)
        return await self._joined.next(goal)

    def close(self) -> None:
        self._joined.close()
        self._lefts.close()
