"""Plans a statement for one outcome of its *guards*, the conditions on its parameters that a plan may rely on.

    state = $1, with a partial index WHERE state = 'ready'    the index is usable if $1 = 'ready'
    name LIKE $1                                              a range is usable if $1 has a prefix
    name LIKE $1, in a join                                   it is `name IS NOT NULL` if $1 is '%'
    $1 IS NULL OR a = $1, an *optional filter*                it is `a = $1` if $1 is not NULL, and otherwise true
    a = $1 OR b = $2                                          it is `b = $2` if $1 is NULL
    ORDER BY CASE WHEN $1 THEN a END                          an index on `a` provides the order if $1 is true

An outcome changes how many rows a scan returns, and with that every choice above the scan. So no plan is built for both
outcomes. The planner asks `Guards` about each guard, and leaves out whatever needs one that is not known to be true.
That plan is valid for any values, and lists those guards as *open*. An execution in which some of them are true gets a
*variant*: the statement planned again with that knowledge (`session/preparing/variants.py`). A variant may have further
open guards, as when an optional filter turns out to match a partial index.

A guard that needs an outer row, a subquery or a user's function has no value before the statement runs. It stays in the
plan, as a `nodes.Branch`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from operator import is_
from typing import Any, Final, NamedTuple

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.partition_maps import Kept
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.plan import nodes
from shardforge.sql.plan.counterpart import Counterpart
from shardforge.sql.plan.logical import Relation, strict_parameters
from shardforge.sql.plan.paths.implication import FALSE, TRUE, decided
from shardforge.sql.plan.paths.prefixes import universal_guard
from shardforge.sql.types import oids

GUARDS_MAX: Final = 60
"""The maximum number of guards that select a statement's variant. Any others stay in the plan."""
_NULLS_MAX: Final = 16
"""The maximum number of parameters that are tested for NULL. More come from a list of keys, and then none is tested."""
_OF_A_RUN: Final = (tree.ColumnRef, tree.Subquery, tree.Placeholder, tree.ListedRows, tree.RowFact, tree.DomainCast)
"""Expression types that need a row or can run a query, and so cannot be evaluated in advance."""
_TIMES: Final = (oids.DATE, oids.TIMESTAMP, oids.TIMESTAMPTZ, oids.INTERVAL)


class Known(NamedTuple):
    """The guards whose values a variant is planned for."""

    true: tuple[Expression, ...] = ()
    false: tuple[Expression, ...] = ()
    outcomes: tuple[int, ...] = ()
    """The outcomes that lead from the statement's first plan to the variant."""


NOTHING_KNOWN: Final = Known()


class Lineage:
    """An identity that a plan shares with its copies for other tenants."""


@dataclass(frozen=True, slots=True, eq=False)
class OpenGuards:
    """The open guards of a plan, and the planner's input for its variants.

    An *outcome* is a number whose bit n is set if guard n is true.
    """

    guards: tuple[Expression, ...]
    known: Known
    bound: tree.BoundStatement
    changed: Mapping[int, Kept] | None
    lineage: Lineage

    def given(self, outcome: int) -> Known:
        """Return what is known in an execution with this outcome."""
        true = [guard for bit, guard in enumerate(self.guards) if outcome >> bit & 1]
        false = [guard for bit, guard in enumerate(self.guards) if not outcome >> bit & 1]
        return Known((*self.known.true, *true), (*self.known.false, *false), (*self.known.outcomes, outcome))


class Guards:
    """Answers the planner's questions about the guards of one statement, and collects the open ones."""

    def __init__(self, statement: tree.BoundStatement, known: Known) -> None:
        self._statement, self._known = statement, known
        self.open: list[Expression] = []
        self._nulls: dict[int, Expression] = {}
        """The guards for `open_nulls`, by the index of their parameter."""

    def settled(self, guard: Expression) -> Expression:
        """Return TRUE if the plan may rely on a guard, FALSE if not, or the guard if the plan must test it itself."""
        known = self._known
        if guard is TRUE or guard in known.true:
            return TRUE
        if guard is FALSE or guard in known.false or guard in self.open:
            return FALSE
        if len(known.true) + len(known.false) + len(self.open) >= GUARDS_MAX or not self.is_early(guard):
            return guard
        self.open.append(guard)
        return FALSE

    def is_null(self, condition: Expression) -> bool:
        """Whether a parameter that is known to be NULL makes a condition NULL."""
        for param in strict_parameters(condition):
            guard = tree.BooleanTest(tree.NullTest(param, negated=False), "true", negated=False)
            if guard in self._known.true:
                return True
            if not param.expected:  # a list of literals is never NULL
                self._nulls[param.index] = guard
        return False

    def open_nulls(self, root: nodes.Node) -> None:
        """Open the guards that `is_null` has met, unless the plan reads only single rows anyway.

        NULLs are rare, so these guards get only the places that the others have left.
        """
        if not 0 < len(self._nulls) <= _NULLS_MAX:
            return
        if any(isinstance(node, nodes.TableScan) and not node.access.point for node in nodes.all_below(root)):
            for guard in self._nulls.values():
                self.settled(guard)

    def is_early(self, condition: Expression) -> bool:
        """Whether a condition can be evaluated before the statement runs, and keeps that value until its end."""
        if walk.references(condition) or walk.is_volatile(condition):
            return False
        parts = [part for part in walk.nodes(condition) if type(part) is not tree.Placeholder]  # of an array's cast
        if not all(can_evaluate_early(part) and getattr(part, "proc", 0) < FIRST_USER_OID for part in parts):
            return False
        return not any(map(may_read_settings, parts)) or self._keeps_settings

    @cached_property
    def has_joins(self) -> bool:
        """Whether the statement has a join, or a subquery that may become one."""
        return walk.has(self._statement, tree.Join, tree.Subquery)

    @cached_property
    def _keeps_settings(self) -> bool:
        return not any(map(may_change_settings, walk.nodes(self._statement)))


def can_evaluate_early(part: object) -> bool:
    """Whether a node of an expression can be evaluated before its statement runs, given its arguments."""
    if isinstance(part, tree.Call) and part.volatile != "i":
        return not part.retset and (part.type in _TIMES or part.name == "current_setting")
    return not isinstance(part, _OF_A_RUN)


def may_read_settings(part: object) -> bool:
    """Whether the value of an expression's node may depend on a session setting."""
    if isinstance(part, tree.Call):
        is_now = part.type == oids.TIMESTAMPTZ and not part.args
        return part.volatile != "i" and not is_now
    return isinstance(part, (tree.IoCast, Counterpart))


def may_change_settings(part: object) -> bool:
    """Whether a node of a statement may change a session setting."""
    if isinstance(part, (tree.Insert, tree.Update, tree.Delete)):
        return bool(part.table.triggers)
    return isinstance(part, tree.Call) and (part.name == "set_config" or part.proc >= FIRST_USER_OID)


# ---------------------------------------------------------------- optional filters


def without_decided_arms(relation: Relation, guards: Guards) -> Relation:
    """Simplify each OR in the conditions of a relation by what is known about its row-independent parts."""
    changed: dict[int, list[Expression]] = {}
    for node in walk.nodes(relation):
        if type(node) is tree.Filter or type(node) is tree.Join:
            parts = walk.conjuncts(node.condition)
            reduced = [_reduced(one, guards) if _may_gain(node, one, guards) else one for one in parts]
            reduced = [_unless_universal(one, guards) for one in reduced]
            if not all(map(is_, reduced, parts)):
                changed[id(node)] = [one for part in reduced if part is not TRUE for one in walk.conjuncts(part)]

    def change(node: Any) -> Any:
        if id(node) not in changed:
            return None
        rest = walk.conjunction(changed[id(node)])
        if rest is None and type(node) is tree.Filter:
            return walk.transformed(node.input, change)
        if type(node) is tree.Join and node.kind in ("left", "anti") and FALSE in changed[id(node)]:
            node = replace(node, right=tree.Filter(node.right, FALSE))  # conditions may already have been pushed down
        return walk.transformed(replace(node, condition=rest or TRUE), change)

    return walk.transformed(relation, change) if changed else relation


def _may_gain(node: tree.Filter | tree.Join, conjunct: Expression, guards: Guards) -> bool:
    """Whether a variant could do better with a conjunct than a plan for all values.

    A conjunct without columns is evaluated once in any case. One that a NULL parameter makes false ends its scan,
    filter or join at once (`Operator.lacks_parameters`), unless the join also returns the rows without a match.
    """
    if _is_junction(conjunct):
        return not guards.is_early(conjunct)
    return isinstance(node, tree.Join) and node.kind in ("left", "right", "anti") and len(walk.references(conjunct)) > 1


def _unless_universal(conjunct: Expression, guards: Guards) -> Expression:
    """Replace a LIKE whose pattern is known to match everything, because it would attract a join to its table."""
    guard = universal_guard(conjunct)
    if (
        guard is None
        or not guards.has_joins
        or not guards.is_early(guard)
        or guards.settled(decided(guard)) is not TRUE
    ):
        return conjunct
    assert isinstance(conjunct, tree.Call), "only a call has a pattern"
    return tree.NullTest(conjunct.args[0], negated=True)


def with_decided_orders(relation: Relation, guards: Guards) -> Relation:
    """Replace each CASE in an ORDER BY by the branch that the parameters choose, if that is known."""
    changed: dict[int, Expression] = {}
    for node in walk.nodes(relation):
        if type(node) is tree.Sort and type(node.input) is tree.Project:
            for column, value in node.input.outputs:
                is_key = type(value) is tree.Case and column in walk.references(node.keys)
                if is_key and (chosen := _chosen(value, guards)) is not value:
                    changed[id(value)] = chosen
    return walk.replaced(relation, changed) if changed else relation


def _chosen(value: Expression, guards: Guards) -> Expression:
    """Return the branch of a CASE that is known to be taken, or the same object."""
    if not isinstance(value, tree.Case) or value.subject is not None or not walk.references(value):
        return value
    if not all(guards.is_early(when) for when, _ in value.whens):
        return value
    tests = [_reduced(when, guards) for when, _ in value.whens]  # opens all guards, so that one variant suffices
    for test, (_, then) in zip(tests, value.whens, strict=True):
        if test is not FALSE:
            return _chosen(then, guards) if test is TRUE else value
    return tree.Const(None, value.type, value.typmod) if value.otherwise is None else _chosen(value.otherwise, guards)


def _is_junction(condition: Expression) -> bool:
    return type(condition) is tree.BoolOp and condition.op != "not"


def _reduced(condition: Expression, guards: Guards) -> Expression:
    """Simplify a condition, where NULL counts as false. Returns the same object if nothing is known about it."""
    if guards.is_early(condition):
        is_true, is_not_true = (
            guards.settled(decided(tree.BooleanTest(condition, "true", negated=negated))) for negated in (False, True)
        )
        return TRUE if is_true is TRUE else FALSE if is_not_true is TRUE else condition
    if not (isinstance(condition, tree.BoolOp) and _is_junction(condition)):
        return FALSE if guards.is_null(condition) else condition
    args = [_reduced(arg, guards) for arg in condition.args]
    if all(map(is_, args, condition.args)):
        return condition
    deciding, neutral = (TRUE, FALSE) if condition.op == "or" else (FALSE, TRUE)
    if any(arg is deciding for arg in args):
        return deciding
    rest = tuple([arg for arg in args if arg is not neutral])
    return neutral if not rest else rest[0] if len(rest) == 1 else replace(condition, args=rest)
