"""The precautions that keep a plan from seeing its own writes, and from writing twice when it restarts. PURE."""

from __future__ import annotations

from typing import NamedTuple

from shardforge.sql.bind import tree, walk
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.execute.dml.independence import updates_independently
from shardforge.sql.execute.dml.triggers import UPDATE, has_before
from shardforge.sql.execute.rows import may_write
from shardforge.sql.plan import nodes
from shardforge.sql.plan.lazy import LazyColumn
from shardforge.sql.plan.traces import shows_order, take_turns


class Precautions(NamedTuple):
    """The precautions of one plan."""

    changes_in_with: bool
    """Whether WITH has changes, so that two parts of the statement may meet the same row."""
    keeps_with: bool
    """Whether it changes rows and has WITH, whose queries then last to its end."""
    collects: bool
    """Whether a query may begin again, so that it hands out no row before it has all."""
    hides_own_writes: bool
    """Whether it may read after it has written. It must then see the tables as they were before."""
    needs_savepoint: bool
    """Whether it may have written by the time it begins again, so that those writes must be taken back."""
    stops: bool
    """Whether a part of it may leave rows of another part untaken."""
    skips: bool
    """Whether it says SKIP LOCKED."""
    resumes: bool
    """Whether nothing but its outputs and LIMIT come behind its locks, so that a cursor can take them row by row."""
    changes_keys: bool
    """Whether it may change unique keys, and can begin again after it has waited for one (`dml/key_locks.py`)."""


def precautions_for(root: nodes.Node) -> Precautions:
    """The precautions that the plan needs."""
    found = nodes.all_below(root)
    in_with = any(cte.modifies for node in found if isinstance(node, nodes.With) for cte in node.ctes)
    lockers = [node for node in found if isinstance(node, nodes.LockRows)]
    locks = bool(lockers)
    if in_with:
        hides_own_writes = needs_savepoint = True
    elif isinstance(root, nodes.Merge):
        hides_own_writes, needs_savepoint = True, locks or may_write(root.merged)
    elif isinstance(root, nodes.Modification):
        hides_own_writes, needs_savepoint = _of_change(root, locks=locks)
    else:
        hides_own_writes, needs_savepoint = False, locks and may_write(root)
    updates = [node for node in found if isinstance(node, nodes.Update) and _may_change_keys(node)]
    needs_savepoint = needs_savepoint or any(node is not root or _writes_in_steps(node) for node in updates)
    root_changes = isinstance(root, nodes.Modification | nodes.Merge)
    stops = any(isinstance(node, nodes.Limit | nodes.Apply | nodes.NestedLoop) for node in found)
    skips = any(node.policy == "skip" for node in lockers)
    resumes = len(lockers) == 1 and not in_with and _below_outputs(root) is lockers[0]
    keeps_with = in_with or (root_changes and any(isinstance(node, nodes.With) for node in found))
    return Precautions(
        in_with, keeps_with, locks or in_with, hides_own_writes, needs_savepoint, stops, skips, resumes, bool(updates)
    )


def _may_change_keys(update: nodes.Update) -> bool:
    """A view has no keys. Rows with BEFORE triggers get the stronger lock at once, so they do not count."""
    change = update.change
    if change.table.is_view or (change.partitions is None and has_before(change.table, UPDATE)):
        return False
    return not updates_independently(change, frozenset(dict(update.statement.assignments)))


def _writes_in_steps(update: nodes.Update) -> bool:
    return update.change.partitions is not None or may_write(update.statement.assignments)


def goes_singly(root: nodes.Node, *, has_effects: bool) -> bool:
    """Whether a call can tell how many rows a side effect has come ahead of it. Constraints do not count.

    `has_effects` says whether any operator has some. The values that an UPDATE assigns belong to no operator.
    """
    if not isinstance(root, nodes.Modification):
        return has_effects and shows_order(root)
    assignments = root.statement.assignments if isinstance(root, nodes.Update) else ()
    if not has_effects and not walk.is_volatile(assignments):
        return False
    values = (root.source, assignments)
    return shows_order(values) or take_turns(values, root.statement.returning_expressions)


def _below_outputs(node: nodes.Node) -> nodes.Node:
    while isinstance(node, nodes.Limit | nodes.Project):
        node = node.input
    return node


def _of_change(change: nodes.Modification, *, locks: bool) -> tuple[bool, bool]:
    """(hides_own_writes, needs_savepoint); `locks`: whether its source has FOR UPDATE or its kin."""
    late = [change.returning]
    if not isinstance(change, nodes.Delete):
        late += [tests.values.plan for tests in (change.tests, change.options) if tests is not None]
    if isinstance(change, nodes.Insert):
        late += [values.plan for values in (change.where, change.assigned) if values is not None]
        late += [tests.values.plan for tests in (change.visible, change.met, change.updated) if tests is not None]
        needs_savepoint = locks and may_write(change.statement)
    else:
        needs_savepoint = may_write(change.source)  # functions of the condition run before the rows are locked
    subqueries = [node for plan in late if plan is not None for node in nodes.all_below(plan)]
    lazy = isinstance(change, nodes.Update) and walk.has(change.statement.assignments, LazyColumn)
    hides_own_writes = (
        bool(subqueries)
        or lazy
        or any(
            isinstance(call, tree.Call) and call.volatile == "s" and call.proc >= FIRST_USER_OID
            for call in walk.nodes(change.statement)
        )
    )
    return hides_own_writes, needs_savepoint or any(isinstance(node, nodes.LockRows) for node in subqueries)
