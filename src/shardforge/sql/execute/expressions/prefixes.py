"""Compiles `PrefixBound`, which computes an index bound from a pattern's fixed prefix.

For example, all matches of LIKE 'abc%' lie between 'abc' and 'abd'.
"""

from __future__ import annotations

from typing import Any

from shardforge.sql.execute.expressions.core import Function, Layout, compile_expression, compiles
from shardforge.sql.plan.paths.prefixes import PrefixBound


@compiles(PrefixBound)
def _prefix_bound(expression: PrefixBound, layout: Layout) -> Function:
    arg = compile_expression(expression.arg, layout)

    def bound(row: Any, ctx: Any) -> Any:
        pattern = arg(row, ctx)
        return None if pattern is None else expression.of(pattern)

    return bound
