"""System columns of rows that are at hand and not read: in RETURNING, and in DO UPDATE."""

from __future__ import annotations

from typing import Any

from shardforge.sql.bind import tree
from shardforge.sql.execute.expressions.core import Function, Layout, compile_expression, compiles


@compiles(tree.RowFact)
def _row_fact(expression: tree.RowFact, layout: Layout) -> Function:
    from shardforge.sql.execute.dml.rowwriter import RowWriter, row_facts

    columns = [compile_expression(arg, layout) for arg in expression.args]
    writer, facts = RowWriter(expression.table), row_facts(expression.table)
    place = ("ctid", "xmin").index(expression.fact)

    def fact(row: Any, ctx: Any) -> Any:
        stored = tuple([column(row, ctx) for column in columns])
        return facts(writer.row_key(stored), writer.encode(stored))[place]

    return fact
