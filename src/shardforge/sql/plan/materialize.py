"""Materializes the parts of an inner plan that do not depend on the outer row, so that a rerun does not rescan them.

SubPlan over Filter(x.b < t.b) over Seq Scan x   ->   Filter(x.b < t.b) over Materialize over Seq Scan x
"""

from __future__ import annotations

from dataclasses import fields, replace
from typing import Any

from shardforge.sql.bind import walk
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.plan import nodes
from shardforge.sql.plan.logical import is_repeatable
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.steps import streaming

_CHEAP = (nodes.ValuesScan, nodes.CteScan, nodes.GivenRows, nodes.Materialize)
_IN_MEMORY = (nodes.CteScan, nodes.GivenRows)


def materialize_independent(node: Node, outer: frozenset[ColumnId]) -> Node:
    """Materialize the largest subtrees of `node` that use no column of `outer`."""
    if not walk.references(node) & outer:
        if isinstance(node, _CHEAP) or _needs_rerun(node):
            return node
        return _kept(node)
    if isinstance(node, nodes.NearestVectors) and node.indexed is not None:
        return node  # its input returns different rows on each run
    if isinstance(node, nodes.TableScan):
        return _scan(node, outer)
    if isinstance(node, nodes.Parameter):
        outer = outer.union(node.value.columns)
    updates: dict[str, Any] = {}
    for name in ("input", "left", "right"):
        inner = getattr(node, name, None)
        if isinstance(inner, Node):
            given = node.lateral if name == "right" and isinstance(node, nodes.NestedLoop) else ()
            updates[name] = materialize_independent(inner, outer.union(given))
    if isinstance(node, nodes.Append):
        updates["inputs"] = tuple(materialize_independent(inner, outer) for inner in node.inputs)
    if isinstance(node, nodes.Lead):
        updates["plans"] = tuple(materialize_independent(plan, outer) for plan in node.plans)
    known = {field.name for field in fields(node)}
    return replace(node, **{k: v for k, v in updates.items() if k in known})


def _scan(scan: nodes.TableScan, outer: frozenset[ColumnId]) -> Node:
    """If only a scan's filter is correlated, materialize the scan and apply the correlated conditions above it."""
    if walk.references(scan.access) & outer:
        return scan
    dependent, own = walk.partition(walk.conjuncts(scan.condition), lambda part: bool(walk.references(part) & outer))
    origin = scan.origin[0], tuple([part for part in scan.origin[1] if part not in dependent])
    uncorrelated = replace(scan, condition=walk.conjunction(own), cleared=(), origin=origin)
    correlated = walk.conjunction(dependent)
    assert correlated is not None, "a scan that depends on the outer row has such a condition"
    if _needs_rerun(uncorrelated):
        return scan
    kept = _kept(uncorrelated)
    return nodes.Filter(columns=scan.columns, input=kept, condition=correlated, cleared=scan.cleared, **streaming(scan))


def _kept(node: Node) -> Node:
    return nodes.Materialize(columns=node.columns, input=node, **streaming(node))


def _needs_rerun(node: Node) -> bool:
    """Whether a rerun is observable: it has volatile calls, side effects, or CTE scans, which change in a recursion."""
    return not is_repeatable(node) or any(isinstance(part, _IN_MEMORY) for part in walk.nodes(node))
