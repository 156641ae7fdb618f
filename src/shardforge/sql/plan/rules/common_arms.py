"""Factors out the conditions that all arms of an OR have in common, so that a join or an index can use them.

(a.id = b.id AND a.x = 1) OR (a.id = b.id AND a.y = 2)   ->   a.id = b.id AND (a.x = 1 OR a.y = 2)
"""

from __future__ import annotations

from dataclasses import replace

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.plan.comparisons import arms_of, is_discreet
from shardforge.sql.plan.logical import Relation, with_inputs


def factor_or(relation: Relation) -> Relation:
    """Factor the ORs in every filter and join condition."""
    relation = with_inputs(relation, factor_or)
    if not isinstance(relation, tree.Filter | tree.Join):
        return relation
    before = walk.conjuncts(relation.condition)
    after = [part for condition in before for part in _factored(condition)]
    condition = walk.conjunction(after)
    return relation if after == before or condition is None else replace(relation, condition=condition)


def _factored(condition: Expression) -> list[Expression]:
    first, *others = arms = [walk.conjuncts(arm) for arm in arms_of(condition)]
    # Only comparisons are moved, because a function may rely on another part of its arm to avoid an error.
    common = [part for part in first if others and all(part in arm for arm in others) and is_discreet(part)]
    if not common:
        return [condition]
    rests = [walk.conjunction([part for part in arm if part not in common]) for arm in arms]
    remaining = tuple(rest for rest in rests if rest is not None)
    return common if len(remaining) < len(rests) else [*common, tree.BoolOp("or", remaining)]
