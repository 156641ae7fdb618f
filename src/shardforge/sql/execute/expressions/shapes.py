"""Compiles `Edge`, which computes the left or right x coordinate of a geometric value, as an index bound."""

from __future__ import annotations

from typing import Any

from shardforge.sql.execute.expressions.core import Function, Layout, compile_expression, compiles
from shardforge.sql.functions.geometry.extents import EXTENTS, greatest, least
from shardforge.sql.plan.paths.shapes import Edge


@compiles(Edge)
def _edge(expression: Edge, layout: Layout) -> Function:
    arg = compile_expression(expression.arg, layout)
    extent, side = EXTENTS[expression.arg.type], expression.side
    limit = least if expression.is_lower else greatest

    def edge(row: Any, ctx: Any) -> Any:
        value = arg(row, ctx)
        return None if value is None else limit(extent(value)[side])

    return edge
