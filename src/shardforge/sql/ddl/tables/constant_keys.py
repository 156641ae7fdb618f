"""Detects partition key expressions that PostgreSQL folds to a constant although they mention a column.

An example is `coalesce(1, a)`. PostgreSQL rejects a constant partition key, so CREATE TABLE does the same here. Only
the simplifications that PostgreSQL is certain to make are applied, so no key that it accepts is rejected.

Source: PostgreSQL 15, src/backend/optimizer/util/clauses.c (eval_const_expressions, inline_function).
"""

from __future__ import annotations

from typing import Any

from shardforge.sql.bind import tree, walk
from shardforge.sql.ddl import expressions
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.routines.validation import inlined
from shardforge.sql.stored.expressions import columns_of


def is_constant(ddl: Ddl, expression: tree.Expression) -> bool:
    """Whether constant folding removes all column references from an immutable expression."""
    return not columns_of(_folded(ddl, expression, frozenset()))


def _folded(ddl: Ddl, expression: tree.Expression, inside: frozenset[int]) -> tree.Expression:
    """Fold constants. `inside` holds the functions that are already being inlined, to stop recursion."""

    def fold(part: Any) -> tree.Expression | None:
        return None if part is expression else _folded(ddl, part, inside)

    folded: tree.Expression = walk.rewrite(expression, fold)
    match folded:
        case tree.Call(strict=True) if any(_is(arg, None) for arg in folded.args):
            return tree.Const(None, folded.type)
        case tree.Call(strict=False) if folded.proc not in inside and (body := _inlined_body(ddl, folded)) is not None:
            return _folded(ddl, body, inside | {folded.proc})
        case tree.BoolOp(op="and" | "or"):
            return next((arg for arg in folded.args if _is(arg, folded.op == "or")), folded)
        case tree.Coalesce():
            first = next((arg for arg in folded.args if not _is(arg, None)), folded)
            return first if isinstance(first, tree.Const) else folded
        case tree.Case():
            whens = [(when, then) for when, then in folded.whens if not (_is(when, False) or _is(when, None))]
            if not whens:
                return tree.Const(None, folded.type) if folded.otherwise is None else folded.otherwise
            return whens[0][1] if _is(whens[0][0], True) else folded
    return folded


def _is(expression: tree.Expression, value: bool | None) -> bool:
    return isinstance(expression, tree.Const) and expression.value is value


def _inlined_body(ddl: Ddl, call: tree.Call) -> tree.Expression | None:
    """A SQL function's body with the call's arguments substituted, or None unless PostgreSQL would inline it."""
    known = ddl.catalog.routines.get(call.proc)
    body = None if known is None else inlined(known.routine, expressions.environment(ddl))
    if body is None or not expressions.is_immutable(body):
        return None
    used = [call.args[part.index] for part in walk.nodes(body) if isinstance(part, tree.Param)]
    if not all(isinstance(arg, tree.Const | tree.ColumnRef) for arg in used):  # possibly too costly to duplicate
        return None
    filled: tree.Expression = walk.rewrite(
        body, lambda part: call.args[part.index] if isinstance(part, tree.Param) else None
    )
    return filled
