"""Evaluates index expressions and predicates on behalf of the worker processes that build an index.

The node sends each worker the expressions to compute, serialized as a `Formula`. If a worker cannot evaluate them for
some rows (`sql.bulk.evaluation`), it sends those rows back in a request, called a question, and this module replies
with the values. User-defined functions therefore run in the session, and errors are raised there.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import Final

from shardforge.ids import Bounds, Timestamp
from shardforge.scheduler.yielding import yield_now
from shardforge.sql.bind import tree
from shardforge.sql.bulk.formulas import Indexed, calls_user_function, formula_of, result_codec, widener
from shardforge.sql.bulk.messages import CopyRequest, Formula, Progress, ShardCopy, settings_of
from shardforge.sql.bulk.workers import Work
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.execute.dml.rowwriter import stored_positions
from shardforge.sql.stored.staleness import as_recorded

ROWS_A_TURN: Final = 100
"""Rows processed between yields to the event loop. One batch takes a few milliseconds."""


class WorkerEvaluator:
    """Starts workers on a set of indexes of one table, and answers their evaluation requests."""

    def __init__(self, ddl: Ddl, table: Table, numbers: tuple[int, ...]) -> None:
        """`numbers` selects indexes by `Index.number`. If it is empty, all indexes and the rows are built."""
        self._numbers = numbers
        self._ddl = ddl
        self._table = table
        self.indexes = [index for index in table.indexes if not numbers or index.number in numbers]
        self._computed: dict[int, tuple[Index, Indexed]] = {}
        for index in self.indexes:
            texts = [part.expression for part in index.columns if part.expression is not None]
            predicate = None if index.predicate is None else expressions.bind(ddl, table, index.predicate)
            if texts or predicate is not None:
                values = [as_recorded(expressions.bind(ddl, table, text), index.semantics) for text in texts]
                self._computed[index.number] = index, Indexed(as_recorded(predicate, index.semantics), values)

    @property
    def may_wait(self) -> bool:
        """Whether evaluation may block, which is only allowed in the statement's own task.

        This inspects the bound trees, because stored text does not show the functions that domain constraints call.
        """
        return any(calls_user_function(computed.expressions) for _, computed in self._computed.values())

    @cached_property
    def _formulas(self) -> dict[int, Formula]:
        return {number: formula_of(self._table, computed) for number, (_, computed) in self._computed.items()}

    async def begin(
        self, work: Work, copies: tuple[ShardCopy, ...], old: Table, spans: Sequence[Bounds], timestamp: Timestamp
    ) -> None:
        """Start a worker on building the entries for the rows of `old` in `spans`."""
        context = self._ddl.ctx.execution.eval
        settings = settings_of(context.settings, context.transaction_us, context.statement_us)
        table, numbers, folder = self._table, self._numbers, str(work.folder)
        await work.begin(
            CopyRequest(
                copies, old, table, numbers, tuple(spans), timestamp, folder, work.plain, self._formulas, settings
            )
        )

    async def gather(self, work: Work) -> Progress:
        """Run a worker's next step and answer its evaluation requests. Raises any error from the expressions."""
        progress: Progress = await work.call("gather", kind=Progress)
        while progress.asked is not None:
            progress = await work.call("gather", await self._evaluate_rows(*progress.asked), kind=Progress)
        return progress

    async def _evaluate_rows(self, number: int, rows: Sequence[bytes]) -> list[bytes]:
        table, (index, computed) = self._table, self._computed[number]
        layout = {tree.ColumnId(attnum): offset for attnum, offset in stored_positions(table).items()}
        evaluate = computed.compiled(layout, self._ddl.ctx.execution)
        widened, encode = widener(table, self._formulas[number].columns), result_codec(index).encode
        results: list[bytes] = []
        for start in range(0, len(rows), ROWS_A_TURN):
            with self._ddl.ctx.as_owner(table):
                results += map(encode, evaluate([widened(row) for row in rows[start : start + ROWS_A_TURN]]))
            await yield_now()
        return results
