"""Large queries: the executor hands one over when it has read many rows, and gets its answer from columns."""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, TypeAlias

from shardforge.scheduler.yielding import yield_now
from shardforge.sql.bind import tree, walk
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.columnar.answers import Row, Writer, columns_of, rows_of
from shardforge.sql.columnar.copy import ColumnarCopy
from shardforge.sql.columnar.overlays import NotCopiedError, logged
from shardforge.sql.columnar.translate import Answer, translate
from shardforge.sql.columnar.values import UnfitError
from shardforge.sql.execute.context import BATCH_ROWS, Run
from shardforge.telemetry import Telemetry

if TYPE_CHECKING:
    import pyarrow as pa

Part: TypeAlias = "tuple[pa.RecordBatch, Sequence[Answer]]"

log = logging.getLogger("shardforge.columns")


class ColumnarQueries:
    """The queries that one node answers from its columnar copy."""

    def __init__(self, copy: ColumnarCopy, telemetry: Telemetry) -> None:
        self.rows_min = copy.rows_min
        self.rows_held = 0
        self._copy = copy
        self._telemetry = telemetry

    async def close(self) -> None:
        """Give the copy up."""
        await self._copy.close()

    def explain(self, query: tree.Query, run: Run) -> list[str]:
        """The lines of EXPLAIN about the execution of a query that may read many rows."""
        tables = [node.table for node in walk.nodes(query) if isinstance(node, tree.Scan)]
        if not any(self._copy.rows_of(table) > self.rows_min for table in tables):
            return []
        reason = self.refusal(query, run)
        return [f"Columnar: {f'no ({reason})' if reason else f'yes, after {self.rows_min} rows'}"]

    def refusal(self, query: tree.Query, run: Run) -> str:
        """Why rows have to answer the query; empty when columns can."""
        try:
            self._check(query, run, ordered=True)
        except UnfitError as error:
            return str(error)
        return ""

    def has(self, table: Table) -> bool:
        """Whether the table is in the copy."""
        return self._copy.has(table)

    def prepare(self, table: Table) -> None:
        """Copy a table that has turned out to be large, for the queries to come."""
        self._copy.prepare(table)

    def takes(self, query: tree.Query, run: Run, *, ordered: bool = True) -> bool:
        """Whether columns can answer a query that has turned out to be large. If not, the reason is counted."""
        try:
            self._check(query, run, ordered=ordered)
        except UnfitError as error:
            self._telemetry.columnar_refused(error.kind)
            return False
        return True

    def _check(self, query: tree.Query, run: Run, *, ordered: bool) -> None:
        if self._copy.lacks_space():
            raise UnfitError("the disk is nearly full")
        if run.transaction.streamed is not None:
            raise UnfitError("a transaction that has written much")
        if run.transaction.as_of:
            raise UnfitError("the past")
        translate(query, run, ordered=ordered)

    async def batches(self, query: tree.Query, run: Run) -> AsyncGenerator[list[Row] | None, None]:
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

    async def answer(self, query: tree.Query, run: Run, *, ordered: bool = True) -> AsyncGenerator[Part | None, None]:
        """DuckDB's result, and what its columns mean. A single None: there is none."""
        await self._copy.load_libraries()
        import duckdb

        error: Exception | None = None
        for wide in (False, True):
            translation, begun = translate(query, run, ordered=ordered, wide=wide), False
            try:
                batches = self._copy.answer(
                    translation.tables, run.transaction, translation.sql, surely=translation.surely
                )
                async with aclosing(batches) as found:
                    async for batch in found:
                        begun = True
                        yield batch, translation.answers
            except (duckdb.Error, NotCopiedError) as raised:
                if begun:
                    raise
                error = raised
                if "DECIMAL(18)" not in str(error):
                    break
            else:
                self._telemetry.columnar_queries_total += 1
                return
        log.info("a large query was answered by rows: %s", logged(error))
        self._telemetry.columnar_refused(getattr(error, "kind", "an error in DuckDB"))
        yield None


class ArrowAnswers:
    """The same for who takes columns: batches are record batches, and rows come in any order."""

    def __init__(self, queries: ColumnarQueries, schema: pa.Schema, writers: Sequence[Writer]) -> None:
        self.rows_min = self.rows_held = queries.rows_min
        self.explain, self.has, self.prepare = queries.explain, queries.has, queries.prepare
        self._queries = queries
        self._schema = schema
        self._writers = writers

    def takes(self, query: tree.Query, run: Run) -> bool:
        """As `ColumnarQueries.takes`."""
        return self._queries.takes(query, run, ordered=False)

    async def batches(self, query: tree.Query, run: Run) -> AsyncGenerator[Any, None]:
        """Record batches. A single None: rows have to answer."""
        async with aclosing(self._queries.answer(query, run, ordered=False)) as found:
            async for part in found:
                if part is None:
                    yield None
                    return
                yield columns_of(*part, self._schema, self._writers)
                await yield_now()  # others have their turns
