"""Decides whether a query's conditions imply a partial index's predicate, and whether an optional filter is active.

An *optional filter* is a condition that a parameter can switch off, such as `$1 IS NULL OR a = $1`.

A cached plan serves all parameter values, so both answers are returned as a condition, called a *guard*. With
constants, the guard folds to TRUE or FALSE during planning. With parameters, it is evaluated on each execution: `state
= $1` implies `state IN ('ready', 'retry')` when `$1 IN ('ready', 'retry')`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence, Set
from typing import Any, Final

from shardforge.scheduler.yielding import yield_point
from shardforge.sql import pgdata
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.functions.registry import implementation
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.plan.comparisons import arms_of, as_comparison, is_inequality, same_key, strategy_of, without_key
from shardforge.sql.plan.estimate import listed_values
from shardforge.sql.plan.lazy import may_run_early
from shardforge.sql.plan.logical import Implied, rejects_null, substitute
from shardforge.sql.plan.paths.terms import KeyColumns, terms_of
from shardforge.sql.types import oids
from shardforge.sql.types.collation.values import value_key

TRUE: Final = tree.Const(True, oids.BOOL)
FALSE: Final = tree.Const(False, oids.BOOL)
_ARMS_MAX: Final = 100
_UNKNOWN: Final = object()


def guard_for(places: KeyColumns, predicate: Expression, conditions: Sequence[Expression]) -> Expression:
    """Return the guard under which `conditions` imply `predicate`: TRUE, FALSE, or a row-independent expression."""
    yield_point()
    if predicate in conditions:
        return TRUE
    if isinstance(predicate, tree.BoolOp) and predicate.op == "and":
        return joined("and", (guard_for(places, part, conditions) for part in predicate.args))
    return joined("or", _ways(places, predicate, conditions))


def _ways(places: KeyColumns, predicate: Expression, conditions: Sequence[Expression]) -> Iterator[Expression]:
    match predicate:
        case tree.BoolOp(op="or", args=args):
            yield from (guard_for(places, arm, conditions) for arm in args)
        case tree.NullTest(arg=tree.ColumnRef(column=column), negated=True, row=False):
            yield TRUE if any(rejects_null(condition, {column}) for condition in conditions) else FALSE
        case tree.NullTest(arg=arg, negated=True, row=False):
            yield TRUE if any(isinstance(c, tree.Call) and c.strict and arg in c.args for c in conditions) else FALSE
    yield from _by_values(places, predicate, conditions)
    for condition in conditions:
        if 1 < len(arms := arms_of(condition)) <= _ARMS_MAX:
            yield joined("and", (guard_for(places, predicate, walk.conjuncts(arm)) for arm in arms))


def _by_values(places: KeyColumns, predicate: Expression, conditions: Sequence[Expression]) -> Iterator[Expression]:
    """Yield guards for a single-column predicate, by substituting the values that the conditions allow."""
    columns = walk.references(predicate)
    attnums = dict(places.scan.columns)
    if len(columns) != 1 or not columns <= attnums.keys() or not _only_compares(predicate):
        return
    (column,) = columns
    for term in terms_of(places, conditions):
        if term.place != attnums[column] or not term.exact:
            continue
        values = listed_values(term.value) if term.many else (term.value,)
        if values is None or len(values) > _ARMS_MAX:
            continue
        if term.strategy == EQUAL or _is_bound(predicate, term.order, lower=term.strategy > EQUAL):
            yield joined("and", (decided(substitute(predicate, {column: value})) for value in values))


def _is_bound(predicate: Expression, order: str, *, lower: bool) -> bool:
    """Whether a predicate that holds for a value also holds for all greater values (if `lower`) or all smaller ones."""
    comparison = as_comparison(predicate)
    if comparison is not None and not walk.references(comparison.left):
        comparison = comparison.flipped()
    if comparison is None or comparison.strategy == EQUAL or walk.references(comparison.right):
        return False
    if without_key(comparison.left)[1] != order:
        return False
    return (comparison.strategy > EQUAL) is lower and not walk.has(comparison.left, tree.Call, tree.BoolOp)


def _only_compares(predicate: Expression) -> bool:
    """Whether a predicate cannot fail, and cannot distinguish equal values such as 1.0 and 1.00."""
    for node in walk.nodes(predicate):
        if isinstance(node, tree.Call | tree.ScalarArrayOp):
            allowed = strategy_of(node.proc) is not None or is_inequality(node.proc)
        elif isinstance(node, tree.Relabel):
            allowed = same_key(node.arg.type, node.type)
        else:
            allowed = isinstance(node, _PLAIN) or bool(without_key(node)[1])
        if not allowed:
            return False
    return True


_PLAIN: Final = (tree.ColumnRef, tree.Const, tree.BoolOp, tree.NullTest, tree.BooleanTest, tree.ArrayExpr)


def joined(op: str, guards: Iterable[Expression]) -> Expression:
    """Combine guards with AND or OR, simplifying away TRUE and FALSE."""
    absorbing, neutral = (FALSE, TRUE) if op == "and" else (TRUE, FALSE)
    remaining: list[Expression] = []
    for guard in guards:
        if guard is absorbing:
            return absorbing
        if guard is not neutral and guard not in remaining:
            remaining.append(guard)
    return neutral if not remaining else remaining[0] if len(remaining) == 1 else tree.BoolOp(op, tuple(remaining))


def decided(guard: Expression) -> Expression:
    """Fold a guard to TRUE or FALSE if it compares only constants. Otherwise return it unchanged."""
    value = _value(guard)
    return guard if value is _UNKNOWN else TRUE if value else FALSE


def _value(expression: Expression) -> Any:
    match expression:
        case tree.Const(value=value):
            return value
        case tree.Relabel(arg=arg):
            return _value(arg)
        case tree.CollationKey(arg=arg, order=order, fields=fields) if (value := _value(arg)) is not _UNKNOWN:
            return None if value is None else value_key(fields or order, arg.type)(value)
        case tree.NullTest(arg=arg, negated=negated, row=False) if (value := _value(arg)) is not _UNKNOWN:
            return (value is None) is not negated
        case tree.BooleanTest(arg=arg, test=test, negated=negated) if (value := _value(arg)) is not _UNKNOWN:
            return (value is {"true": True, "false": False, "unknown": None}[test]) is not negated
        case tree.BoolOp(op="not", args=(arg,)) if (value := _value(arg)) is not _UNKNOWN:
            return None if value is None else not value
        case tree.BoolOp(op="and" | "or" as op, args=args):
            return _junction([_value(arg) for arg in args], deciding=op == "or")
        case tree.Call(proc=proc, args=(left, right)):
            return _compared(proc, left, right)
        case tree.ScalarArrayOp(proc=proc, left=left, array=array, use_or=use_or):
            if (values := listed_values(array)) is not None:
                return _junction([_compared(proc, left, value) for value in values], deciding=use_or)
    return _UNKNOWN


def _junction(values: Sequence[Any], *, deciding: bool) -> Any:
    if deciding in values:
        return deciding
    return _UNKNOWN if _UNKNOWN in values else None if None in values else not deciding


def _compared(proc: int, left: Expression, right: Expression) -> Any:
    row, one, other = pgdata.proc_by_oid(proc), _value(left), _value(right)
    if row is None or one is _UNKNOWN or other is _UNKNOWN or not (strategy_of(proc) or is_inequality(proc)):
        return _UNKNOWN
    found = implementation(row, (left.type, right.type), oids.BOOL)
    if found is None or found.needs_context:
        return _UNKNOWN
    return None if one is None or other is None else found.call(one, other)


def as_optional(condition: Expression | Implied, row_columns: Set[ColumnId]) -> tuple[Expression, list[Any]]:
    """Split an optional filter such as `$1 IS NULL OR a = $1` into a guard and the conditions that apply under it.

    The guard is true if all arms that use no column in `row_columns` are false or NULL. It is FALSE if the condition is
    not an optional filter.
    """
    arms = arms_of(condition)
    row_independent = (arm for arm in arms if len(arms) > 1 and row_columns.isdisjoint(walk.references(arm)))
    fixed = [arm for arm in row_independent if not walk.is_volatile(arm) and may_run_early(arm)]
    if not fixed or len(fixed) == len(arms):
        return FALSE, []
    guard = joined("and", (decided(tree.BooleanTest(arm, "true", negated=True)) for arm in fixed))
    rest = tuple(arm for arm in arms if arm not in fixed)
    active = rest[0] if len(rest) == 1 else tree.BoolOp("or", rest)
    return guard, [Implied(active)] if isinstance(condition, Implied) else walk.conjuncts(active)
