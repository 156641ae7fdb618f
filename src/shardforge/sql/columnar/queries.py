"""Runs large queries on the columnar copy, the DuckDB copy of their tables.

Every query starts in the row executor, which hands it over once it has read many rows (`execute.large`):

1. `takes` translates the query to DuckDB's SQL, or declines.
2. `is_ready` checks that the query's tables are copied and nearly current, and starts preparing those that are not.
3. `patience` decides how long to `wait` for those tables.
4. `batches` applies (*folds in*) the tables' remaining changes, and runs the query. If that fails, the row executor
   runs the query instead.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from shardforge.ids import Timestamp
from shardforge.scheduler.yielding import yield_now
from shardforge.sql.bind import tree
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.columnar.answers import Row, Writer, columns_of, rows_of
from shardforge.sql.columnar.copy import ColumnarCopy
from shardforge.sql.columnar.layout import number_of
from shardforge.sql.columnar.overlays import NotCopiedError, logged, view_of
from shardforge.sql.columnar.sharing import SharedCopy
from shardforge.sql.columnar.translate import Answer, Translation, translate
from shardforge.sql.columnar.values import UnfitError
from shardforge.sql.execute.context import BATCH_ROWS, Run
from shardforge.telemetry.counters import Telemetry
from shardforge.txn.coordinator import Isolation

if TYPE_CHECKING:
    import pyarrow as pa

type Part = tuple[pa.RecordBatch, Sequence[Answer]]

VALUES_OF_ROWS_MIN: Final = 1_250_000
"""DuckDB reads about this many values in the time that the row executor needs for `columns.rows_min` rows."""
BACKLOG_MIN: Final = 500
"""A query folds in up to this many changes per table, or one per `ROWS_PER_CHANGE` rows that it has read if more."""
ROWS_PER_CHANGE: Final = 10

# Time estimates in seconds, which decide whether a query waits for its tables to be copied.
_STARTUP_SECONDS: Final = 0.6
_COPY_ROW_SECONDS: Final = 1.5e-6
_COMPARE_ROW_SECONDS: Final = 0.4e-6
_FOLD_CHANGE_SECONDS: Final = 20e-6
_ARROW_VALUE_SECONDS: Final = 0.5e-6

log = logging.getLogger("shardforge.columns")


class ColumnarQueries:
    """Runs one process's queries on its machine's columnar copy."""

    def __init__(self, copy: ColumnarCopy | SharedCopy, telemetry: Telemetry) -> None:
        self.rows_min = copy.config.rows_min
        self.rows_held = 0
        self.copy = copy
        self._telemetry = telemetry

    async def close(self) -> None:
        """Close the copy, which stays on disk."""
        await self.copy.close()

    # ---- whether and when to use the copy --------------------------------------------------------

    def rows_worth(self, scans: Sequence[tree.Scan]) -> int:
        """Return how many rows the row executor reads in the time that the copy needs for these scans."""
        values = sum(self.copy.rows_of(scan.table) * (len(scan.columns) + 1) for scan in scans)
        planning = self.rows_min * max(len(scans) - 1, 0)  # DuckDB takes about 4 ms for each further table
        return max(self.rows_min, self.rows_min * values // VALUES_OF_ROWS_MIN) + planning

    def explain(self, query: tree.Query, run: Run, scans: Sequence[tree.Scan], rows_max: int) -> list[str]:
        """Return the EXPLAIN lines that say whether a potentially large query can use the copy."""
        if not any(self.copy.rows_of(scan.table) > self.rows_min for scan in scans):
            return []
        try:
            self._translated(query, run, ordered=True)
        except UnfitError as error:
            return [f"Columnar: no ({error})"]
        return [f"Columnar: yes, after {rows_max} rows"]

    def takes(self, query: tree.Query, run: Run, *, ordered: bool = True) -> bool:
        """Whether the copy can run a query that has turned out to be large. If not, the reason is counted.

        The other methods may be called only for a run that this method has accepted.
        """
        if Translation not in run.memo:
            try:
                run.memo[Translation] = self._translated(query, run, ordered=ordered)
            except UnfitError as error:
                self._telemetry.columnar_refused(error.kind)
                return False
        return True

    def _translated(self, query: tree.Query, run: Run, *, ordered: bool) -> Translation:
        if self.copy.lacks_space():
            raise UnfitError("the disk is nearly full")
        if run.transaction.streamed is not None:
            raise UnfitError("a transaction that has written much")
        if run.transaction.as_of:
            raise UnfitError("the past")
        return translate(query, run, ordered=ordered)

    def is_ready(self, run: Run) -> bool:
        """Whether the query's tables can be read now. The others are brought up to date in the background."""
        return not self._prepared(run)

    def _prepared(self, run: Run) -> list[tuple[Table, asyncio.Task[None] | None]]:
        """Start preparing the tables that are not ready.

        Returns each with its task, or None if it cannot be prepared.
        """
        copy, transaction = self.copy, run.transaction
        snapshot: Timestamp | None = None if transaction.isolation is Isolation.READ_COMMITTED else transaction.snapshot
        found = []
        translation: Translation = run.memo[Translation]
        for table in translation.tables:
            copy.asked(table, translation.columns[number_of(table)])
            backlog = copy.backlog(table)
            if backlog is None or backlog > max(BACKLOG_MIN, run.seen // ROWS_PER_CHANGE):
                found.append((table, copy.prepare(table, snapshot)))
        return found

    def patience(self, run: Run, seconds: float, values: float) -> float:
        """Return how long to wait for the query's tables to be copied.

        `seconds` is the query's estimated time in the row executor, and `values` the estimated size of the result. If
        copying should take less than `seconds`, the query waits up to that long. Otherwise it waits only for the
        configured minimum.
        """
        missing = self._prepared(run)
        if any(task is None for _, task in missing):
            return 0.0
        to_load = [table for table, _ in missing if not self.copy.is_alterable(table)]
        needed = _STARTUP_SECONDS if any(self.copy.backlog(table) is None for table in to_load) else 0.0
        for table in to_load:
            backlog = self.copy.backlog(table)
            row_seconds = _COMPARE_ROW_SECONDS if self.copy.may_have(table) else _COPY_ROW_SECONDS
            needed += self.copy.rows_of(table) * row_seconds if backlog is None else backlog * _FOLD_CHANGE_SECONDS
        return max(seconds if seconds > needed else 0.0, self.copy.config.wait_ms / 1000)

    async def wait(self, run: Run, seconds: float) -> None:
        """Wait until the query's tables are ready or have failed, for at most `seconds`."""
        tasks = [task for _, task in self._prepared(run) if task is not None]
        if tasks:
            await asyncio.wait(tasks, timeout=seconds)

    # ---- answers ---------------------------------------------------------------------------------

    async def batches(self, query: tree.Query, run: Run) -> AsyncGenerator[list[Row] | None]:
        """Yield the result as batches of rows, or a single None if the query must fall back to the row executor."""
        async with aclosing(self.answer(query, run)) as found:
            async for part in found:
                if part is None:
                    yield None
                    return
                batch, answers = part
                for start in range(0, batch.num_rows, BATCH_ROWS):
                    yield rows_of(batch.slice(start, BATCH_ROWS), answers)
                    await yield_now()  # let other tasks run

    async def answer(self, query: tree.Query, run: Run, *, ordered: bool = True) -> AsyncGenerator[Part | None]:
        """Yield DuckDB's batches with the description of their columns, or a single None if there is no result."""
        translation: Translation = run.memo[Translation]
        if any(self.copy.backlog(table) is None for table in translation.tables):
            self._telemetry.columnar_refused("a table that is not in the copy yet")
            yield None
            return
        import duckdb

        reason = kind = ""  # not the error itself, whose traceback would keep DuckDB's result alive
        viewer = partial(view_of, run, translation.tables)
        for wide in (False, True):
            translation, has_yielded = translate(query, run, ordered=ordered, wide=True) if wide else translation, False
            try:
                batches = self.copy.answer(translation.tables, viewer, translation.sql, surely=translation.surely)
                async with aclosing(batches) as found:
                    async for batch in found:
                        has_yielded = True
                        yield batch, translation.answers
            except (duckdb.Error, NotCopiedError) as error:
                if has_yielded:
                    raise
                reason, kind = logged(error), getattr(error, "kind", "an error in DuckDB")
                if "DECIMAL(18)" not in str(error):
                    break
            else:
                self._telemetry.columnar_queries_total += 1
                return
        log.info("a large query fell back to the row executor: %s", reason)
        self._telemetry.columnar_refused(kind)
        yield None


class ArrowAnswers:
    """Like `ColumnarQueries`, for callers that want Arrow record batches and accept any row order."""

    def __init__(self, queries: ColumnarQueries, schema: pa.Schema, writers: Sequence[Writer]) -> None:
        self.rows_min = self.rows_held = queries.rows_min
        self.explain, self.rows_worth = queries.explain, queries.rows_worth
        self.is_ready, self.wait = queries.is_ready, queries.wait
        self._queries = queries
        self._schema = schema
        self._writers = writers

    def takes(self, query: tree.Query, run: Run) -> bool:
        """Whether the copy can run a large query, if the row order does not matter."""
        return self._queries.takes(query, run, ordered=False)

    def patience(self, run: Run, seconds: float, values: float) -> float:
        """Like `ColumnarQueries.patience`, but adds the time to convert rows to Arrow."""
        return self._queries.patience(run, seconds + values * _ARROW_VALUE_SECONDS, values)

    async def batches(self, query: tree.Query, run: Run) -> AsyncGenerator[Any]:
        """Yield record batches, or a single None if the query must fall back to the row executor."""
        async with aclosing(self._queries.answer(query, run, ordered=False)) as found:
            async for part in found:
                if part is None:
                    yield None
                    return
                yield columns_of(*part, self._schema, self._writers)
                await yield_now()  # let other tasks run
