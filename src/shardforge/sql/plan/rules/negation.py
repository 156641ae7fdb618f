"""Pushes NOT inwards, as far as that can enable an index.

    NOT (a < 1 OR b IS NOT NULL)   ->   a >= 1 AND b IS NULL

Source: PostgreSQL 15, negate_clause (src/backend/optimizer/prep/prepqual.c).
"""

from __future__ import annotations

from dataclasses import replace
from functools import cache

from shardforge.scheduler.yielding import yield_point
from shardforge.sql import pgdata
from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import Expression
from shardforge.sql.plan.comparisons import strategy_of


def negated(condition: Expression) -> Expression:
    """Negate a condition. The result is NULL where the condition is, and evaluates the same parts in the same order."""
    yield_point()
    match condition:
        case tree.Const(value=value):
            return replace(condition, value=None if value is None else not value)
        case tree.BoolOp(op="not", args=(arg,)):
            return arg
        case tree.BoolOp(op=op, args=args):
            # If no index benefits, keep the OR of a long NOT IN, which is evaluated by one hash lookup.
            opposite = tree.BoolOp("or" if op == "and" else "and", tuple(map(negated, args)))
            if may_narrow(opposite):
                return opposite
        case tree.NullTest(row=False) | tree.BooleanTest() | tree.DistinctTest():
            return replace(condition, negated=not condition.negated)
        case tree.Call(proc=proc, variant=0) if (row := _negators().get(proc)) is not None:
            return replace(condition, proc=row.oid, name=row.proname)
        case tree.ScalarArrayOp(proc=proc, use_or=False) if (row := _negators().get(proc)) is not None:
            return replace(condition, proc=row.oid, use_or=True)
        case tree.Case(whens=whens, otherwise=otherwise, subject=None):
            arms = tuple((when, negated(then)) for when, then in whens)
            return replace(condition, whens=arms, otherwise=None if otherwise is None else negated(otherwise))
    return tree.BoolOp("not", (condition,))


def may_narrow(condition: Expression) -> bool:
    """Whether a condition has a form that an index or a join could use."""
    match condition:
        case tree.BoolOp(op="not", args=(arg,)):
            return isinstance(arg, tree.ColumnRef) or (isinstance(arg, tree.Subquery) and arg.kind == "exists")
        case tree.BoolOp(op=op, args=args):
            return (any if op == "and" else all)(map(may_narrow, args))
        case tree.Call(proc=proc) | tree.ScalarArrayOp(proc=proc, use_or=True):
            return strategy_of(proc) is not None
        case tree.NullTest() | tree.BooleanTest():
            return not condition.negated
        case tree.Const(value=value):
            return not value
    return isinstance(condition, tree.ColumnRef | tree.RowCompare | tree.Subquery)


@cache
def _negators() -> dict[int, pgdata.ProcRow]:
    """Map each btree operator's function to its negator's, and back. The orders are total, so the negation is exact."""
    found: dict[int, pgdata.ProcRow] = {}
    for oid in {member.amopopr for member in pgdata.amops() if member.amname == "btree"}:
        operator = pgdata.operator_by_oid(oid)
        negator = None if operator is None else pgdata.operator_by_oid(operator.oprnegate)
        if operator is not None and negator is not None:
            one, other = pgdata.proc_by_oid(operator.oprcode), pgdata.proc_by_oid(negator.oprcode)
            if one is not None and other is not None:
                found[one.oid], found[other.oid] = other, one
    return found
