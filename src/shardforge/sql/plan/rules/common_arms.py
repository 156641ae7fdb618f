"""Factors out the conditions that all arms of an OR have in common, so that a join or an index can use them.

(a.id = b.id AND a.x = 1) OR (a.id = b.id AND a.y = 2)   ->   a.id = b.id AND (a.x = 1 OR a.y = 2)

As in PostgreSQL, a common condition is then no longer guarded by the rest of its arm, except for the conditions that
`split_or` copies to its table. The copy of a user's function is not evaluated, so what follows one stays in its arm.

Source: PostgreSQL 15, process_duplicate_ors (src/backend/optimizer/prep/prepqual.c).
"""

from __future__ import annotations

from dataclasses import replace

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.plan.comparisons import arms_of, is_discreet
from shardforge.sql.plan.lazy import is_delicate
from shardforge.sql.plan.logical import Relation, is_repeatable, with_inputs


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
