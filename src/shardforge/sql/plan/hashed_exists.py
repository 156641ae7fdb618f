"""Hashes the keys of an EXISTS that cannot become a join or use an index, instead of rescanning it per outer row.

WHERE a.owner = 0 OR EXISTS (SELECT FROM b WHERE b.code = a.id)   ->   look a.id up among the values of b.code
"""

from __future__ import annotations

from typing import Final

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.plan import costs, nodes
from shardforge.sql.plan.comparisons import equal_pairs, is_discreet
from shardforge.sql.plan.context import PlanContext
from shardforge.sql.plan.correlation import lifted_from
from shardforge.sql.plan.costs import ALL
from shardforge.sql.plan.logical import Relation, columns_of, is_pure
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.rules.unused import without_unused_columns

_STARTUP_MAX: Final = 0.25
"""If a subquery's startup cost exceeds this fraction of its total cost, all its keys are hashed on the first run."""


def hashed_exists(context: PlanContext, root: Relation, plan: Node, outer: frozenset[ColumnId]) -> Node | None:
    """Return a hashed replacement for the subquery's `plan`, or None unless it is correlated only by equalities."""
    if "hashed_exists" in context.off or _is_narrowed(plan, outer) or not is_pure(root):
        return None
    found = lifted_from(root, has_values=False, nested=True)
    if found is None or found.beside:
        return None
    pairs, rest = equal_pairs(found.conditions, set(outer), set(columns_of(found.relation)))
    if rest or not pairs:
        return None
    # Hashing computes all keys for every row. In the original, a false equality may keep a later one from being
    # evaluated and failing.
    if len(pairs) > 1 and not all(map(is_discreet, found.conditions)):
        return None
    keys = tuple((context.ids.take(), key) for _, key in pairs)
    relation = tree.Project(found.relation, keys)
    if "drop_columns" not in context.off:  # the scans must now output columns that only their conditions used
        relation = without_unused_columns(relation, context.ids)
    below = context.build(relation, ALL)
    return nodes.KeptKeys(
        columns=(),
        rows=1.0,
        cost=below.cost + below.rows * costs.KEEP,
        input=below,
        keys=tuple(tree.ColumnRef(column, key.type, key.typmod) for column, key in keys),
        sought=tuple(value for value, _ in pairs),
        at_once=below.startup > below.cost * _STARTUP_MAX,
    )


def _is_narrowed(plan: Node, outer: frozenset[ColumnId]) -> bool:
    """Whether the outer row narrows a scan. A catalog table is assumed to have an index for any condition."""
    return any(
        isinstance(node, nodes.VirtualTableScan)
        or (isinstance(node, nodes.TableScan) and not outer.isdisjoint(walk.references(node.access)))
        for node in nodes.all_below(plan)
    )
