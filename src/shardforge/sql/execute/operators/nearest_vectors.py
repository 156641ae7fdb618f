"""Selects the candidates for `ORDER BY vector <-> given LIMIT k`. A sort above orders them.

An exact search reads all rows, computes their distances a batch at a time, and passes on the few that can be among the
nearest. With an approximate index, `NearestVectors` asks the index for row keys, and runs its input plan over only
those rows: `VectorRows`, the scan in that plan, takes the keys from `Run.memo`. If too few rows pass the input's
conditions, this repeats with more keys, until an exact search would be cheaper.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any, Final

from shardforge.scheduler.chunks import in_order
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.catalog.indexes import Index, vector_option
from shardforge.sql.execute.context import BATCH_ROWS, Row, Run
from shardforge.sql.execute.cursors import ALL_ROWS, Cursor, Listed, Staged, one_batch
from shardforge.sql.execute.expressions import compile_expression
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.operators.sorting import compiled_top, first_rows
from shardforge.sql.execute.row_reader import RowReader
from shardforge.sql.execute.rows import filter_function, values_function
from shardforge.sql.execute.spilling.accounts import Account
from shardforge.sql.plan import nodes
from shardforge.sql.types.contrib.vector_metrics import METRICS, NearestSoFar

SPARE_ROWS: Final = 4
"""Extra rows to request from the index. The last one serves only to show the distance that the search has covered."""
BREADTH_FACTOR: Final = 4
"""A search keeps this multiple of `hnsw.ef_search` candidates. They are cheap relative to the whole statement."""
DEFAULT_BREADTH: Final = 40 * BREADTH_FACTOR
FETCH_COST: Final = 3
"""Fetching one row by key costs as much as scanning this many rows."""
_BATCH_BYTES: Final = 4 << 20
"""The total size of the vectors whose distances are computed in one batch."""


def _memo_key(scan: nodes.VectorScan) -> tuple[Any, ...]:
    """Return the `Run.memo` key for the row keys that the scan must read next. A value of None means all rows."""
    return nodes.VectorScan, scan.columns


class VectorRows(Operator):
    """Reads the rows that `NearestVectors` requests."""

    def __init__(self, node: nodes.VectorScan, whole: Operator) -> None:
        super().__init__(node.columns)
        self.whole = whole
        self.memo_key = _memo_key(node)
        self._index = node.index.id
        self._reader = RowReader(node.scan.table, node.scan.attnums)
        self._filter = None if node.condition is None else filter_function(node.condition, self.layout)

    def open(self, run: Run) -> Cursor:
        keys = run.memo[self.memo_key]
        return self.whole.open(run) if keys is None else _Proposed(self, keys, run)

    async def rows(self, keys: list[bytes], run: Run) -> list[Row]:
        """Fetch the rows for these keys that are visible to the transaction and satisfy the condition."""
        stored = await run.reader.get_many(keys)
        found = [(key, value) for key, value in zip(keys, stored, strict=True) if value is not None]
        run.exec.usage.of(self._index).rows_read += len(found)
        rows = self._reader.read(found, run)
        return rows if self._filter is None else self._filter(rows, run)


class _Proposed(Staged):
    def __init__(self, operator: VectorRows, keys: list[bytes], run: Run) -> None:
        super().__init__()
        self._operator = operator
        self._keys = keys
        self._run = run
        self._at = 0

    async def stage(self, goal: int) -> Iterator[list[Row]]:
        keys = self._keys[self._at : self._at + BATCH_ROWS // 4]
        self._at += len(keys)
        self.ended = self._at == len(self._keys)
        return one_batch(await self._operator.rows(keys, self._run))


class NearestVectors(Operator):
    """Returns a superset of the source's nearest rows."""

    def __init__(self, node: nodes.NearestVectors, source: Operator) -> None:
        super().__init__(node.columns)
        self._source = source
        self._indexed = node.indexed
        self._metric = METRICS[node.metric]
        self._vectors = values_function(node.vector, source.layout)
        self._around = compile_expression(node.around, {})
        self._top = compiled_top(node.top)
        self._distance_bounds = [compile_expression(bound, {nodes.DISTANCE: 0}) for bound in node.within]

    def open(self, run: Run) -> Cursor:
        return _Nearest(self, run)

    async def begin(self, run: Run, account: Account) -> Cursor:
        """Open the cursor over the rows of one execution."""
        limit, query_vector, scan = first_rows(self._top, run), self._around((), run), self._indexed
        if scan is not None and limit and query_vector:
            rows = await self._by_index(scan, query_vector, limit, run, account)
            if rows is not None:
                return Listed(rows)
            account.release()
        if scan is not None:
            run.memo[_memo_key(scan)] = None
        if not limit or not query_vector:
            return self._source.open(run)
        return self._admitted(NearestSoFar(self._metric, query_vector, limit), query_vector, run)

    def _admitted(self, nearest: NearestSoFar, query_vector: bytes | str, run: Run) -> Cursor:
        return _Admitted(self._source.open(run), self._vectors, nearest, max(_BATCH_BYTES // len(query_vector), 1), run)

    async def _by_index(
        self, scan: nodes.VectorScan, around: bytes | str, wanted: int, run: Run, account: Account
    ) -> list[Row] | None:
        """Return a superset of the nearest rows that the index finds, or None to fall back to an exact search."""
        search = run.exec.session.instance.vectors
        if search is None:
            return None
        nearest, breadth = NearestSoFar(self._metric, around, wanted), _breadth(scan.index, run)
        rows: list[Row] = []
        seen: set[bytes] = set()
        count = wanted + SPARE_ROWS
        while True:
            proposal = await search.propose(scan.scan.table, scan.index, run.transaction, around, count, breadth)
            if proposal is None:
                return None
            if not seen:
                run.exec.usage.of(scan.index.id).scans += 1
            keys = list(in_order({key for key in each(proposal.keys) if key not in seen}))
            seen.update(each(keys))
            run.memo[_memo_key(scan)] = keys
            cursor = self._admitted(nearest, around, run)
            try:
                while (batch := await cursor.next(ALL_ROWS)) is not None:
                    account.hold(batch)
                    rows += batch
            finally:
                cursor.close()
            found = nearest.count_below(proposal.reach)
            if found == wanted or not all(bound((proposal.reach,), run) for bound in self._distance_bounds):
                return rows
            share = (found + 0.5) / count  # the fraction of proposed rows that qualify
            count = max(2 * count, int(1.3 * (wanted + 1) / share))
            if count > _exact_cost(scan, proposal.size, share):
                return None


def _breadth(index: Index, run: Run) -> int:
    """Return the number of candidates that a search keeps, according to the session's settings."""
    settings = run.eval.settings
    if index.method == "hnsw":
        return BREADTH_FACTOR * int(settings.show("hnsw.ef_search"))
    probes = int(settings.show("ivfflat.probes"))
    return ALL_ROWS if probes >= vector_option(index, "lists") else int(DEFAULT_BREADTH * math.sqrt(probes))


def _exact_cost(scan: nodes.VectorScan, size: int, share: float) -> float:
    """Estimate the cost of an exact search, in rows fetched by key. An index for the conditions can reduce it."""
    scan_cost = size / FETCH_COST
    if scan.race is not None:
        return min(scan_cost, share * size)
    return scan_cost if scan.scan.access.whole else min(scan_cost, max(share * size, scan.rows))


class _Nearest(Cursor):
    def __init__(self, operator: NearestVectors, run: Run) -> None:
        self._operator = operator
        self._run = run
        self._account = Account(run)
        self._rows: Cursor | None = None

    async def next(self, goal: int) -> list[Row] | None:
        if self._rows is None:
            self._rows = await self._operator.begin(self._run, self._account)
        return await self._rows.next(ALL_ROWS)

    def close(self) -> None:
        if self._rows is not None:
            self._rows.close()
        self._account.close()


class _Admitted(Cursor):
    """Returns the source rows that can be among the nearest, given the rows read so far."""

    def __init__(self, source: Cursor, vectors: Any, nearest: NearestSoFar, size: int, run: Run) -> None:
        self._source = source
        self._vectors = vectors
        self._nearest = nearest
        self._size = size
        self._run = run

    async def next(self, goal: int) -> list[Row] | None:
        while (batch := await self._source.next(ALL_ROWS)) is not None:
            rows: list[Row] = []
            for start in range(0, len(batch), self._size):
                part = batch[start : start + self._size]
                rows += [part[at] for at in self._nearest.admit(self._vectors(part, self._run))]
                yield_point()
            if rows:
                return rows
        return None

    def close(self) -> None:
        self._source.close()
