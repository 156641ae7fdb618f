"""Constrains the join order when an input has side effects, such as a WITH query that calls `nextval` or `set_config`.

The join order decides whether such an input runs at all, and whether the other inputs see its effects. In these
examples, `w` has side effects:

    FROM item, w WHERE item.id = 7    w is read only if that item exists
    FROM doc, w                       w is read first, if the conditions on doc read a setting that w changes

PostgreSQL guarantees neither behavior. However, its plans start with the input that has the fewest estimated rows, or
with the one written first in case of a tie, and applications have come to rely on that.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.effects import SETTING, Effects, is_noticed, observable, sees
from shardforge.sql.plan.context import PlanContext
from shardforge.sql.plan.costs import ALL
from shardforge.sql.plan.joins.graph import Graph, Input
from shardforge.sql.plan.logical import Relation
from shardforge.sql.plan.steps import is_single


def order_by_effects(context: PlanContext, graph: Graph) -> None:
    """Add ordering constraints between the inputs wherever a side effect makes their order observable."""
    inputs = graph.inputs
    for number, item in enumerate(inputs):
        effects = effects_in(context, item.relation)
        if not effects:
            continue
        changes = observable(effects)
        readers = [n for n, other in enumerate(inputs) if n != number and _may_see(other, changes)]
        if readers and not changes & SETTING and context.build(item.relation, ALL).rows > 1:
            readers = []  # a multi-row input is joined for its data, so order it by cost
        follows = number > 0 and all(_has_one_row(context, earlier) for earlier in inputs[:number])
        if not item.may_lead:
            inputs[number] = replace(inputs[number], waits=True)
        elif follows and not (readers and changes & SETTING):
            for earlier in range(number):
                _order_after(graph, number, earlier)
        for reader in readers:
            _order_after(graph, reader, number)


def effects_in(context: PlanContext, relation: Relation) -> list[Any]:
    """Return the distinct calls with side effects in a relation and in the WITH queries that it reads."""
    found = list(filter(is_noticed, walk.nodes(relation)))
    for node in walk.nodes(relation) if context.acting else ():
        if isinstance(node, tree.CteScan):
            found += context.acting.get(node.name, ())
    return list({id(effect): effect for effect in found}.values())


def _may_see(item: Input, changes: Effects) -> bool:
    """Whether an input's rows may depend on these changes.

    A WITH query is assumed to, since its body is unknown here.
    """
    return bool(changes) and (sees(item.relation, changes) or walk.has(item.relation, tree.CteScan))


def _has_one_row(context: PlanContext, item: Input) -> bool:
    """Whether PostgreSQL probably estimates one row for an input.

    An input that scans no table is assumed to have one. Table statistics are not used, because a new sample of a table
    could then change whether a side effect occurs.
    """
    return not walk.has(item.relation, tree.Scan) or is_single(context.build(item.relation, ALL))


def _order_after(graph: Graph, later: int, earlier: int) -> None:
    """Require input `later` to follow input `earlier`, unless it already has to precede it."""
    if later != graph.first and later not in _predecessors(graph, earlier):
        item = graph.inputs[later]
        graph.inputs[later] = replace(item, needs=item.needs | {earlier}, waits=True)


def _predecessors(graph: Graph, number: int) -> set[int]:
    """Return the inputs that must precede an input, directly or transitively."""
    found: set[int] = set()
    pending = [number]
    while pending:
        new = graph.inputs[pending.pop()].needs - found
        found |= new
        pending += new
    return found
