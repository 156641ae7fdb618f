"""Large queries: the executor hands one over when it has read many rows, and gets its answer from columns."""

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
"""DuckDB reads about this many values in the time that `columns.rows_min` rows take."""
BACKLOG_MIN: Final = 500
"""A query folds this many changes of a table in, or one for every `ROWS_A_CHANGE` rows that it has read."""
ROWS_A_CHANGE: Final = 10

# These times, in seconds, decide whether a query waits for its tables.
_START: Final = 0.6
_ROW_COPIED: Final = 1.5e-6
_ROW_COMPARED: Final = 0.4e-6
_CHANGE_FOLDED: Final = 20e-6
_VALUE_TO_ARROW: Final = 0.5e-6

log = logging.getLogger("shardforge.columns")


class ColumnarQueries:
    """The queries that one process answers from its machine's columnar copy."""

    def __init__(self, copy: ColumnarCopy | SharedCopy, telemetry: Telemetry) -> None:
        self.rows_min = copy.config.rows_min
        self.rows_held = 0
        self.copy = copy
        self._telemetry = telemetry

    async def close(self) -> None:
        """Close the copy, which stays on disk."""
        await self.copy.close()

    # ---- whether and when columns answer ---------------------------------------------------------

    def rows_worth(self, scans: Sequence[tree.Scan]) -> int:
        """How many rows take about as long as an answer from the columns of these scans."""
        values = sum(self.copy.rows_of(scan.table) * (len(scan.columns) + 1) for scan in scans)
        planning = self.rows_min * max(len(scans) - 1, 0)  # DuckDB takes about 4 ms for each further table
        return max(self.rows_min, self.rows_min * values // VALUES_OF_ROWS_MIN) + planning

    def explain(self, query: tree.Query, run: Run, scans: Sequence[tree.Scan], rows_max: int) -> list[str]:
        """The lines of EXPLAIN about the execution of a query that may read many rows."""
        if not any(self.copy.rows_of(scan.table) > self.rows_min for scan in scans):
            return []
        try:
            self._translated(query, run, ordered=True)
        except UnfitError as error:
            return [f"Columnar: no ({error})"]
        return [f"Columnar: yes, after {rows_max} rows"]

    def takes(self, query: tree.Query, run: Run, *, ordered: bool = True) -> bool:
        """Whether columns can answer a query that has turned out to be large. If not, the reason is counted.

        The other methods are for a run of which this has said so.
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
        """The tables that are not ready, each with the task that prepares it, if one can."""
        copy, transaction = self.copy, run.transaction
        snapshot: Timestamp | None = None if transaction.isolation is Isolation.READ_COMMITTED else transaction.snapshot
        found = []
        translation: Translation = run.memo[Translation]
        for table in translation.tables:
            copy.asked(table, translation.columns[number_of(table)])
            backlog = copy.backlog(table)
            if backlog is None or backlog > max(BACKLOG_MIN, run.seen // ROWS_A_CHANGE):
                found.append((table, copy.prepare(table, snapshot)))
        return found

    def patience(self, run: Run, seconds: float, values: float) -> float:
        """How long the query waits for its tables; 0 unless they are likely to be there before rows have answered.

        `seconds` and `values`: estimates of the time that rows take, and of the size of the result.
        """
        missing = self._prepared(run)
        if any(task is None for _, task in missing):
            return 0.0
        unread = [table for table, _ in missing if not self.copy.is_alterable(table)]
        needed = _START if any(self.copy.backlog(table) is None for table in unread) else 0.0
        for table in unread:
            backlog = self.copy.backlog(table)
            each = _ROW_COMPARED if self.copy.may_have(table) else _ROW_COPIED
            needed += self.copy.rows_of(table) * each if backlog is None else backlog * _CHANGE_FOLDED
        return max(seconds if seconds > needed else 0.0, self.copy.config.wait_ms / 1000)

    async def wait(self, run: Run, seconds: float) -> None:
        """Return when the query's tables are there, or cannot be, or after so long."""
        tasks = [task for _, task in self._prepared(run) if task is not None]
        if tasks:
            await asyncio.wait(tasks, timeout=seconds)

    # ---- answers ---------------------------------------------------------------------------------

    async def batches(self, query: tree.Query, run: Run) -> AsyncGenerator[list[Row] | None]:
        """Batches of the result. A single None: columns cannot answer it after all, and rows have to."""
        async with aclosing(self.answer(query, run)) as found:
            async for part in found:
                if part is None:
                    yield None
                    return
                batch, answers = part
                for start in range(0, batch.num_rows, BATCH_ROWS):
                    yield rows_of(batch.slice(start, BATCH_ROWS), answers)
                    await yield_now()  # others have their turns

    async def answer(self, query: tree.Query, run: Run, *, ordered: bool = True) -> AsyncGenerator[Part | None]:
        """DuckDB's result, and what its columns mean. A single None: there is none."""
        translation: Translation = run.memo[Translation]
        if any(self.copy.backlog(table) is None for table in translation.tables):
            self._telemetry.columnar_refused("a table that is not in the copy yet")
            yield None
            return
        import duckdb

        shown = kind = ""  # not the error itself, whose traceback would keep DuckDB's result until the collector runs
        viewer = partial(view_of, run, translation.tables)
        for wide in (False, True):
            translation, begun = translate(query, run, ordered=ordered, wide=True) if wide else translation, False
            try:
                batches = self.copy.answer(translation.tables, viewer, translation.sql, surely=translation.surely)
                async with aclosing(batches) as found:
                    async for batch in found:
                        begun = True
                        yield batch, translation.answers
            except (duckdb.Error, NotCopiedError) as error:
                if begun:
                    raise
                shown, kind = logged(error), getattr(error, "kind", "an error in DuckDB")
                if "DECIMAL(18)" not in str(error):
                    break
            else:
                self._telemetry.columnar_queries_total += 1
                return
        log.info("a large query was answered by rows: %s", shown)
        self._telemetry.columnar_refused(kind)
        yield None


class ArrowAnswers:
    """The same for who takes columns: batches are record batches, and rows come in any order."""

    def __init__(self, queries: ColumnarQueries, schema: pa.Schema, writers: Sequence[Writer]) -> None:
        self.rows_min = self.rows_held = queries.rows_min
        self.explain, self.rows_worth = queries.explain, queries.rows_worth
        self.is_ready, self.wait = queries.is_ready, queries.wait
        self._queries = queries
        self._schema = schema
        self._writers = writers

    def takes(self, query: tree.Query, run: Run) -> bool:
        """Whether columns can answer a large query, in any order of its rows."""
        return self._queries.takes(query, run, ordered=False)

    def patience(self, run: Run, seconds: float, values: float) -> float:
        """As `ColumnarQueries.patience`. Rows would have to be made into columns too."""
        return self._queries.patience(run, seconds + values * _VALUE_TO_ARROW, values)

    async def batches(self, query: tree.Query, run: Run) -> AsyncGenerator[Any]:
        """Record batches. A single None: rows have to answer."""
        async with aclosing(self._queries.answer(query, run, ordered=False)) as found:
            async for part in found:
                if part is None:
                    yield None
                    return
                yield columns_of(*part, self._schema, self._writers)
                await yield_now()  # others have their turns
