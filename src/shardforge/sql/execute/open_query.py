"""Runs a query whose rows are fetched between other statements, as those of an SQL cursor are.

The query must not see the changes of those statements. It therefore records the transaction's snapshot and writes when
it opens (`CursorView`), and computes each batch against that state.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import ExitStack, closing

from shardforge.sql.execute.context import ExecContext, Row, Running
from shardforge.sql.plan.nodes import Node
from shardforge.txn.read_views import CursorView

type Batches = AsyncGenerator[list[Row]]


async def open_query(context: ExecContext, plan: Node, batches: Batches) -> Batches:
    """Fix the query's view of the data now, and return its batches, which the caller must close.

    No row is read until the first is fetched.
    """
    opened = _in_view(context, plan, batches)
    await anext(opened)
    return opened


async def _in_view(context: ExecContext, plan: Node, batches: Batches) -> Batches:
    transaction = context.transaction
    assert transaction is not None, "a statement runs in a transaction"
    await transaction.read_timestamp()
    with ExitStack() as stack:
        view = stack.enter_context(closing(CursorView(transaction)))
        stack.enter_context(Running(context, plan))
        try:
            batch: list[Row] | None = []  # the first batch is empty, and only signals that the query is open
            while batch is not None:
                yield batch
                with view:
                    batch = await anext(batches, None)
        finally:
            await batches.aclose()
