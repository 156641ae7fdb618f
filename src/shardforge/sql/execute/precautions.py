"""Decides how to keep a plan from seeing its own writes, and from reordering or repeating side effects. PURE.

The executor processes rows in batches, and at READ COMMITTED retries a statement that finds a concurrently modified
row. PostgreSQL does neither, so both must be unobservable. The remedies, such as running row by row or setting a
savepoint, are costly, so each plan gets only those that it needs. `Executable` calls `precautions_for` once per plan,
and follows the resulting flags in every execution.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from shardforge.sql.bind import effects, tree, walk
from shardforge.sql.bind.effects import Effects, summary
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.execute.dml.independence import updates_independently
from shardforge.sql.execute.dml.locked_source import is_lazy
from shardforge.sql.execute.dml.triggers import DELETE, INSERT, UPDATE, has_before
from shardforge.sql.plan import nodes
from shardforge.sql.plan.lazy import LazyColumn

_UNDONE: Final = effects.CHANGES & ~(effects.LOCK | effects.NOTICE)
"""The side effects that a retry must undo with a savepoint. Advisory locks are released without one."""
_TRIGGER_EFFECTS: Final = effects.CUSTOM_SETTING | effects.SEQUENCE
"""The side effects of a BEFORE trigger that otherwise effect-free calls can observe."""
_OPERATIONS: Final = {nodes.Insert: INSERT, nodes.Update: UPDATE, nodes.Delete: DELETE}


class Precautions(NamedTuple):
    """The precautions that one plan requires. In the field descriptions, "it" is the plan's statement."""

    changes_in_with: bool
    """Whether it has data-modifying CTEs, so that two parts of the statement can modify the same row."""
    keeps_with: bool
    """Whether it modifies rows and has CTEs, which must then stay open until the statement ends."""
    collects: bool
    """Whether it is a query that can be retried, so that it must collect all rows before returning any."""
    hides_own_writes: bool
    """Whether it can read after it has written. Those reads must see the tables as they were before it began."""
    needs_savepoint: bool
    """Whether it can have written before a retry, so that those writes must be rolled back."""
    stops: bool
    """Whether one of its operators can stop before consuming all of its input."""
    skips: bool
    """Whether it uses SKIP LOCKED."""
    resumes: bool
    """Whether only projections and LIMIT are above its locking node, so that a cursor can lock row by row."""
    changes_keys: bool
    """Whether it can modify unique keys, and so be retried after waiting for one (`dml/key_locks.py`)."""
    singly: bool
    """Whether the order of its side effects is observable, so that it must run row by row."""
    reads_snapshot: bool
    """Whether it modifies rows and calls a stable function that reads tables."""
    may_retry: bool
    """Whether it can be retried after a concurrent update, so that side effects are tracked (`attempts.py`)."""


def precautions_for(root: nodes.Node) -> Precautions:
    """Return the precautions that the plan requires."""
    plan_nodes = nodes.all_below(root)
    in_with = any(cte.modifies for node in plan_nodes if isinstance(node, nodes.With) for cte in node.ctes)
    lockers = [node for node in plan_nodes if isinstance(node, nodes.LockRows)]
    changes = [node for node in plan_nodes if isinstance(node, nodes.Modification)]
    locks, all_effects = bool(lockers), summary(root)
    for change in changes:
        all_effects |= change.change.effects()
    singly = _order_is_observable(plan_nodes, changes, all_effects)
    if in_with:
        hides_own_writes = needs_savepoint = True
    elif isinstance(root, nodes.Merge):
        hides_own_writes, needs_savepoint = True, locks or singly or bool(summary(root.merged) & _UNDONE)
    elif isinstance(root, nodes.Modification):
        hides_own_writes, needs_savepoint = _modification_precautions(root, locks=locks, singly=singly)
    else:
        hides_own_writes, needs_savepoint = False, locks and bool(all_effects & _UNDONE)
    updates = [node for node in changes if isinstance(node, nodes.Update) and _may_change_keys(node)]
    needs_savepoint = needs_savepoint or any(
        singly or node is not root or node.change.partitions is not None or all_effects & _UNDONE for node in updates
    )
    root_changes = isinstance(root, nodes.Modification | nodes.Merge)
    reads_snapshot = bool(changes and all_effects & effects.SNAPSHOT)
    return Precautions(
        changes_in_with=in_with,
        keeps_with=in_with or (root_changes and any(isinstance(node, nodes.With) for node in plan_nodes)),
        collects=locks or in_with,
        hides_own_writes=hides_own_writes or reads_snapshot,
        needs_savepoint=needs_savepoint,
        stops=any(isinstance(node, nodes.Limit | nodes.Apply | nodes.NestedLoop) for node in plan_nodes),
        skips=any(node.policy == "skip" for node in lockers),
        resumes=len(lockers) == 1 and not in_with and _below_outputs(root) is lockers[0],
        changes_keys=bool(updates),
        singly=singly,
        reads_snapshot=reads_snapshot,
        may_retry=needs_savepoint or locks or not (isinstance(root, nodes.Insert) and root.statement.conflict is None),
    )


def _order_is_observable(plan: list[nodes.Node], changes: list[nodes.Modification], found: Effects) -> bool:
    """Whether batching is observable: running one step for several rows before the next step could change results."""
    if changes and found & effects.FORCES_ROW_BY_ROW:
        return True
    made = found & effects.CHANGES
    if any(has_before(node.change.table, _OPERATIONS[type(node)]) for node in changes):
        made |= _TRIGGER_EFFECTS
    if found & effects.SEQUENCE and any(_shares_sequence_with_trigger(node, plan) for node in changes):
        return True
    return bool(made & effects.seen_by(found)) or (bool(found & effects.CHANGES) and effects.conflict(_stages(plan)))


def _shares_sequence_with_trigger(node: nodes.Modification, plan: list[nodes.Node]) -> bool:
    """Whether a trigger may use a sequence that the plan advances for a whole batch. Its sequences are unknown.

    A BEFORE trigger already alternates with the defaults and assignments of each row, but not with the row's source.
    """
    if any(change.trigger_conditions & effects.SEQUENCE for change in node.change.with_partitions()):
        return True
    sources = [one for one in plan if not isinstance(one, nodes.Modification | nodes.Merge | nodes.With)]
    return has_before(node.change.table, _OPERATIONS[type(node)]) and bool(summary(sources) & effects.SEQUENCE)


def _stages(plan: list[nodes.Node]) -> Iterator[list[Any]]:
    """Yield the expression nodes of each step that processes a whole batch.

    The body of an inlined function can appear in several steps.
    """
    for node in plan:
        if isinstance(node, nodes.Modification):
            for step in _steps_of(node):
                yield from _stages(nodes.all_below(step)) if isinstance(step, nodes.Node) else [list(walk.nodes(step))]
        elif not isinstance(node, nodes.Merge):
            parts = list(walk.nodes(node))
            counts = Counter(map(id, parts))
            counts.subtract(map(id, walk.nodes(nodes.children(node))))
            yield [part for part in parts if counts[id(part)] > 0]


def _steps_of(node: nodes.Modification) -> list[Any]:
    """Return what a modification evaluates for the rows of its source: each step's expressions, or its plan."""
    changes = node.change.with_partitions()
    steps: list[Any] = [[change.checks for change in changes], [change.domains for change in changes]]
    steps.append(node.statement.returning_expressions if node.returning is None else node.returning)
    if isinstance(node, nodes.Insert):
        steps.append(node.statement.defaults)
    elif isinstance(node, nodes.Update):
        steps.append(node.statement.assignments)
    return steps + [values.expressions if values.plan is None else values.plan for values in _row_values(node)]


def _row_values(node: nodes.Modification) -> list[nodes.RowValues]:
    """Return the expressions of a modification's policies, check options and ON CONFLICT clause."""
    tests = [node.met]
    values: list[nodes.RowValues | None] = []
    if not isinstance(node, nodes.Delete):
        tests += [node.tests, node.options]
    if isinstance(node, nodes.Insert):
        tests += [node.visible, node.updated]
        values += [node.where, node.assigned]
    return [one for one in values if one is not None] + [one.values for one in tests if one is not None]


def _may_change_keys(update: nodes.Update) -> bool:
    """Whether an UPDATE can modify unique keys.

    Views have no keys. Tables with BEFORE triggers are excluded, because their rows get the stronger lock from the
    start.
    """
    change = update.change
    if change.table.is_view or (change.partitions is None and has_before(change.table, UPDATE)):
        return False
    return not updates_independently(change, frozenset(dict(update.statement.assignments)))


def _below_outputs(node: nodes.Node) -> nodes.Node:
    while isinstance(node, nodes.Limit | nodes.Project):
        node = node.input
    return node


def _modification_precautions(change: nodes.Modification, *, locks: bool, singly: bool) -> tuple[bool, bool]:
    """Return (hides_own_writes, needs_savepoint). `locks` is true if the source has a locking clause."""
    late_plans = [change.returning, *(values.plan for values in _row_values(change))]
    if isinstance(change, nodes.Insert):
        needs_savepoint = locks and (singly or bool(summary(change.source) & _UNDONE))
    else:
        # Functions in the condition run before rows are locked, and a lazy source is read after rows are written.
        needs_savepoint = bool(summary(change.source) & _UNDONE) or (
            singly and (is_lazy(change.source) or (locks and change.change.table.is_view))
        )
    subqueries = [node for plan in late_plans if plan is not None for node in nodes.all_below(plan)]
    lazy = isinstance(change, nodes.Update) and walk.has(change.statement.assignments, LazyColumn)
    hides_own_writes = (
        singly
        or bool(subqueries)
        or lazy
        or any(
            isinstance(call, tree.Call) and call.volatile == "s" and call.proc >= FIRST_USER_OID
            for call in walk.nodes(change.statement)
        )
    )
    locks_late = (lazy and locks) or any(isinstance(node, nodes.LockRows) for node in subqueries)
    return hides_own_writes, needs_savepoint or locks_late
