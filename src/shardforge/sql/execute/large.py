"""Decides when a query abandons the row executor and restarts on the columnar engine.

That engine runs on a column-oriented copy of the tables, and pays off only for queries that read many rows. A query
therefore starts on the row executor, and switches once that has cost about as much as columnar execution would. It thus
takes at most twice as long as with the better choice. The planner's estimate shifts that threshold. Tables that are
missing from the columnar copy are loaded in the background, and the query stays on the row executor until they are
ready.
"""

from __future__ import annotations

from functools import cached_property
from typing import Final

from shardforge.sql.bind import tree, walk
from shardforge.sql.execute.context import LargeQueries, ManyRowsError, Run
from shardforge.sql.plan import costs, nodes

READY_POLL_ROWS: Final = 1000
"""While its tables are being copied, a query checks whether they are ready each time it reads this many rows."""
SURE_FACTOR: Final = 4
"""If a plan's estimate exceeds this multiple of the columnar cost, it switches after half as many rows."""
SHORT_FACTOR: Final = 3
"""The row threshold is multiplied by this if a LIMIT is expected to make the plan cheaper than columnar."""
REMEMBERED_PARAMS_MAX: Final = 16
"""The maximum number of remembered parameter sets for which a query was large."""
REMEMBERED_RUNS: Final = 20
"""A remembered parameter set skips the row executor this many times. Then it is tested again, as data may change."""


class LargeQuery:
    """A query that is eligible for the columnar copy. All its executions share this object."""

    def __init__(self, query: tree.Query, root: nodes.Node) -> None:
        self.query = query
        self.root = root
        self._large_params: dict[int, int] = {}
        """For each parameter set (by hash) that made the query large, the runs left that skip the row executor."""

    @cached_property
    def scans(self) -> list[tree.Scan]:
        """The query's table scans."""
        return [node for node in walk.nodes(self.query) if isinstance(node, tree.Scan)]

    @cached_property
    def _has_limit(self) -> bool:
        return walk.has(self.query, tree.Limit)

    def was_large(self, run: Run) -> bool:
        """Whether the query recently switched to the columnar copy with these parameters."""
        return bool(self._large_params) and _hash(run) in self._large_params

    def starts_columnar(self, run: Run, large: LargeQueries) -> bool:
        """Whether to use the columnar copy immediately. If not, the run raises ManyRowsError when it should switch."""
        runs = self._large_params.pop(_hash(run), 0) if self._large_params else 0
        if runs and large.takes(self.query, run) and large.is_ready(run):
            self._large_params[_hash(run)] = runs - 1
            return True
        run.has_seen = self._on_row_threshold
        run.seen_max = large.rows_min // 2
        return False

    def _on_row_threshold(self, run: Run) -> None:
        large = run.exec.large
        assert large is not None, "it has set the limit"
        rows_max = self.rows_max(large)
        if run.seen <= rows_max:
            run.seen_max = rows_max
        elif large.takes(self.query, run):
            if large.is_ready(run) or self.patience(run, large):
                known = {**self._large_params, _hash(run): REMEMBERED_RUNS}
                self._large_params = dict(list(known.items())[-REMEMBERED_PARAMS_MAX:])
                raise ManyRowsError
            run.seen_max = run.seen + READY_POLL_ROWS

    def patience(self, run: Run, large: LargeQueries) -> float:
        """Return the seconds that the query should wait for tables that are not yet in the columnar copy."""
        return large.patience(run, self.root.cost / 1e6, self.root.rows * len(self.query.outputs))

    def explain(self, run: Run, large: LargeQueries) -> list[str]:
        """Return the EXPLAIN lines about the columnar copy."""
        return large.explain(self.query, run, self.scans, self.rows_max(large))

    def rows_max(self, large: LargeQueries) -> int:
        """Return the number of rows that the query reads before it switches to the columnar copy."""
        rows = large.rows_worth(self.scans)
        if self.root.cost > rows * costs.ROW * SURE_FACTOR:
            return rows // 2
        # Without a LIMIT, a query that reads this many rows has disproved a low estimate, so it gets no extra
        # allowance.
        return rows * SHORT_FACTOR if self._has_limit and self.root.cost < rows * costs.ROW else rows


def _hash(run: Run) -> int:
    return hash(repr(run.params))
