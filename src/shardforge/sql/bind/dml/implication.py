"""Proves that one condition implies another, to match ON CONFLICT ... WHERE to a partial index. PURE.

The prover is sound but incomplete. Source: PostgreSQL 15, src/backend/optimizer/util/predtest.c.
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from functools import cache
from typing import Any, Final, NamedTuple

from shardforge.encoding.storedtypes import element_of
from shardforge.sql import pgdata
from shardforge.sql.bind.tree import ArrayExpr, BoolOp, Call, Const, Expression, NullTest, Relabel, ScalarArrayOp
from shardforge.sql.types import oids
from shardforge.sql.types.registry import sort_key
from shardforge.sql.types.values import Array

_TESTS: Final[dict[str, Callable[[Any, Any], bool]]] = {
    "<": operator.lt,
    "<=": operator.le,
    "=": operator.eq,
    "<>": operator.ne,
    ">=": operator.ge,
    ">": operator.gt,
}
_FLIPPED: Final = {"<": ">", "<=": ">=", ">": "<", ">=": "<="}
_INTEGERS: Final = frozenset({oids.INT2, oids.INT4, oids.INT8})
_ORDERED: Final = _INTEGERS | {oids.NUMERIC, oids.FLOAT4, oids.FLOAT8, oids.DATE, oids.TIMESTAMP, oids.TIMESTAMPTZ}
_EQUALITY_TYPES: Final = _ORDERED | {oids.TEXT, oids.BOOL, oids.UUID}
"""The types whose constants are tested for equality. Text is not in `_ORDERED`, as its order depends on a collation."""


class _Bound(NamedTuple):
    """`subject` compared with a constant."""

    subject: Expression
    sign: str
    constant: Const


def implies(given: Expression, wanted: Expression) -> bool:
    """Whether `wanted` is true wherever `given` is."""
    if given == wanted:
        return True
    (given_op, given_parts), (wanted_op, wanted_parts) = _parts(given), _parts(wanted)
    if given_op == "or":
        return all(implies(part, wanted) for part in given_parts)
    if wanted_op == "and":
        return all(implies(given, part) for part in wanted_parts)
    if given_op or wanted_op:
        return any(implies(given, part) for part in wanted_parts) or any(implies(part, wanted) for part in given_parts)
    if isinstance(wanted, NullTest):
        return wanted.negated and not wanted.row and _is_strict_in(given, _without_relabels(wanted.arg))
    one, other = _as_bound(given), _as_bound(wanted)
    return one is not None and other is not None and one.subject == other.subject and _narrower(one, other)


def _parts(condition: Expression) -> tuple[str, tuple[Expression, ...]]:
    """('and' or 'or', operands) of a boolean operation or a list comparison; ('', ()) for other conditions."""
    if isinstance(condition, BoolOp) and condition.op != "not":
        return condition.op, condition.args
    if isinstance(condition, ScalarArrayOp):
        array = _without_relabels(condition.array)
        items: tuple[Expression, ...] = array.elements if isinstance(array, ArrayExpr) else ()
        if isinstance(array, Const) and isinstance(array.value, Array):
            items = tuple(Const(value, element_of(array.type)) for value in array.value.elements)
        if items:
            calls = tuple(Call(condition.proc, (condition.left, item), oids.BOOL) for item in items)
            return "or" if condition.use_or else "and", calls
    return "", ()


def _without_relabels(value: Expression) -> Expression:
    while isinstance(value, Relabel):
        value = value.arg
    return value


def _is_strict_in(condition: Expression, subject: Expression) -> bool:
    """Whether the condition is NULL whenever `subject` is NULL."""
    condition = _without_relabels(condition)
    if condition == subject:
        return True
    return isinstance(condition, Call) and condition.strict and any(_is_strict_in(a, subject) for a in condition.args)


@cache
def _operator_names() -> dict[int, str]:
    """The operator name of each btree comparison function, and of the negators of the equalities."""
    found: dict[int, str] = {}
    for member in pgdata.amops():
        row = pgdata.operator_by_oid(member.amopopr)
        if member.amname == "btree" and row is not None and row.oprname in _TESTS:
            found[row.oprcode] = row.oprname
            if row.oprname == "=" and (negation := pgdata.operator_by_oid(row.oprnegate)) is not None:
                found[negation.oprcode] = "<>"
    return found


def _as_bound(condition: Expression) -> _Bound | None:
    if not isinstance(condition, Call) or condition.proc not in _operator_names():
        return None
    sign, (left, right) = _operator_names()[condition.proc], condition.args
    if isinstance(left, Const):
        sign, left, right = _FLIPPED.get(sign, sign), right, left
    return _Bound(left, sign, right) if isinstance(right, Const) and right.value is not None else None


def _narrower(premise: _Bound, conclusion: _Bound) -> bool:
    """Whether every value that satisfies the comparison `premise` also satisfies `conclusion`."""
    types = {premise.constant.type, conclusion.constant.type}
    if premise.sign == conclusion.sign and premise.constant == conclusion.constant:
        return True
    comparable = _EQUALITY_TYPES if {premise.sign, conclusion.sign} <= {"=", "<>"} else _ORDERED
    if not types <= comparable or (len(types) > 1 and not types <= _INTEGERS):
        return False
    key = sort_key(premise.constant.type)
    own, other = (bound.constant.value if key is None else key(bound.constant.value) for bound in (premise, conclusion))
    if premise.sign == "=":
        return _TESTS[conclusion.sign](own, other)
    if conclusion.sign == "<>":
        return not _TESTS[premise.sign](other, own)
    if premise.sign == "<>" or premise.sign[0] != conclusion.sign[0]:
        return False
    return _TESTS[conclusion.sign](own, other) or (own == other and "=" not in premise.sign)
