"""Links the inputs that are joined to a third one on the same key, so that they can be joined before it.

    m1.node = n.id AND m2.node = n.id   ->   also m1.node = m2.node

Those inputs and the third form a *group*, in which every two inputs have a *link*: one equality for each key column.
Inputs that share only a part of their keys, such as a tenant, are not linked, because that join would multiply rows.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import combinations
from typing import Final

from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import Expression
from shardforge.sql.plan.comparisons import without_relabel
from shardforge.sql.plan.joins.graph import Condition, Graph
from shardforge.sql.plan.rules.equalities import equal_sides, implied_equality

_SHARING_MAX: Final = 4
"""The maximum number of inputs that are linked around one. Planning time grows with the number of their pairs."""

type _Key = dict[Expression, tuple[Expression, int, int]]
"""Maps the columns of one input to (the equal column of another, the equality's function, the condition's number)."""


def link_shared_keys(graph: Graph) -> None:
    """Add to a graph the equalities that follow from those of its inner joins."""
    if len(graph.inputs) < 3 or graph.first is not None:
        return
    groups: dict[tuple[int, frozenset[Expression]], dict[int, _Key]] = {}
    for (middle, other), key in _keys(graph).items():
        groups.setdefault((middle, frozenset(key)), {})[other] = key
    for group, members in enumerate(groups.values()):
        if 1 < len(members) <= _SHARING_MAX:
            _link(graph, group, members)


def without_implied(conditions: Sequence[Condition], due: Sequence[int]) -> tuple[int, ...]:
    """Keep only the first link of each group, among the conditions that are `due` when an input is joined."""
    links: dict[int | None, frozenset[int]] = {}
    found = [(number, conditions[number]) for number in due]
    return tuple([n for n, one in found if one.group is None or links.setdefault(one.group, one.needs) == one.needs])


def _keys(graph: Graph) -> dict[tuple[int, int], _Key]:
    """Return the columns that are equated for each ordered pair of inner inputs."""
    keys: dict[tuple[int, int], _Key] = {}
    for number, (expression, needs, _) in enumerate(graph.conditions):
        if len(needs) != 2 or not all(graph.inputs[n].may_lead for n in needs):
            continue
        for ours, theirs, proc in equal_sides(expression):
            one, other = without_relabel(ours), without_relabel(theirs)
            if isinstance(one, tree.ColumnRef) and isinstance(other, tree.ColumnRef):
                first, second = needs
                pair = (first, second) if one.column in graph.inputs[first].columns else (second, first)
                keys.setdefault(pair, {})[ours] = theirs, proc, number
    return keys


def _link(graph: Graph, group: int, members: dict[int, _Key]) -> None:
    """Link every two `members`, unless one of their conditions is in another group or their types do not allow it."""
    written = [number for key in members.values() for _, _, number in key.values()]
    if any(graph.conditions[number].group is not None for number in written):
        return
    added: list[Condition] = []
    for one, other in combinations(members, 2):
        for middle, (ours, proc, _) in members[one].items():
            theirs, their_proc, _ = members[other][middle]
            equality = implied_equality(ours, theirs, (proc, their_proc), middle)
            if equality is None:
                return
            added.append(Condition(equality, frozenset((one, other)), group))
    for number in written:
        graph.conditions[number] = graph.conditions[number]._replace(group=group)
    graph.conditions += added
