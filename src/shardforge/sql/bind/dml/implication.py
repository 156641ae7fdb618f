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
_EQUATED: Final = _ORDERED | {oids.TEXT, oids.BOOL, oids.UUID}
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
        return wanted.negated and not wanted.row and _needs_value(given, _bare(wanted.arg))
    one, other = _bound(given), _bound(wanted)
    return one is not None and other is not None and one.subject == other.subject and _narrower(one, other)


def _parts(condition: Expression) -> tuple[str, tuple[Expression, ...]]:
    """('and' or 'or', operands) of a boolean operation or a list comparison; ('', ()) for other conditions."""
    if isinstance(condition, BoolOp) and condition.op != "not":
        return condition.op, condition.args
    if isinstance(condition, ScalarArrayOp):
        array = _bare(condition.array)
        items: tuple[Expression, ...] = array.elements if isinstance(array, ArrayExpr) else ()
        if isinstance(array, Const) and isinstance(array.value, Array):
            items = tuple(Const(value, element_of(array.type)) for value in array.value.elements)
        if items:
            calls = tuple(Call(condition.proc, (condition.left, item), oids.BOOL) for item in items)
            return "or" if condition.use_or else "and", calls
    return "", ()


def _bare(value: Expression) -> Expression:
    while isinstance(value, Relabel):
        value = value.arg
    return value


def _needs_value(condition: Expression, subject: Expression) -> bool:
    """Whether the condition is NULL whenever `subject` is NULL."""
    condition = _bare(condition)
    if condition == subject:
        return True
    return isinstance(condition, Call) and condition.strict and any(_needs_value(a, subject) for a in condition.args)


@cache
def _signs() -> dict[int, str]:
    """The operator name of each btree comparison function, and of the negators of the equalities."""
    found: dict[int, str] = {}
    for member in pgdata.amops():
        row = pgdata.operator_by_oid(member.amopopr)
        if member.amname == "btree" and row is not None and row.oprname in _TESTS:
            found[row.oprcode] = row.oprname
            if row.oprname == "=" and (negation := pgdata.operator_by_oid(row.oprnegate)) is not None:
                found[negation.oprcode] = "<>"
    return found


def _bound(condition: Expression) -> _Bound | None:
    if not isinstance(condition, Call) or condition.proc not in _signs():
        return None
    sign, (left, right) = _signs()[condition.proc], condition.args
    if isinstance(left, Const):
        sign, left, right = _FLIPPED.get(sign, sign), right, left
    return _Bound(left, sign, right) if isinstance(right, Const) and right.value is not None else None


def _narrower(given: _Bound, wanted: _Bound) -> bool:
    """Whether every value that satisfies the comparison `given` also satisfies `wanted`."""
    types = {given.constant.type, wanted.constant.type}
    if given.sign == wanted.sign and given.constant == wanted.constant:
        return True
    comparable = _EQUATED if {given.sign, wanted.sign} <= {"=", "<>"} else _ORDERED
    if not types <= comparable or (len(types) > 1 and not types <= _INTEGERS):
        return False
    key = sort_key(given.constant.type)
    own, other = (bound.constant.value if key is None else key(bound.constant.value) for bound in (given, wanted))
    if given.sign == "=":
        return _TESTS[wanted.sign](own, other)
    if wanted.sign == "<>":
        return not _TESTS[given.sign](other, own)
    if given.sign == "<>" or given.sign[0] != wanted.sign[0]:
        return False
    return _TESTS[wanted.sign](own, other) or (own == other and "=" not in given.sign)
