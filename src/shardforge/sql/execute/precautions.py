"""What a plan needs so that it does not see its own writes, and does not write twice when it begins again. PURE."""

from __future__ import annotations

from typing import NamedTuple

from shardforge.sql.bind import tree, walk
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.execute.rows import acts
from shardforge.sql.plan import nodes


class Precautions(NamedTuple):
    """Those of one plan."""

    changes_in_with: bool
    """Whether WITH has changes, so that two parts of the statement may meet the same row."""
    collects: bool
    """Whether a query may begin again, so that it hands out no row before it has all."""
    hides: bool
    """Whether it may read after it has written. It reads the tables as they were before."""
    undoes: bool
    """Whether it may have written when it begins again."""


def precautions_for(root: nodes.Node) -> Precautions:
    """What the plan needs."""
    found = nodes.all_below(root)
    in_with = any(cte.modifies for node in found if isinstance(node, nodes.With) for cte in node.ctes)
    locks = any(isinstance(node, nodes.LockRows) for node in found)
    if in_with:
        hides = undoes = True
    elif isinstance(root, nodes.Merge):
        hides, undoes = True, acts(root.merged)
    elif isinstance(root, nodes.Modification):
        hides, undoes = _of_change(root, locks=locks)
    else:
        hides, undoes = False, locks and acts(root)
    return Precautions(in_with, locks or in_with, hides, undoes)


def _of_change(change: nodes.Modification, *, locks: bool) -> tuple[bool, bool]:
    """(hides, undoes); `locks`: whether its source has FOR UPDATE or its kin."""
    late = [change.returning]
    if not isinstance(change, nodes.Delete):
        late += [tests.values.plan for tests in (change.tests, change.options) if tests is not None]
    if isinstance(change, nodes.Insert):
        late += [values.plan for values in (change.where, change.assigned) if values is not None]
        late += [tests.values.plan for tests in (change.met, change.updated) if tests is not None]
        undoes = locks and acts(change.statement)
    else:
        undoes = acts(change.source)  # functions of the condition run before the rows are locked
    subqueries = [node for plan in late if plan is not None for node in nodes.all_below(plan)]
    hides = bool(subqueries) or any(
        isinstance(call, tree.Call) and call.volatile == "s" and call.proc >= FIRST_USER_OID
        for call in walk.nodes(change.statement)
    )
    return hides, undoes or any(isinstance(node, nodes.LockRows) for node in subqueries)
