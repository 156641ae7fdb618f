"""Recognizes the comparison functions of btree and hash operator families, and analyzes conditions that use them.

In a bound tree, `a < b` is only a call of a function oid. The planner uses this module to recover the operator, in
order to derive index bounds, hash join keys and selectivities. The module also decides which conditions are leakproof,
and may therefore be evaluated on rows that row security hides.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from functools import cache
from typing import Any, NamedTuple

from shardforge.encoding.storedtypes import element_of, kind_of
from shardforge.sql import pgdata
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.functions.datetime.counterparts import are_mixed, is_later
from shardforge.sql.pgdata import EQUAL, GREATER, GREATER_EQUAL, LESS, LESS_EQUAL
from shardforge.sql.plan.constants import constant_of
from shardforge.sql.plan.counterpart import counterpart
from shardforge.sql.plan.lazy import LazyColumn
from shardforge.sql.plan.logical import Implied
from shardforge.sql.types.collation.orders import is_deterministic

_FLIPPED = {
    LESS: GREATER,
    LESS_EQUAL: GREATER_EQUAL,
    EQUAL: EQUAL,
    GREATER_EQUAL: LESS_EQUAL,
    GREATER: LESS,
}
_IN_BYTE_ORDER = {"~<~": LESS, "~<=~": LESS_EQUAL, "~>=~": GREATER_EQUAL, "~>~": GREATER}
"""The operators of the pattern operator classes. They compare bytes, as `<` and the others do under COLLATE "C"."""
_INFALLIBLE = (tree.Param, tree.Const, tree.BoolOp, tree.NullTest, tree.BooleanTest, tree.Relabel)
_UNOBSERVABLE = (*_INFALLIBLE, tree.ColumnRef, tree.CollationKey, tree.Coalesce)
_SILENT = frozenset(
    (
        *("now", "current_user", "session_user", "name_text", "text_name"),
        *(
            "i2toi4",
            "int28",
            "int48",
            "int2_numeric",
            "int4_numeric",
            "int8_numeric",
            "i2tod",
            "i4tod",
            "i8tod",
            "ftod",
        ),
    )
)
"""Functions that return session state, and the implicit casts that cannot fail."""
_INTEGERS = frozenset(("int2", "int4", "int8"))
_FLOATS = frozenset(("float4", "float8"))
_ALIKE = _INTEGERS | {"bool", "bytea", "date", "enum", "oid", "text", "time", "timestamp", "timetz", "uuid", "xid8"}
"""The kinds of types whose equal values are identical. Counterexamples are 1.0 and 1.00, or 0 and -0."""
_PADDED = frozenset(("bpchar", "numeric"))
"""The kinds of types whose equal values are identical only if a length or scale is declared."""


class Comparison(NamedTuple):
    """`left` compared with `right` by btree strategy (1 < to 5 >)."""

    strategy: int
    left: Expression
    right: Expression

    def flipped(self) -> Comparison:
        """Return the equivalent comparison with its operands swapped."""
        return Comparison(_FLIPPED[self.strategy], self.right, self.left)


@cache
def _strategies() -> dict[int, int]:
    found: dict[int, int] = {}
    for member in pgdata.amops():
        operator = pgdata.operator_by_oid(member.amopopr)
        if operator is None:
            continue
        if member.amname == "btree":
            found[operator.oprcode] = member.amopstrategy
        else:
            found.setdefault(operator.oprcode, EQUAL)
    for name, strategy in _IN_BYTE_ORDER.items():
        found.update({operator.oprcode: strategy for operator in pgdata.operators_named(name)})
    return found


def strategy_of(proc: int) -> int | None:
    """The btree strategy of a comparison function."""
    return _strategies().get(proc)


@cache
def _inequalities() -> frozenset[int]:
    return frozenset(row.oprcode for row in pgdata.operators_named("<>"))


def is_inequality(proc: int) -> bool:
    """Whether a function implements one of PostgreSQL's built-in `<>` operators."""
    return proc in _inequalities()


def is_discreet(condition: Any) -> bool:
    """Whether a condition is *discreet*: it applies no operation to a column other than a comparison.

    Columns may be compared with each other, or with values that are the same for all rows. Those values can still fail.
    """
    if isinstance(condition, LazyColumn) and condition.args:
        return False
    if isinstance(condition, tree.ColumnRef | LazyColumn) or not walk.has(condition, tree.ColumnRef, tree.Placeholder):
        return not walk.is_volatile(condition)
    match condition:
        case tree.Call(proc=proc, args=args):
            return compares(proc) and all(map(is_discreet, args))
        case tree.ScalarArrayOp(proc=proc, left=left, array=array):
            return compares(proc) and is_discreet(left) and is_discreet(array)
        case tree.RowCompare(left=lefts, right=rights, procs=procs):
            return all(compares(less) for less, _ in procs) and all(map(is_discreet, (*lefts, *rights)))
        case tree.BoolOp(args=args) | tree.ArrayExpr(elements=args, nested=False):
            return all(map(is_discreet, args))
        case tree.Relabel(arg=arg) | tree.CollationKey(arg=arg) | tree.NullTest(arg=arg) | tree.BooleanTest(arg=arg):
            return is_discreet(arg)
    return False


def is_leakproof(condition: Any) -> bool:
    """Whether evaluating a condition on a row reveals only its result, and not even how far the evaluation got."""
    return is_discreet(condition) and not any(observable_parts(condition))


def observable_parts(condition: Any) -> Iterator[Any]:
    """Yield the operations that may fail or have a side effect, in a condition that satisfies `is_discreet`."""
    for part in walk.nodes(condition):
        is_comparison = isinstance(part, tree.Call | tree.ScalarArrayOp) and compares(part.proc)
        if isinstance(part, tree.RowCompare):
            is_comparison = all(compares(less) for less, _ in part.procs)
        is_list = isinstance(part, tree.ArrayExpr) and not part.nested
        if not (is_comparison or is_list or isinstance(part, _UNOBSERVABLE) or is_silent_value(part)):
            yield part


def is_silent_value(part: Any) -> bool:
    """Whether an operation references no columns, and is known to succeed without side effects."""
    if not isinstance(part, tree.Call | tree.LengthCoercion) or walk.references(part):
        return False
    row = pgdata.proc_by_oid(part.proc) if isinstance(part, tree.Call) else None
    return (row is not None and row.prosrc in _SILENT) or constant_of(part) is not None


def distinguishes_equals(condition: Expression, columns: Collection[ColumnId]) -> bool:
    """Whether a condition can distinguish equal values of one of `columns`, as `n::text = '1.0'` does."""
    parts: Sequence[Expression]
    match condition:
        case tree.Call(proc=proc, args=args) if compares(proc):
            parts = args
        case (
            tree.ScalarArrayOp(proc=proc, left=left, array=right) | tree.DistinctTest(proc=proc, left=left, right=right)
        ) if compares(proc):
            parts = left, right
        case tree.BoolOp(args=args):
            parts = args
        case tree.NullTest(arg=arg) | tree.BooleanTest(arg=arg) | Implied(condition=arg):
            parts = (arg,)
        case _:
            used = (node for node in walk.nodes(condition) if isinstance(node, tree.ColumnRef))
            return any(column.column in columns and not _equals_are_identical(column) for column in used)
    return any(distinguishes_equals(part, columns) for part in parts if not isinstance(part, tree.ColumnRef))


def _equals_are_identical(column: tree.ColumnRef) -> bool:
    kind = kind_of(element_of(column.type) or column.type)
    return kind in _ALIKE or (kind in _PADDED and column.typmod >= 0)


def compares(proc: int) -> bool:
    """Whether a function is one of PostgreSQL's built-in comparisons."""
    return strategy_of(proc) is not None or is_inequality(proc)


def arms_of(condition: Expression | Implied) -> list[Expression]:
    """Return the arms of an OR. Any other condition is returned as a single arm."""
    if isinstance(condition, Implied):
        return arms_of(condition.condition)
    if isinstance(condition, tree.BoolOp) and condition.op == "or":
        return [arm for arg in condition.args for arm in arms_of(arg)]
    return [condition]


def as_comparison(condition: Any) -> Comparison | None:
    """`condition` as a comparison, if it is one."""
    if not isinstance(condition, tree.Call) or len(condition.args) != 2:
        return None
    strategy = strategy_of(condition.proc)
    return None if strategy is None else Comparison(strategy, *condition.args)


def is_infallible(node: Any) -> bool:
    """Whether a node cannot raise an error, whatever the values of its arguments."""
    return isinstance(node, _INFALLIBLE) or (isinstance(node, tree.Call) and compares(node.proc))


def without_relabel(expression: Expression) -> Expression:
    """Strip binary-coercible casts from an expression."""
    while isinstance(expression, tree.Relabel):
        expression = expression.arg
    return expression


def without_key(expression: Expression) -> tuple[Expression, str]:
    """Unwrap the sort key of a deterministic collation into (value, collation).

    Any other expression is returned unchanged with the collation "", which means byte order.
    """
    if type(expression) is tree.CollationKey and is_deterministic(expression.order) and not expression.fields:
        return expression.arg, expression.order
    return expression, ""


def same_key(left: int, right: int) -> bool:
    """Whether equal values of the two types have equal keys and hashes, and the keys sort in the same order."""
    if left == right:
        return True
    if are_mixed(left, right):  # the instant that a local time denotes depends on the session's time zone
        return False
    one, other = kind_of(left), kind_of(right)
    if not one or not other:
        element, other_element = element_of(left), element_of(right)
        return bool(element and other_element) and same_key(element, other_element)
    return one == other or {one, other} <= _INTEGERS or {one, other} <= _FLOATS


def with_same_hash(comparison: Comparison) -> Comparison | None:
    """Rewrite a comparison so that SQL equality matches Python equality of the sort keys, as hashing requires.

    Returns None if the types do not allow that.
    """
    strategy, left, right = comparison
    if are_mixed(left.type, right.type):
        if is_later(left.type, right.type):
            return Comparison(strategy, left, counterpart(right, left.type, "same"))
        return Comparison(strategy, counterpart(left, right.type, "same"), right)
    return comparison if same_key(left.type, right.type) else None


def equal_pairs(
    conditions: Sequence[Expression], left: set[ColumnId], right: set[ColumnId]
) -> tuple[list[tuple[Expression, Expression]], list[Expression]]:
    """Split conditions into equijoin pairs of (left, right) expressions, and the remaining conditions."""
    pairs: list[tuple[Expression, Expression]] = []
    rest: list[Expression] = []
    for condition in conditions:
        comparison = as_comparison(condition)
        if (
            comparison is not None
            and comparison.strategy == EQUAL
            and not walk.is_volatile(condition)
            and (comparison := with_same_hash(comparison)) is not None
        ):
            one = walk.references(comparison.left) & (left | right)
            other = walk.references(comparison.right) & (left | right)
            if one and other and one <= left and other <= right:
                pairs.append((comparison.left, comparison.right))
                continue
            if one and other and one <= right and other <= left:
                pairs.append((comparison.right, comparison.left))
                continue
        rest.append(condition)
    return pairs, rest
