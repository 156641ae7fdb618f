"""Checks that a bound tree with parameters is equivalent, for given values, to a tree with constants instead.

`parameterize` uses this to verify that turning a statement's literals into parameters has not changed its meaning. Both
trees were bound from the same text, so they have the same structure and the same column ids. The binder folds casts of
constants but not casts of parameters, so a constant is compared with the value of the cast. `folded` turns such casts
into parameters of their own, so that they too are evaluated only once per statement.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import repeat
from typing import Any

from shardforge.errors import DatabaseError
from shardforge.sql import pgdata
from shardforge.sql.bind import tree, walk
from shardforge.sql.functions import registry as functions
from shardforge.sql.types.registry import coercion

INTERRUPTIBLE = True  # safe to preempt: it uses only its own statement and a catalog snapshot


@dataclass(slots=True)
class Comparison:
    """The result of comparing two trees. `equal` is False if they differ in more than constants and parameters."""

    params: Sequence[Any]
    equal: bool = True
    different: set[int] = field(default_factory=set)
    """The indexes (from 0) of the parameters at which the trees differ."""
    conversions: dict[int, tree.Expression] = field(default_factory=dict)
    """The casts of parameters at positions where the other tree has a constant, by id()."""


def compare(exact: Any, general: Any, params: Sequence[Any]) -> Comparison:
    """Compare the `exact` tree with the `general` one, whose parameters have the values `params`."""
    comparison = Comparison(params)
    comparison.equal = _compare(exact, general, comparison)
    return comparison


def _compare(exact: Any, general: Any, comparison: Comparison) -> bool:
    if exact is general:
        return True
    kind = type(exact)
    if kind in walk.ENDS and kind is type(general):
        return bool(exact == general)
    if isinstance(exact, tree.Const) and not isinstance(general, tree.Const):
        if not _is_value(exact, general, comparison.params):
            return _record_mismatch(general, comparison)
        if not isinstance(general, tree.Param):
            comparison.conversions[id(general)] = general
        return True
    if kind is not type(general):
        return _record_mismatch(general, comparison)
    if kind is tuple:
        return len(exact) == len(general) and all(map(_compare, exact, general, repeat(comparison)))
    names = walk.field_names(kind)
    if names is None:
        return bool(exact == general)
    for name in names:
        one, other = getattr(exact, name), getattr(general, name)
        if one is not other and not _compare(one, other, comparison):
            return False
    return True


def _record_mismatch(general: Any, comparison: Comparison) -> bool:
    """Record the parameters below a node that has no counterpart. Returns False if there are none."""
    indexes = {node.index for node in walk.nodes(general) if isinstance(node, tree.Param)}
    comparison.different |= indexes
    return bool(indexes)


def folded(general: Any, conversions: Sequence[tree.Expression], first: int, limits: Mapping[int, int]) -> Any:
    """Return the tree with each conversion replaced by a parameter, numbered from `first`.

    `limits` holds the values of the parameters that are LIMIT counts, each of which is converted to a bigint.
    """

    def expected(conversion: tree.Expression) -> int:
        given = conversion.args[0] if isinstance(conversion, tree.Call) and conversion.args else None
        return limits.get(given.index, 0) if isinstance(given, tree.Param) else 0

    by_id = {
        id(conversion): tree.Param(first + offset, conversion.type, conversion.typmod, expected(conversion))
        for offset, conversion in enumerate(conversions)
    }
    return walk.replaced(general, by_id) if by_id else general


def _is_value(exact: tree.Const, general: Any, params: Sequence[Any]) -> bool:
    try:
        value = _value(general, params)
    except DatabaseError, _NotConstantError:
        return False
    # Compare the reprs, because some equal values are displayed differently, such as 1.0 and 1.00.
    return (
        (exact.type, exact.typmod) == (general.type, general.typmod)
        and type(value) is type(exact.value)
        and repr(value) == repr(exact.value)
    )


def _value(expression: Any, params: Sequence[Any]) -> Any:
    """Evaluate a parameter or a conversion of one, using the same functions as constant folding."""
    match expression:
        case tree.Param(index=index):
            return params[index]
        case tree.Const(value=value):
            return value
        case tree.Relabel(arg=arg):
            return _value(arg, params)
        case tree.LengthCoercion():
            value = _value(expression.arg, params)
            apply = coercion(expression.type, expression.typmod, expression.explicit)
            return value if apply is None else apply(value)
        case tree.Call(proc=proc, args=args, volatile="i", strict=True, retset=False):
            row = pgdata.proc_by_oid(expression.variant or proc)
            found = None if row is None else functions.implementation(row)
            if found is not None and not found.needs_context:
                return found.call(*[_value(arg, params) for arg in args])
    raise _NotConstantError


class _NotConstantError(Exception):
    """The expression is more than a conversion of a parameter."""
