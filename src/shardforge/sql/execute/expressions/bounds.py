"""Compiles the expressions that compute an index bound from a pattern's fixed prefix, or from an array's elements.

For example, all matches of LIKE 'abc%' lie between 'abc' and 'abd'.
"""

from __future__ import annotations

from typing import Any

from shardforge.scheduler.yielding import each
from shardforge.sql.execute.expressions.core import Function, Layout, compile_expression, compiles
from shardforge.sql.plan.paths.array_bounds import ArrayBound
from shardforge.sql.plan.paths.prefixes import PrefixBound
from shardforge.sql.types.collation.values import comparable


@compiles(PrefixBound)
def _prefix_bound(expression: PrefixBound, layout: Layout) -> Function:
    arg = compile_expression(expression.arg, layout)

    def bound(row: Any, ctx: Any) -> Any:
        pattern = arg(row, ctx)
        return None if pattern is None else expression.of(pattern)

    return bound


@compiles(ArrayBound)
def _array_bound(expression: ArrayBound, layout: Layout) -> Function:
    arg, key = compile_expression(expression.arg, layout), comparable("", expression.type)
    pick = max if expression.greatest else min

    def bound(row: Any, ctx: Any) -> Any:
        array = arg(row, ctx)
        elements = () if array is None else array.elements
        return pick((item for item in each(elements) if item is not None), key=key, default=None)

    return bound
