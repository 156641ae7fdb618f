"""Uses one dictionary lookup to evaluate many conditions that compare the same expressions with different constants.

    CASE WHEN id = 1 THEN ... WHEN id = 2 THEN ...    an ORM's bulk update
    (a, b) IN ((1, 2), (3, 4), ...)                   a bulk fetch by composite key, which is bound as an OR

Such a statement has one condition per row, so testing the conditions in sequence would take quadratic time. The
compared expressions (`id`, or `a` and `b`) are called *subjects*.
"""

from __future__ import annotations

import operator
from collections.abc import Sequence
from itertools import chain
from typing import Any, Final, NamedTuple

from shardforge import limits
from shardforge.scheduler.yielding import each
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.execute.expressions import common_forms
from shardforge.sql.execute.expressions.calls import implementation_for
from shardforge.sql.execute.expressions.core import Function, Layout, cached_per_run, compile_expression
from shardforge.sql.execute.expressions.dependence import Dependence
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.plan.comparisons import strategy_of, without_relabel
from shardforge.sql.plan.lazy import is_delicate

CONDITIONS_MIN: Final = limits.declare(__name__, "CONDITIONS_MIN", 8, small=2)
"""With fewer conditions than this, testing them in sequence is faster than building a dictionary."""
NONE_TRUE: Final = -1
"""The result when all conditions are false."""
UNKNOWN: Final = -2
"""The result when no condition is true and at least one is NULL."""

_Key = tuple[Any, ...]


class _Keys(NamedTuple):
    """The values that the conditions compare against, in one execution."""

    places: dict[_Key, int]
    """The index of the first condition for each key that has no NULL."""
    with_nulls: list[_Key]


def first_true(conditions: Sequence[Expression], layout: Layout) -> Function | None:
    """Return a function from (row, ctx) to the index of the first true condition, NONE_TRUE or UNKNOWN.

    Returns None unless there are many conditions, and they differ only in constants and parameters.
    """
    if len(conditions) < CONDITIONS_MIN or (first := _sides(conditions[0])) is None or not _are_steady(first[0]):
        return None
    comparands: list[list[Expression]] = []
    for condition in each(conditions):
        sides = _sides(condition)
        if sides is None or sides[0] != first[0]:
            return None
        comparands.append(sides[1])
    subjects = [compile_expression(subject, layout) for subject in first[0]]
    keys_of_run = _keys_function(comparands)

    def find(row: Any, ctx: Any) -> int:
        keys: _Keys = keys_of_run(row, ctx)
        key = tuple([subject(row, ctx) for subject in subjects])
        index = keys.places.get(key)
        if index is not None:
            return index
        if None not in key and not keys.with_nulls:
            return NONE_TRUE
        others = chain(each(keys.with_nulls), each(keys.places) if None in key else ())
        return UNKNOWN if any(may_equal(key, other) for other in others) else NONE_TRUE

    return find


def _sides(condition: Expression) -> tuple[list[Expression], list[Expression]] | None:
    """Return the left and right sides of an AND of equalities, if all right sides are constants or parameters."""
    lefts: list[Expression] = []
    rights: list[Expression] = []
    for part in walk.conjuncts(condition):
        if not isinstance(part, tree.Call) or part.proc >= FIRST_USER_OID or strategy_of(part.proc) != EQUAL:
            return None
        left, right = part.args[0], without_relabel(part.args[1])
        if not isinstance(right, tree.Const | tree.Param) or implementation_for(part).call is not operator.eq:
            return None
        lefts.append(left)
        rights.append(right)
    return lefts, rights


def _are_steady(subjects: list[Expression]) -> bool:
    """Whether it is safe to evaluate every subject exactly once per row.

    The first must have no side effects. The others must be plain columns, because the AND might have skipped them.
    """
    first, *later = subjects
    return not is_delicate(first) and all(isinstance(without_relabel(one), tree.ColumnRef) for one in later)


def _keys_function(comparands: list[list[Expression]]) -> Function:
    """Return a function from (row, ctx) to the `_Keys`. They are built now if constant, otherwise once per run."""
    functions = [[compile_expression(value, {}) for value in values] for values in comparands]

    def keys(row: Any, ctx: Any) -> _Keys:
        result = _Keys({}, [])
        for index, values in enumerate(each(functions)):
            key = tuple([value(row, ctx) for value in values])
            if None in key:
                result.with_nulls.append(key)
            else:
                result.places.setdefault(key, index)
        return result

    if any(isinstance(value, tree.Param) for values in each(comparands) for value in values):
        return cached_per_run(keys, Dependence.PARAMETERS)
    return common_forms.constant(keys((), None))


def may_equal(one: _Key, other: _Key) -> bool:
    """Whether the keys are equal in every position where neither is NULL."""
    return all(ours is None or theirs is None or ours == theirs for ours, theirs in zip(one, other, strict=True))
