"""Feeds the rows of a COPY to an INSERT operator, a batch at a time as they arrive.

COPY calls `begin`, then `insert` for each batch, then `finish`. It calls `insert_encoded` instead of `insert` if a
worker process has already encoded the rows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

from shardforge.errors import DatabaseError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.execute.context import ExecContext, Row, Run, Running, portions
from shardforge.sql.execute.dml.encoded import EncodedInsert, Portion
from shardforge.sql.execute.dml.insert import Insert
from shardforge.sql.execute.dml.instead import InsertThroughTriggers
from shardforge.sql.execute.executable import Executable
from shardforge.sql.execute.write_guard import check_encoding
from shardforge.sql.plan import nodes
from shardforge.txn.bulk.loaded import Source

type Blame = Callable[[int, DatabaseError], None]
"""A callback that receives an error and the offset of the row that caused it."""


class CopiedRows:
    """Runs the INSERT plan of one COPY. Each method with a `blame` argument calls it to identify the failing row."""

    def __init__(self, executable: Executable, context: ExecContext, table: Table) -> None:
        """`table` is the descriptor that the COPY and its worker use to parse and encode values."""
        assert isinstance(executable.root, (Insert, InsertThroughTriggers)), "COPY goes into an INSERT"
        assert isinstance(executable.plan.root, nodes.Insert), "so says its plan"
        check_encoding(table, executable.plan.root.change.table)
        self._insert = executable.root
        self._plan = executable.plan.root
        self._context = context
        self._hides_writes = executable.precautions.reads_snapshot
        self._shared_run: Run | None = None
        """The run shared by all batches, if queued work must wait for the last batch. None if each has its own run."""
        self._done = 0
        """The number of rows of the current batch that have been processed."""

    async def begin(self) -> None:
        """Fire the statement's BEFORE triggers."""
        if not isinstance(self._insert, Insert) or self._insert.ends_as_whole or self._hides_writes:
            shared_run = Run(self._context, ())
            if self._hides_writes:
                shared_run.transaction.writes.hide()
            with Running(self._context, self._plan):
                await self._insert.begin(shared_run)
            self._shared_run = shared_run

    def defaults(self) -> list[tuple[int, Expression, Callable[[], Any]]]:
        """Return the attnum and expression of each default, with a function that evaluates it for one more row."""
        assert isinstance(self._insert, Insert), "a worker encodes only rows of tables"
        run = self._shared_run or Run(self._context, ())
        return [(attnum, value, partial(function, (), run)) for attnum, value, function in self._insert.defaults()]

    async def finish(self) -> None:
        """Run the work that was queued until after the last row."""
        if self._shared_run is not None:
            with Running(self._context, self._plan):
                await self._insert.end(self._shared_run)
                await self._shared_run.finish()

    async def insert(self, rows: Sequence[Row], blame: Blame) -> int:
        """Insert rows that consist of the target columns' values, and return how many were stored."""
        run, count = self._shared_run or Run(self._context, ()), 0
        with self._blaming(run, blame):
            for portion in portions(rows):
                with Running(self._context, self._plan):
                    count += await self._insert.insert(portion, run)
                self._done += len(portion)
                await run.changed()
        await self._end_batch(run)
        return count

    async def insert_encoded(self, encoded: Sequence[Portion], blame: Blame, source: Source | None) -> int:
        """Insert rows that a worker has encoded. If `source` is given, it holds them until the commit."""
        assert isinstance(self._insert, Insert), "a worker encodes only rows of tables"
        run, insertion = self._shared_run or Run(self._context, ()), EncodedInsert(self._insert.target, source)
        with self._blaming(run, blame):
            for portion in encoded:
                await insertion.insert(portion, run)
                self._done += len(portion.keys)
                await run.changed()
        await self._end_batch(run)
        return self._done

    async def check(self, rows: Sequence[Row], blame: Blame) -> None:
        """Raise the error of the first row that violates a single-row constraint. The COPY must fail afterwards."""
        if isinstance(self._insert, Insert) and self._insert.singly:  # its checks can depend on earlier rows
            await self.insert(rows, blame)
        elif isinstance(self._insert, Insert):  # a view's triggers cannot be checked in advance
            run = Run(self._context, ())
            with self._blaming(run, blame):
                for portion in portions(rows):
                    await self._insert.check(portion, run)
                    self._done += len(portion)
                    yield_point()

    @contextmanager
    def _blaming(self, run: Run, blame: Blame) -> Iterator[None]:
        self._done = 0
        try:
            yield
        except DatabaseError as error:
            if run.failed is not None:
                blame(self._done + run.failed, error)
            raise

    async def _end_batch(self, run: Run) -> None:
        if run.after and self._shared_run is None:
            await run.finish()
