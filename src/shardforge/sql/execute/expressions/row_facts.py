"""Computes `ctid` and `xmin` for rows that do not come from a scan, in RETURNING and ON CONFLICT DO UPDATE."""

from __future__ import annotations

from typing import Any

from shardforge.sql.bind import tree
from shardforge.sql.execute.expressions.core import Function, Layout, compile_expression, compiles


@compiles(tree.RowFact)
def _row_fact(expression: tree.RowFact, layout: Layout) -> Function:
    from shardforge.sql.execute.dml.partitions import PartitionedTarget
    from shardforge.sql.execute.dml.rowwriter import RowWriter, ctid_function

    columns = [compile_expression(arg, layout) for arg in expression.args]
    table_writer, ctid_of = RowWriter(expression.table), ctid_function(expression.table)

    def ctid(row: Any, ctx: Any) -> Any:
        stored = tuple([column(row, ctx) for column in columns])
        return ctid_of(table_writer.row_key(stored), table_writer.encode(stored), None)

    def xmin(row: Any, ctx: Any) -> Any:
        table, writer, stored = expression.table, table_writer, tuple([column(row, ctx) for column in columns])
        upserted = None if table.partitioning is None else ctx.memo.get((PartitionedTarget, table.id))
        if upserted is not None:
            partition = upserted.of_row(stored, ctx)
            table, writer, stored = partition.target.table, partition.target.writer, partition.down(stored)
        return ctx.eval.session.numbers.xmin_at_hand(table, writer.row_key(stored), writer.encode(stored))

    return ctid if expression.fact == "ctid" else xmin
