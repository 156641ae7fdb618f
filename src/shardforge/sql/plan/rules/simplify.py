"""Simplifies the COALESCE, CASE and boolean tests that prevent an index from being used for a comparison.

    (a = 1) = true, (a = 1) IS TRUE, NOT (a <> 1)   ->   a = 1
    a = NULL, a IN (NULL), a = ANY (NULL)           ->   NULL
    a = coalesce(7, a)                              ->   a = 7
    a = coalesce($1, a)                             ->   a IS NOT NULL AND ($1 IS NULL OR a = $1)
    CASE WHEN $1 THEN a = 1 ELSE b = 2 END          ->   ($1 IS NOT TRUE OR a = 1) AND ($1 OR b = 2)

PostgreSQL plans for specific parameter values, but here one plan serves all values. So a CASE or COALESCE that
parameters decide (a *choice*) becomes *optional filters*: ORs whose first arms test only parameters. Each outcome of
those gets its own plan (`guards`). An OR is evaluated from left to right, so a branch that is not taken still
raises no error.

Each result is true for the same rows as the original, but may be NULL where the original was false. The rule therefore
rewrites only conditions.

Source: PostgreSQL 15, eval_const_expressions_mutator (src/backend/optimizer/util/clauses.c).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import cached_property, partial
from itertools import takewhile
from operator import is_not
from typing import Any, Final, NamedTuple

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.pgdata import GREATER, LESS
from shardforge.sql.plan.comparisons import arms_of, as_comparison, is_discreet, without_key, without_relabel
from shardforge.sql.plan.constants import constant_of
from shardforge.sql.plan.lazy import LazyColumn
from shardforge.sql.plan.logical import Relation, is_always_null, is_computed, is_repeatable, rejects_null
from shardforge.sql.plan.paths.indexed import stored, texts_of
from shardforge.sql.plan.rules.common_arms import factored
from shardforge.sql.plan.rules.negation import may_narrow, negated
from shardforge.sql.types import oids

_TRUE: Final = tree.Const(True, oids.BOOL)
_NULL: Final = tree.Const(None, oids.BOOL)
_BOOLEQ: Final = 60
_BOOLNE: Final = 84
_ARMS_MAX: Final = 16
"""A longer CASE or COALESCE is left unchanged, because each arm would add a level of recursion."""
_CHOICES_MAX: Final = 4
"""The maximum nesting depth of parameter-dependent choices. Each level may double the conditions."""
_CHOOSING_ARMS_MAX: Final = 2
"""The maximum number of arms of one OR that contain a choice. Each doubles the copies of the whole OR."""
_INDEX_BLOCKING_NODES: Final = frozenset((tree.Case, tree.Coalesce, tree.BooleanTest))
_LEAVES: Final = (tree.ColumnRef, tree.Const, tree.Param)


class _Choice(NamedTuple):
    """An expression as `CASE WHEN test THEN then ELSE otherwise END`, whose test is known before a row is read."""

    test: Expression
    then: Expression
    otherwise: Expression

    def within(self, around: Callable[[Expression], Expression]) -> _Choice:
        return _Choice(self.test, around(self.then), around(self.otherwise))


def simplify_conditions(relation: Relation, catalog: CatalogSnapshot) -> Relation:
    """Simplify every filter and join condition in a relation."""
    if not any(map(_may_block_index, walk.nodes(relation))):
        return relation
    indexed, changed = _Indexed(relation, catalog), {}
    for node in walk.nodes(relation):
        if (type(node) is tree.Filter or type(node) is tree.Join) and node.condition is not None:
            condition = _simplified(node.condition, indexed)
            if condition is not node.condition:
                changed[id(node)] = node, condition
    if not changed:
        return relation

    def change(node: Any) -> Any:
        if id(node) not in changed:
            return None
        return walk.transformed(replace(node, condition=changed[id(node)][1]), change)

    return walk.transformed(relation, change)


def _may_block_index(node: Any) -> bool:
    kind = type(node)
    if kind is tree.Call:
        return node.proc in (_BOOLEQ, _BOOLNE)
    if kind is tree.Const:
        return node.value is None
    return kind in _INDEX_BLOCKING_NODES or (kind is tree.BoolOp and node.op == "not")


def _simplified(condition: Expression, indexed: _Indexed) -> Expression:
    """Simplify a condition. Returns the same object if nothing changes."""
    parts = walk.conjuncts(condition)
    result: list[Expression] = []
    is_changed = False
    for part in parts:
        simple = list(_expand_choices(_simplify_static(part), (), result))
        if (len(simple) == 1 and simple[0] is part) or walk.has(part, LazyColumn) or indexed.has_part_of(part):
            result.append(part)
        else:
            result += simple
            is_changed = True
    return (walk.conjunction(result) or _TRUE) if is_changed else condition


# ---------------------------------------------------------------- booleans and constants


def _simplify_static(condition: Expression) -> Expression:
    """Apply the simplifications that hold for all parameter values. Returns the same object if there are none."""
    yield_point()
    if type(condition) is not tree.Const and is_always_null(condition) and not walk.is_volatile(condition):
        return _NULL
    match condition:
        case tree.BoolOp(op="not", args=(arg,)):
            opposite = negated(_without_boolean(arg))
            return condition if opposite == condition else _simplify_static(opposite)
        case tree.BoolOp(op=op, args=args):
            simple = tuple(map(_simplify_static, args))
            if op == "and" and any(map(is_not, args, simple)):
                # In a nested AND, a NULL operand does not stop evaluation, but false does. An operand must therefore
                # keep its exact value unless the later ones are mere comparisons.
                last = max((at for at, part in enumerate(simple) if not is_discreet(part)), default=0)
                simple = (*map(_simplify_exactly, args[:last]), *simple[last:])
            return replace(condition, args=simple) if any(map(is_not, args, simple)) else condition
        case tree.BooleanTest(arg=arg, test="true" | "false" as test, negated=False) if is_computed(arg):
            return _unless_guarding(arg if test == "true" else tree.BoolOp("not", (arg,)), condition)
        case (
            tree.Coalesce(args=(arg, tree.Const(value=False)))
            | tree.Case(whens=((arg, tree.Const(value=True)),), otherwise=tree.Const(value=False) | None, subject=None)
        ):
            return _unless_guarding(arg, condition)
    if (inner := _without_boolean(condition)) is not condition:
        return _simplify_static(inner)
    choice = _choice(condition)
    known = None if choice is None else constant_of(choice.test)
    if choice is None or known is None:
        return condition
    return _branch(choice.then if known.value else choice.otherwise)


def _simplify_exactly(condition: Expression) -> Expression:
    """Apply the simplifications that do not turn false into NULL. Returns the same object if there are none."""
    simple = _without_boolean(condition)
    if isinstance(simple, tree.BoolOp) and simple.op == "not":
        simple = negated(_without_boolean(simple.args[0]))
    return condition if simple == condition else simple


def _branch(condition: Expression) -> Expression:
    """Simplify one side of a choice.

    `a = coalesce($1, a)` leaves `a = a` on the side where $1 is NULL, which becomes `a IS NOT NULL`.
    """
    comparison = as_comparison(condition)
    if comparison is not None and comparison.strategy not in (LESS, GREATER):
        left, right = (without_relabel(without_key(side)[0]) for side in (comparison.left, comparison.right))
        if isinstance(left, tree.ColumnRef) and left == right and comparison.left.type == comparison.right.type:
            return tree.NullTest(left, negated=True)
    return _simplify_static(condition)


def _without_boolean(condition: Expression) -> Expression:
    """Rewrite `x = true` to `x`, and `x = false` to NOT `x`. On a plain column, an index can use it unchanged."""
    sides = _match_boolean_comparison(condition)
    if sides is None or not isinstance(sides[1], tree.Const) or sides[1].value is None:
        return condition
    value = _without_boolean(sides[0])
    return value if sides[1].value is sides[2] else tree.BoolOp("not", (value,))


def _match_boolean_comparison(condition: Expression) -> tuple[Expression, Expression, bool] | None:
    """Match a computed boolean that is compared with a constant or a parameter.

    Returns (computed operand, other operand, whether the operator is `=` rather than `<>`).
    """
    if type(condition) is tree.Call and condition.proc in (_BOOLEQ, _BOOLNE):
        for value, given in (condition.args, condition.args[::-1]):
            if is_computed(value) and _is_given(given) and not _is_given(value):
                return value, given, condition.proc == _BOOLEQ
    return None


def _unless_guarding(inner: Expression, whole: Expression) -> Expression:
    """Simplify `inner`, or return `whole` if it would be split into parts of which one may prevent another's error.

    PostgreSQL keeps `whole` intact, so it never reorders those parts.
    """
    simple = _simplify_static(inner)
    parts = [part for conjunct in walk.conjuncts(simple) for part in factored(conjunct)]
    return simple if len(parts) == 1 or all(map(is_discreet, parts)) else whole


# ---------------------------------------------------------------- choices


def _choice(condition: Expression) -> _Choice | None:
    """Find a choice in a condition itself, or in one of its operands."""
    if type(condition) is tree.Call:
        if condition.proc >= FIRST_USER_OID or condition.spread:
            return None
        operands = condition.args
    elif type(condition) is tree.ScalarArrayOp:
        operands = (condition.left, condition.array)
    else:
        return _own_choice(condition)
    for position, operand in enumerate(operands):
        found = _operand_choice(operand)
        # An index can use a row-independent value as it is. A subquery must not be duplicated.
        if found is not None and walk.references(operand) and not walk.has(condition, tree.Subquery):
            return found.within(partial(_with_operand, condition, position))
    return None


def _with_operand(condition: tree.Call | tree.ScalarArrayOp, position: int, value: Expression) -> Expression:
    if isinstance(condition, tree.Call):
        return replace(condition, args=(*condition.args[:position], value, *condition.args[position + 1 :]))
    return replace(condition, array=value) if position else replace(condition, left=value)


def _operand_choice(value: Expression) -> _Choice | None:
    """Find a choice in a value, including under casts."""
    match value:
        case tree.ColumnRef() | tree.Param() | tree.Const():
            return None
        case tree.Relabel(arg=arg) | tree.CollationKey(arg=arg):
            found = _operand_choice(arg)
            return None if found is None else found.within(lambda inner: replace(value, arg=inner))
        case tree.Call(args=(arg,), volatile="i") if value.proc < FIRST_USER_OID:
            found = _operand_choice(arg)
            return None if found is None else found.within(lambda inner: replace(value, args=(inner,)))
    return _own_choice(value)


def _own_choice(value: Expression) -> _Choice | None:
    match value:
        case tree.Coalesce(args=args) if 1 < len(args) <= _ARMS_MAX and _is_given(args[0]):
            rest = replace(value, args=args[1:]) if len(args) > 2 else args[1]
            return _Choice(tree.NullTest(args[0], negated=True), args[0], rest)
        case tree.Case(whens=whens, subject=None) if len(whens) <= _ARMS_MAX and _is_given(whens[0][0]):
            last = value.otherwise or tree.Const(None, value.type, value.typmod)
            return _Choice(*whens[0], replace(value, whens=whens[1:]) if len(whens) > 1 else last)
    return None


def _is_given(value: Expression) -> bool:
    """Whether a value depends only on constants and parameters."""
    return not any(
        isinstance(node, tree.ColumnRef | tree.Subquery | tree.DomainCast | LazyColumn)
        or (isinstance(node, tree.Call) and node.volatile != "i")
        or getattr(node, "proc", 0) >= FIRST_USER_OID
        for node in walk.nodes(value)
    )


def _boolean_choice(condition: Expression) -> _Choice | None:
    """Treat `(a = 1) = $1` as a choice. The operand is duplicated, so it must have no side effects."""
    sides = _match_boolean_comparison(condition)
    if sides is None or not is_repeatable(sides[0]) or walk.has(sides[0], tree.Subquery):
        return None
    value, given, is_equal = sides
    then, otherwise = (value, negated(value)) if is_equal else (negated(value), value)
    if not may_narrow(then) and not may_narrow(otherwise):
        return None
    return _Choice(given, then, tree.Case(((tree.NullTest(given, negated=True), otherwise),), None, oids.BOOL))


# ---------------------------------------------------------------- optional filters


def _expand_choices(
    condition: Expression, unless: tuple[Expression, ...], before: list[Expression], depth: int = 0
) -> Iterator[Expression]:
    """Yield conditions whose conjunction equals `condition` OR any of `unless`.

    `before` are the conditions that are evaluated before `condition`.
    """
    parts, unchanged = walk.conjuncts(condition), []
    for part in parts:
        arms = arms_of(part)
        given = list(takewhile(_is_given, arms[:-1]))
        choice = _choice_among(arms[len(given) :]) if depth < _CHOICES_MAX else None
        if choice is None or (not unless and _may_join(part)):
            unchanged.append(part)
            continue
        # A scan evaluates the test before any other condition. If the test can fail, repeat the earlier conditions on
        # parameters in front of it, because they may have prevented that error.
        sparing = [_fails(one) for one in (*before, *unchanged) if _is_given(one)] if _may_fail(given, choice) else []
        yield from _optional_filter(unless, unchanged)
        before, unchanged = [*before, *unchanged], []
        yield from _sides(choice, (*unless, *sparing, *given), before, depth + 1)
    yield from _optional_filter(unless, unchanged)


def _may_fail(given: list[Expression], choice: _Choice) -> bool:
    return walk.has((*given, choice.test), tree.Call, tree.IoCast, tree.LengthCoercion, tree.ArrayCast)


def _choice_among(arms: list[Expression]) -> _Choice | None:
    """Find a choice in one arm of an OR, and copy the other arms into both of its sides."""
    if len(arms) == 1:
        return _choice(arms[0]) or _boolean_choice(arms[0])
    if len(arms) > _ARMS_MAX or walk.has(tuple(arms), tree.Subquery) or walk.is_volatile(tuple(arms)):
        return None
    choices = [(position, found) for position, arm in enumerate(arms) if (found := _choice(arm)) is not None]
    if len(choices) > _CHOOSING_ARMS_MAX:
        return None
    for position, found in choices:
        # The test would be evaluated before the arms to its left, which might have short-circuited it.
        if not (position and _may_fail([], found)):
            return found.within(partial(_with_arm, arms, position))
    return None


def _with_arm(arms: list[Expression], position: int, arm: Expression) -> Expression:
    return tree.BoolOp("or", (*arms[:position], _branch(arm), *arms[position + 1 :]))


def _may_join(condition: Expression) -> bool:
    """Whether a condition compares columns with other columns. A join can hash or look these up only outside an OR."""
    match condition:
        case tree.Call(args=(one, other)) | tree.ScalarArrayOp(left=one, array=other):
            ours, theirs = walk.references(one), walk.references(other)
            return bool(ours and theirs) and ours.isdisjoint(theirs)
    return False


def _sides(
    choice: _Choice, unless: tuple[Expression, ...], before: list[Expression], depth: int
) -> Iterator[Expression]:
    then, otherwise = _branch(choice.then), _branch(choice.otherwise)
    match otherwise:
        case tree.NullTest(arg=tree.ColumnRef(column=column), negated=True, row=False) if rejects_null(then, {column}):
            yield from _optional_filter(unless, [otherwise])  # it holds on both sides, so it needs no separate plan
            otherwise = _TRUE
    yield from _expand_choices(then, (*unless, _fails(choice.test)), before, depth)
    yield from _expand_choices(otherwise, (*unless, choice.test), before, depth)


def _fails(test: Expression) -> Expression:
    """`test` IS NOT TRUE."""
    if isinstance(test, tree.NullTest) and not test.row:
        return negated(test)
    return tree.BooleanTest(test, "true", negated=True)


def _optional_filter(unless: tuple[Expression, ...], conditions: list[Expression]) -> Iterator[Expression]:
    """Combine the conditions into one optional filter, so that an index can use them together."""
    if not unless:
        yield from conditions
    elif (condition := walk.conjunction([one for one in conditions if not _is_true(one)])) is not None:
        yield tree.BoolOp("or", (*unless, condition))


def _is_true(condition: Expression) -> bool:
    return isinstance(condition, tree.Const) and condition.value is True


# ---------------------------------------------------------------- indexes over such conditions


class _Indexed:
    """The index expressions and predicates that this rule would rewrite.

    A condition that may match one of them is left unchanged, because it could otherwise no longer use that index.
    """

    def __init__(self, relation: Relation, catalog: CatalogSnapshot) -> None:
        self._relation, self._catalog = relation, catalog

    def has_part_of(self, condition: Expression) -> bool:
        """Whether a part of a condition may match one of them."""
        return any(_form(node) in self._forms for node in walk.nodes(condition)) if self._forms else False

    @cached_property
    def _forms(self) -> set[tuple[object, ...]]:
        tables = {node.table.id: node.table for node in walk.nodes(self._relation) if isinstance(node, tree.Scan)}
        found: set[tuple[object, ...]] = set()
        for table in tables.values():
            predicates = {index.predicate for index in table.indexes}
            for text in texts_of(table):
                for part in walk.conjuncts(stored(table, text, self._catalog)):
                    is_chosen = walk.has(part, tree.Case, tree.Coalesce)
                    is_flag = text not in predicates and part.type == oids.BOOL
                    if is_flag or is_chosen or _simplify_static(part) is not part:
                        found.update(map(_form, (part, *arms_of(part))))
        return found


def _form(value: Any) -> tuple[object, ...]:
    """Return an expression's shape without columns, which views rename, and values, which may be parameterized."""
    nodes = (node for node in walk.nodes(value) if not isinstance(node, _LEAVES))
    return tuple((type(node), getattr(node, "proc", None), getattr(node, "op", None)) for node in nodes)
