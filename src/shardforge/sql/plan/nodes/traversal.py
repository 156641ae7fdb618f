"""Lists the nodes below a plan node."""

from __future__ import annotations

from typing import Any

from shardforge.sql.plan.nodes.changes import Delete, Insert, Merge, Update
from shardforge.sql.plan.nodes.queries import (
    Append,
    Apply,
    Branch,
    Choice,
    HashJoin,
    IndexJoin,
    Lead,
    Limit,
    NearestScan,
    NestedLoop,
    Node,
    Parameter,
    Project,
    Race,
    SetOperation,
    Sort,
    TableScan,
    VectorScan,
    With,
)


def all_below(node: Node) -> list[Node]:
    """Return the node and all its descendants."""
    found = [node]
    for one in found:
        found += children(one)
    return found


def children(node: Any) -> tuple[Node, ...]:
    """Return a node's direct children, in EXPLAIN order."""
    match node:
        case TableScan():
            return ()
        case Project() | Limit() | Sort():
            return (node.input,)
        case Apply(input=inner, plan=plan):
            return (inner, plan)
        case HashJoin() | NestedLoop() | SetOperation():
            return (node.left, node.right)
        case IndexJoin(left=left, scan=scan, hashed=hashed):
            return (left, scan) if hashed is None else (left, scan, hashed.right)
        case Parameter(input=inner, value=value):
            return (inner, value)
        case Branch(then=then, otherwise=otherwise):
            return (then, otherwise)
        case Race(scan=scan, rivals=rivals):
            return (scan, *(rival.plan for rival in rivals))
        case Append(inputs=inputs) | Choice(plans=inputs) | Lead(plans=inputs):
            return inputs
        case NearestScan(scan=scan):
            return (scan,)
        case VectorScan(scan=scan, race=race):
            return (race or scan,)
        case With(ctes=ctes, body=body):
            plans = [plan for cte in ctes for plan in (cte.plan, cte.step) if plan is not None]
            return (*plans, body)
        case Insert(source=source) | Update(source=source) | Delete(source=source):
            return (source,)
        case Merge(merged=merged, changes=changes):
            return (merged.plan, *changes)
    below: Node | None = getattr(node, "input", None)
    return () if below is None else (below,)
