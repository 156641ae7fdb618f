"""Factors out the conditions that all arms of an OR have in common, so that a join or an index can use them.

(a.id = b.id AND a.x = 1) OR (a.id = b.id AND a.y = 2)   ->   a.id = b.id AND (a.x = 1 OR a.y = 2)

As in PostgreSQL, a common condition is then no longer guarded by the rest of its arm, except for the conditions that
`split_or` copies to its table. The copy of a user's function is not evaluated, so what follows one stays in its arm.

Copies of a subquery have their own column ids, and their literals have become separate parameters. They are factored
out in a variant of the plan, whose guard tests that those parameters are equal.

Source: PostgreSQL 15, process_duplicate_ors (src/backend/optimizer/prep/prepqual.c).
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from shardforge.encoding.storedtypes import element_of
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.equality import same
from shardforge.sql.bind.tree import Expression
from shardforge.sql.plan.comparisons import arms_of, is_discreet
from shardforge.sql.plan.guards import Guards
from shardforge.sql.plan.lazy import is_delicate
from shardforge.sql.plan.logical import Relation, is_repeatable, with_inputs
from shardforge.sql.plan.paths.implication import TRUE
from shardforge.sql.types import oids

_EQUALITIES: Final = {
    oids.BOOL: 60,
    oids.INT2: 63,
    oids.INT4: 65,
    oids.INT8: 467,
    oids.TEXT: 67,
    oids.VARCHAR: 67,
    oids.DATE: 1086,
    oids.TIMESTAMP: 2052,
    oids.TIMESTAMPTZ: 1152,
    oids.UUID: 2956,
}
"""The equality functions of the types whose equal values no expression can tell apart."""
_ARRAY_EQUALITY: Final = 744


def factor_or(relation: Relation) -> Relation:
    """Factor the ORs in every filter and join condition."""
    relation = with_inputs(relation, factor_or)
    if not isinstance(relation, tree.Filter | tree.Join):
        return relation
    before = walk.conjuncts(relation.condition)
    after = [part for condition in before for part in factored(condition)]
    condition = walk.conjunction(after)
    return relation if after == before or condition is None else replace(relation, condition=condition)


def factored(condition: Expression) -> list[Expression]:
    """Return conjuncts that are equivalent to a condition."""
    first, *others = arms = [walk.conjuncts(arm) for arm in arms_of(condition)]
    common = [part for part in first if others and all(part in arm for arm in others) and is_repeatable(part)]
    if not all(map(is_discreet, common)) and any(_has_delicate_guard(arm, common) for arm in arms):
        common = list(filter(is_discreet, common))
    if not common:
        return [condition]
    rests = [walk.conjunction([part for part in arm if part not in common]) for arm in arms]
    remaining = tuple(rest for rest in rests if rest is not None)
    return common if len(remaining) < len(rests) else [*common, tree.BoolOp("or", remaining)]


def _has_delicate_guard(arm: list[Expression], common: list[Expression]) -> bool:
    """Whether a user's function or a subquery precedes a common condition that may fail."""
    last = max(at for at, part in enumerate(arm) if part in common and not is_discreet(part))
    return is_delicate(arm[:last])


def factor_subqueries(relation: Relation, guards: Guards) -> Relation:
    """Factor the conditions with subqueries out of ORs, before each copy becomes a column of its own."""
    changed: dict[int, Expression] = {}
    for node in walk.nodes(relation) if walk.has(relation, tree.Subquery) else ():
        if type(node) is tree.Filter or type(node) is tree.Join:
            for condition in walk.conjuncts(node.condition):
                if (after := _without_copies(condition, guards)) is not None:
                    changed[id(condition)] = after

    def change(node: Any) -> Any:
        return walk.transformed(changed[id(node)], change) if id(node) in changed else None

    return walk.transformed(relation, change) if changed else relation


def _without_copies(condition: Expression, guards: Guards) -> Expression | None:
    """Return an equivalent of an OR that has its common subqueries only once, or None if it has none."""
    arms = [walk.conjuncts(arm) for arm in arms_of(condition)]
    if len(arms) < 2 or not walk.has(arms[0], tree.Subquery) or not is_repeatable(condition):
        return None
    common: list[Expression] = []
    for part in [one for one in arms[0] if walk.has(one, tree.Subquery)]:
        copies = [found for arm in arms if (found := _copy_in(arm, part)) is not None]
        if len(copies) < len(arms):
            continue
        guard = walk.conjunction(list(dict.fromkeys(test for _, tests in copies for test in tests)))
        if guard is None or guards.settled(guard) is TRUE:
            common.append(part)
            arms = [arm[:at] + arm[at + 1 :] for arm, (at, _) in zip(arms, copies, strict=True)]
    rests = tuple(rest for arm in arms if (rest := walk.conjunction(arm)) is not None)
    if not common or len(rests) < len(arms):
        return walk.conjunction(common)
    return walk.conjunction([*common, tree.BoolOp("or", rests)])


def _copy_in(arm: list[Expression], part: Expression) -> tuple[int, list[Expression]] | None:
    """Find a copy of `part` that no user's function guards. Returns its position, and the tests that make it equal."""
    for at, other in enumerate(arm):
        if (tests := [] if other is part else _equal_if(part, other)) is not None:
            return at, tests
        if is_delicate(other):
            break
    return None


def _equal_if(one: Expression, other: Expression) -> list[Expression] | None:
    """Return the tests of parameters under which two conditions are the same, or None if they differ otherwise."""
    ours, theirs = ([node for node in walk.nodes(side) if type(node) is tree.Param] for side in (one, other))
    if [param.type for param in ours] != [param.type for param in theirs]:
        return None
    pairs = [(a, b) for a, b in zip(ours, theirs, strict=True) if a.index != b.index]
    tests: list[Expression] = []
    for a, b in pairs:
        proc = _ARRAY_EQUALITY if element_of(a.type) in _EQUALITIES else _EQUALITIES.get(a.type)
        if proc is None:
            return None
        tests.append(tree.DistinctTest(proc, a, b, negated=True))
    return tests if same(one, walk.replaced(other, {id(b): a for a, b in pairs})) else None
