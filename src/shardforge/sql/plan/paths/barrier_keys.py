"""Lets a value that is not leakproof, as in `id = f()` or `id = (SELECT ...)`, narrow a scan below a security barrier.

A barrier is a row security policy or a `security_barrier` view. The value uses no column, so it is safe to compute it
once, as an index key. If it were evaluated per row, however, its errors and side effects would reveal that a hidden row
had passed the preceding comparisons.

The planner pushes these comparisons below the barrier and builds a plan. `without_filters` then removes them from
per-row filters, and `run_by_rows` finds those whose evaluation still depends on hidden rows. The planner retries
without those.

Invariant: below the barrier, the value occurs only in the key or the precondition (*guard*) of a scan that starts
regardless of the hidden rows.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.plan import nodes, steps
from shardforge.sql.plan.comparisons import as_comparison, observable_parts
from shardforge.sql.plan.lazy import is_delicate
from shardforge.sql.plan.logical import defined
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.paths.partitions import MayHold

_STARTS_FIRST_INPUT: Final = (
    *(nodes.Project, nodes.Filter, nodes.Apply, nodes.Sort, nodes.TieSort, nodes.Distinct, nodes.Aggregate),
    *(nodes.Window, nodes.IndexJoin, nodes.NestedLoop),
)
_COMPARING_ROWS: Final = (nodes.Aggregate, nodes.Window, nodes.Distinct, nodes.Sort, nodes.TieSort)


class BarrierKeys:
    """The comparisons that were pushed below a barrier.

    Their values are tracked by identity, because the policy itself may contain equal expressions.
    """

    def __init__(self, comparisons: list[Expression], below: object) -> None:
        own = set(map(id, walk.nodes(below))) if comparisons else set()
        self.comparisons = [one for one in comparisons if (ids := {*map(id, observable_parts(one))}) and not ids & own]
        self._owners = {id(part): one for one in self.comparisons for part in observable_parts(one)}
        self.untested: list[Expression] = []
        """The comparisons that `without_filters` has removed somewhere. They must be tested above the barrier."""

    def used_in(self, value: Any) -> list[Expression]:
        """The comparisons whose values occur in an expression or a plan."""
        return [self._owners[id(part)] for part in walk.nodes(value) if id(part) in self._owners]

    def only_as_keys(self, look_up: nodes.TableScan) -> nodes.TableScan:
        """Remove the comparisons from the filter of a join's lookup scan. The join evaluates them instead."""
        rest = [part for part in walk.conjuncts(look_up.condition) if not self.used_in(part)]
        return replace(look_up, condition=walk.conjunction(rest))

    def without_filters(self, plan: Node) -> Node:
        """Remove the comparisons that a plan would evaluate per row, except those that its order relies on."""
        is_ordered = any(node.order or isinstance(node, _COMPARING_ROWS) for node in nodes.all_below(plan))

        def remaining(condition: Expression | None) -> Expression | None:
            parts = []
            for part in walk.conjuncts(condition):
                if (used := self.used_in(part)) and not (is_ordered and _may_fix_column(part)):
                    self.untested += () if _is_partition_test(part) else used
                else:
                    parts.append(part)
            return walk.conjunction(parts)

        def change(node: Any) -> Any:
            if not isinstance(node, Node) or not self.used_in(node):
                return node
            match node:
                case nodes.TableScan():
                    return self._scan(node, remaining(node.condition))
                case nodes.Filter():
                    inner, rest = walk.transformed(node.input, change), remaining(node.condition)
                    return replace(node, input=inner, condition=rest or tree.Const(True, node.condition.type))
                case nodes.IndexJoin(kind="inner", hashed=hashed):
                    left, scan = walk.transformed((node.left, node.scan), change)
                    hashed = hashed and hashed._replace(right=walk.transformed(hashed.right, change))
                    return replace(node, left=left, scan=scan, hashed=hashed, condition=remaining(node.condition))
            return None

        return walk.transformed(plan, change)

    def _scan(self, scan: nodes.TableScan, condition: Expression | None) -> Node:
        """Replace a scan's filter with `condition`.

        If the removed comparisons pruned this partition, and are not among the scan's keys, they become a guard that
        skips the whole scan.
        """
        if self.used_in(scan.access):
            return replace(scan, condition=condition, access=replace(scan.access, once=True))
        tests = [part for part in walk.conjuncts(scan.condition) if _is_partition_test(part) and self.used_in(part)]
        guard, scan = (
            walk.conjunction([test for test in tests if not is_delicate(test)]),
            replace(scan, condition=condition),
        )
        if guard is None:
            return scan
        common: dict[str, Any] = {"columns": scan.columns, "cleared": scan.cleared}
        nothing = nodes.ValuesScan(rows=0.0, lists=(), **common)
        return nodes.Branch(guard=guard, then=scan, otherwise=nothing, **common, **steps.streaming(scan))

    def run_by_rows(self, barrier: tree.AllowedRows, plan: Node) -> list[Expression]:
        """Return the comparisons for which a hidden row could affect whether or how often their values are computed."""
        is_one_table = _compares_one_table(barrier)

        def evaluated(node: Node, *, is_first: bool) -> Iterator[Any]:
            starts_anyway = is_first or is_one_table
            if isinstance(node, nodes.Choice):  # the number of rows read decides which of its plans run
                yield node
                return
            kind: Any = type(node)
            for name in walk.branches(kind) or ():
                if not (starts_anyway and name in ("access", "guard")):
                    yield from _expressions_in(getattr(node, name))
            for position, child in enumerate(nodes.children(node)):
                leads = position == 0 and isinstance(node, _STARTS_FIRST_INPUT)
                yield from evaluated(
                    child, is_first=is_first and (leads or isinstance(node, nodes.Append | nodes.Branch))
                )

        return self.used_in(list(evaluated(plan, is_first=True)))


def _expressions_in(field: Any) -> Iterator[Any]:
    """Yield the parts of a field that are not plans. Skips `Hashed.counted`, which repeats its plan's accesses."""
    if isinstance(field, nodes.Hashed):
        yield field.left_keys, field.right_keys, field.condition
    elif isinstance(field, tuple):
        for item in field:
            yield from _expressions_in(item)
    elif not isinstance(field, Node):
        yield field


def _is_partition_test(condition: object) -> bool:
    """Whether a condition only prunes a partition, and rejects no row that the other conditions accept."""
    return isinstance(condition, MayHold)


def _may_fix_column(condition: Expression) -> bool:
    """Whether a plan may rely on a condition to fix a column's value, and so omit that column from an order."""
    comparison = as_comparison(condition)
    return not isinstance(condition, tree.RowCompare | MayHold) and (comparison is None or comparison.strategy == EQUAL)


def _compares_one_table(barrier: tree.AllowedRows) -> bool:
    """Whether the pushed conditions reach only one side of each join.

    Otherwise a condition that is inferred from them could filter the other side.
    """
    joins = (node for node in walk.nodes(barrier.input) if isinstance(node, tree.Join))
    return not any(barrier.compared & defined(join.left) and barrier.compared & defined(join.right) for join in joins)
