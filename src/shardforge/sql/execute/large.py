"""Decides when a query leaves its rows and begins again with the columnar copy.

A query goes to columns once rows have cost it about what columns will cost, so it takes at most twice as long as by
the better way. The planner's estimate moves that point. Tables that are not in the copy are copied in the background
meanwhile, and the query goes on with rows until they are there.
"""

from __future__ import annotations

from functools import cached_property
from typing import Final

from shardforge.sql.bind import tree, walk
from shardforge.sql.execute.context import LargeQueries, ManyRowsError, Run
from shardforge.sql.plan import costs, nodes

LOOK_ROWS: Final = 1000
"""A query whose tables are being copied looks after this many rows whether they are there."""
SURE_FACTOR: Final = 4
"""A plan whose estimate is this many times the cost of columns goes there after half as many rows."""
SHORT_FACTOR: Final = 3
"""A plan that a LIMIT is expected to end sooner than columns would may read this many times as many rows."""
KNOWN_MAX: Final = 16
"""This many sets of parameters are remembered with which a query was large."""
KNOWN_RUNS: Final = 20
"""After this many runs such a set begins with rows again, as the data may have changed."""


class LargeQuery:
    """A query that the columnar copy may answer. All its executions share this."""

    def __init__(self, query: tree.Query, root: nodes.Node) -> None:
        self.query = query
        self.root = root
        self._known: dict[int, int] = {}
        """By the hash of parameters with which it was large: how many more runs go to columns at once."""

    @cached_property
    def scans(self) -> list[tree.Scan]:
        """The query's scans of tables."""
        return [node for node in walk.nodes(self.query) if isinstance(node, tree.Scan)]

    @cached_property
    def _has_limit(self) -> bool:
        return walk.has(self.query, tree.Limit)

    def was_large(self, run: Run) -> bool:
        """Whether it has gone to columns with these parameters lately."""
        return bool(self._known) and _hash(run) in self._known

    def goes_at_once(self, run: Run, large: LargeQueries) -> bool:
        """Whether columns answer without a look at rows. If not, the run raises ManyRowsError when they do."""
        runs = self._known.pop(_hash(run), 0) if self._known else 0
        if runs and large.takes(self.query, run) and large.is_ready(run):
            self._known[_hash(run)] = runs - 1
            return True
        run.has_seen = self._has_seen
        run.seen_max = large.rows_min // 2
        return False

    def _has_seen(self, run: Run) -> None:
        large = run.exec.large
        assert large is not None, "it has set the limit"
        rows_max = self.rows_max(large)
        if run.seen <= rows_max:
            run.seen_max = rows_max
        elif large.takes(self.query, run):
            if large.is_ready(run) or self.patience(run, large):
                known = {**self._known, _hash(run): KNOWN_RUNS}
                self._known = dict(list(known.items())[-KNOWN_MAX:])
                raise ManyRowsError
            run.seen_max = run.seen + LOOK_ROWS

    def patience(self, run: Run, large: LargeQueries) -> float:
        """How many seconds the query waits for tables that are not in the copy yet."""
        return large.patience(run, self.root.cost / 1e6, self.root.rows * len(self.query.outputs))

    def explain(self, run: Run, large: LargeQueries) -> list[str]:
        """The lines of EXPLAIN about the columnar copy."""
        return large.explain(self.query, run, self.scans, self.rows_max(large))

    def rows_max(self, large: LargeQueries) -> int:
        """How many rows the query reads before it goes to columns."""
        rows = large.rows_worth(self.scans)
        if self.root.cost > rows * costs.ROW * SURE_FACTOR:
            return rows // 2
        # Without a LIMIT, a low estimate is known to be wrong by now: these parameters are common values.
        return rows * SHORT_FACTOR if self._has_limit and self.root.cost < rows * costs.ROW else rows


def _hash(run: Run) -> int:
    return hash(repr(run.params))
