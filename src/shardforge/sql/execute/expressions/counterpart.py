"""Compiles `Counterpart`, which maps a date, timestamp or timestamptz to its equivalents in another of these types.

The planner uses it so that an index on one type can serve a comparison with another.
"""

from __future__ import annotations

from typing import Any

from shardforge.sql.execute.expressions.core import Function, Layout, compile_expression, compiles
from shardforge.sql.functions.datetime.counterparts import as_later, counterparts, limit
from shardforge.sql.plan.counterpart import Counterpart
from shardforge.sql.types.values import Array


@compiles(Counterpart)
def _counterpart(expression: Counterpart, layout: Layout) -> Function:
    arg = compile_expression(expression.arg, layout)
    source, target, want = expression.source, expression.target, expression.want
    convert = as_later(source, target) if want == "same" else None

    def counterpart(row: Any, ctx: Any) -> Any:
        value = arg(row, ctx)
        if value is None:
            return None
        if convert is None:
            if want == "any":
                return Array(counterparts(ctx.eval, source, target, value))
            return limit(ctx.eval, source, target, value, low=want == "low")
        if isinstance(value, Array):
            return Array([None if item is None else convert(ctx.eval, item) for item in value.elements])
        return convert(ctx.eval, value)

    return counterpart
