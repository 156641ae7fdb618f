"""Whether the expression of a partition key is a constant for PostgreSQL, although it names a column.

Only what PostgreSQL surely removes is removed here, so no key that it takes is refused.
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
    """Whether no column is left of an immutable expression when its constants are folded."""
    return not columns_of(_folded(ddl, expression, frozenset()))


def _folded(ddl: Ddl, expression: tree.Expression, inside: frozenset[int]) -> tree.Expression:
    """`inside`: the functions whose bodies the expression is in."""

    def fold(part: Any) -> tree.Expression | None:
        return None if part is expression else _folded(ddl, part, inside)

    folded: tree.Expression = walk.rewrite(expression, fold)
    match folded:
        case tree.Call(strict=True) if any(_is(arg, None) for arg in folded.args):
            return tree.Const(None, folded.type)
        case tree.Call(strict=False) if folded.proc not in inside and (body := _body(ddl, folded)) is not None:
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


def _body(ddl: Ddl, call: tree.Call) -> tree.Expression | None:
    """The body of a function in SQL with the arguments of a call, if PostgreSQL puts it in the call's place."""
    known = ddl.catalog.routines.get(call.proc)
    body = None if known is None else inlined(known.routine, expressions.environment(ddl))
    if body is None or not expressions.is_immutable(body):
        return None
    used = [call.args[part.index] for part in walk.nodes(body) if isinstance(part, tree.Param)]
    if not all(isinstance(arg, tree.Const | tree.ColumnRef) for arg in used):  # it may be too costly to repeat
        return None
    filled: tree.Expression = walk.rewrite(
        body, lambda part: call.args[part.index] if isinstance(part, tree.Param) else None
    )
    return filled
