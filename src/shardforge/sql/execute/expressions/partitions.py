"""Compiles `MayHold`, the run-time partition pruning test: can a partition contain rows with these values?"""

from __future__ import annotations

from typing import Any

from shardforge.sql.execute.expressions.core import Function, Layout, compile_expression, compiles
from shardforge.sql.plan.paths.partitions import MayHold


@compiles(MayHold)
def _may_hold(expression: MayHold, layout: Layout) -> Function:
    values = [compile_expression(arg, layout) for arg in expression.args]

    def may_hold(row: Any, ctx: Any) -> Any:
        return expression.answer([value(row, ctx) for value in values])

    return may_hold
