"""Plans ORDER BY and LIMIT, either as a *walk*, which reads an index in the requested order, or as a sort.

Under a LIMIT, a walk is fast unless joins or filters drop most of its rows. If the estimates cannot rule that out, the
plan keeps both as *rivals* in a `nodes.Choice`, which alternates between them at run time.

A join can also get its order by sorting its first table, and then join only the rows that the LIMIT needs. If it drops
most of them, joining first is better, because few rows remain to be sorted. Both plans read that whole table, so
alternating between them would waste too much. The join runs on a *sample* of the table instead, which decides.
"""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Any, Final

from shardforge import limits
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.plan import costs, nodes, steps
from shardforge.sql.plan.accesses import Count
from shardforge.sql.plan.context import PlanContext
from shardforge.sql.plan.costs import ALL, Requirements, cost_of_first
from shardforge.sql.plan.estimate import UNKNOWN_ROWS
from shardforge.sql.plan.joins.leads import counts_before_trial, counts_before_walk
from shardforge.sql.plan.logical import Relation, is_repeatable
from shardforge.sql.plan.nodes import Node, Top
from shardforge.sql.plan.paths.nearest import with_nearest
from shardforge.sql.plan.paths.nearest_vectors import searches_first
from shardforge.sql.plan.paths.partitions import limit_each_partition
from shardforge.sql.plan.postponing import postponed
from shardforge.sql.types import oids

_WALK_BONUS: Final = 1.5
"""A walk is preferred up to this multiple of a sort's estimated cost, because a sort always reads all rows."""
_BUDGET_MIN: Final = 1000
_TRIAL_READS: Final = (2, 16)
"""The least and the most rows that the trial of a walk may read for each row that is wanted."""
SAMPLED_ROWS_MIN: Final = limits.declare(__name__, "SAMPLED_ROWS_MIN", 1_000, small=10)
"""Sorting at most this many rows costs too little to justify a sample. That includes a table without statistics."""
_SAMPLE_SHARE_MAX: Final = 1 / 16
_SAMPLE_STARTUP_MAX: Final = 0.25
_SAMPLE_HITS: Final = 4
"""The number of rows that the join should return for a sample, if both plans are equally good."""
_KEPT_SHARE_MAX: Final = 0.25
"""A join that keeps more than this share of its first table's rows is never run before the sort."""


def plan_limit(context: PlanContext, limit: tree.Limit, want: Requirements) -> Node:
    """Plan LIMIT and OFFSET."""
    skipped, count = rows_in(limit.offset, 0.0), rows_in(limit.limit, math.inf)
    inner = limit.input
    ties: tuple[tree.SortKey, ...] = ()
    # Which rows a LIMIT keeps must not depend on the order that its parent wants. That order is therefore passed down
    # only if the input is the LIMIT's own ORDER BY.
    taken = Requirements(want.order, skipped + min(count, math.inf if want.order else want.rows))
    top = None if limit.limit is None or limit.with_ties else (limit.limit, limit.offset)
    if isinstance(inner, tree.Sort):
        below = _sort(context, inner, taken, top) if limit.with_ties else plan_sort(context, inner, taken, top)
        ties = inner.keys if limit.with_ties else ()
    elif isinstance(inner, tree.Project) and isinstance(inner.input, tree.Sort) and top is not None:
        below = steps.projected(_sort(context, inner.input, Requirements(rows=taken.rows), top), inner.outputs)
    else:
        below = replace(context.build(inner, Requirements(rows=taken.rows)), order=0)
    if _keeps_first_row(limit) and _is_one_key(below) and "single_rows" not in context.off:
        return below
    if limit.offset is None and not ties and isinstance(below, nodes.Project) and _should_postpone(below):
        outputs = tuple(zip(below.columns, below.outputs, strict=True))
        return steps.projected(_limited(limit.limit, None, below.input, ()), outputs)
    return _limited(limit.limit, limit.offset, below, ties)


def _should_postpone(project: nodes.Project) -> bool:
    """Whether a projection should move above a LIMIT. Below it, a batch of 1,000 rows may be computed to return ten."""
    return costs.evaluation(project.outputs) > 0 and not walk.is_volatile(project.outputs)


def _limited(limit: Expression | None, offset: Expression | None, below: Node, ties: tuple[tree.SortKey, ...]) -> Node:
    skipped, count = rows_in(offset, 0.0), rows_in(limit, math.inf)
    return nodes.Limit(
        columns=below.columns,
        rows=limited_rows(below.rows, limit, offset),
        order=below.order,
        startup=cost_of_first(below, skipped),
        cost=cost_of_first(below, skipped + count),
        input=below,
        limit=limit,
        offset=offset,
        ties=ties,
    )


def limited_rows(rows: float, limit: Expression | None, offset: Expression | None) -> float:
    """Estimate how many of `rows` rows a LIMIT and an OFFSET keep."""
    return max(min(rows - rows_in(offset, 0.0), rows_in(limit, math.inf)), 1.0)


def _keeps_first_row(limit: tree.Limit) -> bool:
    """Whether a LIMIT is certain to return the first row."""
    match limit.limit:
        # The plan cache parameterizes a literal LIMIT only if it is 2 or more.
        case tree.Const(value=int() as count) | tree.Param(expected=count):
            return count > 0 and limit.offset is None
    return False


def _is_one_key(node: Node) -> bool:
    while isinstance(node, nodes.Project):
        node = node.input
    return isinstance(node, nodes.TableScan) and node.access.single


def rows_in(expression: Expression | None, absent: float) -> float:
    """Estimate a row count such as a LIMIT. Returns `absent` if it is missing or NULL."""
    if expression is None:
        return absent
    if isinstance(expression, tree.Const):
        return absent if expression.value is None else max(float(expression.value), 0.0)
    return (isinstance(expression, tree.Param) and expression.expected) or UNKNOWN_ROWS


def plan_sort(context: PlanContext, sort: tree.Sort, want: Requirements, top: Top | None = None) -> Node:
    """Plan ORDER BY. `top` is the LIMIT directly above it."""
    late = postponed(sort)
    if late is None:
        return _sort(context, sort, want, top)
    early, outputs = late
    return steps.projected(_sort(context, early, want, top), outputs)


def _sort(context: PlanContext, sort: tree.Sort, parent_want: Requirements, top: Top | None) -> Node:
    want = Requirements(sort.keys, parent_want.rows)
    source = sort.input if top is None else limit_each_partition(sort, top)
    below = context.build(source, want if not walk.is_volatile(sort.keys) else ALL)
    plan = _sorted(context, context.build(source, ALL) if below.order else below, want, top)
    if below.order and any(isinstance(node, nodes.VectorScan) for node in nodes.all_below(plan)):
        # `below` sorts the first table and joins the others by lookups. That is best for the few candidates that a
        # vector index returns.
        proposed = _sorted(context, below, want, top)
        plan = proposed if searches_first(proposed) else plan
    elif below.order:
        plan = _choose_walk_or_sort(context, steps.in_order(context.estimates, below, want), plan, want, top, source)
    same = next((n for n, (a, b) in enumerate(zip(parent_want.order, sort.keys, strict=False)) if a != b), None)
    return replace(plan, order=min(len(parent_want.order), len(sort.keys)) if same is None else same)


def _sorted(context: PlanContext, below: Node, want: Requirements, top: Top | None) -> Node:
    if top is not None:
        below = with_nearest(context, below, want.order[0], top)
    return steps.in_order(context.estimates, below, want, top)


def with_rival_sort(context: PlanContext, source: Relation, walking: Node, want: Requirements) -> Node:
    """Return a `Choice` between a walk of `source` and a sort, or the walk alone if no `Choice` applies."""
    sorting = steps.in_order(context.estimates, context.build(source, ALL), want)
    plan = _choose_walk_or_sort(context, walking, sorting, want, None, source)
    return plan if isinstance(plan, nodes.Choice) else walking


def _choose_walk_or_sort(
    context: PlanContext, walking: Node, sorting: Node, want: Requirements, top: Top | None, source: object
) -> Node:
    """Choose the walk or the sort, or return a `Choice` of both if the estimates cannot decide."""
    walk_cost = cost_of_first(walking, want.rows)
    prefers_walk = walk_cost <= sorting.cost * (_WALK_BONUS if want.few else 1.0)
    if want.few and _is_branched_scan(walking):
        return walking  # each side of the branch walks or sorts by itself, and the estimates describe only one
    first, (above, start) = walking if prefers_walk else sorting, _above_walk(walking)
    if (top is None and not want.few) or not above or "rival_plans" in context.off:
        return first
    drops_rows = any(map(_drops_rows, above))
    if isinstance(start, nodes.Sort):
        if top is None or not drops_rows or start.rows <= SAMPLED_ROWS_MIN or start.top is not None:
            return first
        if sorting.cost >= walking.cost or sorting.cost * _WALK_BONUS <= walking.startup:
            return walking if sorting.cost >= walking.cost else sorting
        if _may_repeat(source) and _may_sample(start.input, above):
            return _by_sample(context, walking, sorting, start, want, first)
        return walking if walk_cost <= sorting.cost else sorting
    is_safe = walking.cost <= sorting.cost * _WALK_BONUS or not drops_rows
    if (prefers_walk and is_safe) or not _may_repeat(source):
        return first
    other = steps.with_columns(sorting if prefers_walk else walking, columns := _shared(walking, sorting))
    trial, counts = (
        (0, counts_before_walk(context, sorting, walk_cost))
        if prefers_walk
        else _trial(context, walking, sorting, want.rows)
    )
    return nodes.Choice(
        columns=columns,
        plans=(steps.with_columns(first, columns), other),
        sorting=int(prefers_walk),
        top=top,
        budget=max(round(max(min(walk_cost, sorting.cost) * 2, _min_cost(sorting)) / costs.FETCH), _BUDGET_MIN),
        certain=round(_min_cost(sorting) / costs.ENTRY),
        trial=trial,
        counts=counts,
        **steps.streaming(first),
    )


def _trial(context: PlanContext, walking: Node, sorting: Node, rows: float) -> tuple[int, tuple[Count, ...]]:
    """Return the rows that a walk may read before a sort that is estimated to be cheaper, or 0 for no trial.

    The walk's estimate rests on guessed selectivities, and it ends at once if most rows pass. Trying that costs at most
    half of what the sort is certain to cost. If that depends on counts of its entries, they are returned too.
    """
    least, most = (reads * max(rows, 1.0) for reads in _TRIAL_READS)
    for cost, counts in (_min_cost(sorting), ()), counts_before_trial(context, sorting, rows):
        trial = min(cost / 2 / costs.FETCH, most)
        if trial >= least and walking.startup <= cost / 2:
            return round(trial), counts
    return 0, ()


def _may_repeat(source: object) -> bool:
    """Whether two plans may both read a relation."""
    return is_repeatable(source) and not walk.has(source, tree.CteScan)


def _may_sample(table: Node, above: list[Node]) -> bool:
    """Whether a table's first rows are cheap, and no grouping or window above could fail on incomplete groups."""
    is_grouped = any(isinstance(node, nodes.Aggregate | nodes.Window) for node in above)
    return not is_grouped and table.startup <= table.cost * _SAMPLE_STARTUP_MAX


def _by_sample(
    context: PlanContext, sorts_first: Node, joins_first: Node, sort: nodes.Sort, want: Requirements, likely: Node
) -> Node:
    """Build a plan that runs `sorts_first` if its join keeps enough of a sample of the rows that `sort` would read."""
    join_cost = (sorts_first.cost - sorts_first.startup) / sort.rows
    # The plans cost the same if the join keeps this share, because `sorts_first` joins `want.rows / share` rows.
    share = min(max(want.rows, 1.0) * join_cost / max(joins_first.cost - sorts_first.startup, 1.0), _KEPT_SHARE_MAX)
    size = math.ceil(min(_SAMPLE_HITS / share, sort.rows * _SAMPLE_SHARE_MAX))

    def unsorted(node: Any) -> Any:
        """Copy the plan, so that EXPLAIN ANALYZE counts its rows separately, and replace the sort by the sample."""
        if node is sort:
            return replace(_rows_of(walk.transformed(sort.input, unsorted), size, 0), cleared=sort.cleared)
        return node if not isinstance(node, Node) else None if nodes.children(node) else replace(node)

    test = _rows_of(walk.transformed(sorts_first, unsorted), 1, max(round(size * share) - 1, 0))
    cost, column = cost_of_first(sort.input, size) + size * join_cost, context.ids.take()
    is_enough = nodes.Apply(
        columns=(column,),
        rows=1.0,
        startup=cost,
        cost=cost,
        input=nodes.ValuesScan(columns=(), rows=1.0, lists=((),)),
        plan=replace(test, startup=cost, cost=cost),
        kind="exists",
        test=None,
        outer=(),
        lazy=False,
        reached=None,
        pure=True,
    )
    columns = _shared(sorts_first, joins_first)
    either = steps.branched([(tree.ColumnRef(column, oids.BOOL), sorts_first)], joins_first, columns)
    return nodes.Parameter(columns=columns, input=either, value=is_enough, **steps.streaming(likely))


def _rows_of(node: Node, count: int, skipped: int) -> Node:
    offset = tree.Const(skipped, oids.INT8) if skipped else None
    return _limited(tree.Const(count, oids.INT8), offset, node, ())


def _is_branched_scan(node: Node) -> bool:
    while isinstance(node, nodes.Project | nodes.TieSort | nodes.Apply | nodes.Parameter):
        node = node.input
    return isinstance(node, nodes.Branch)


def _min_cost(node: Node) -> float:
    """Return the minimum cost of a sorting plan for any parameters. A smaller `Choice` budget would be wasted."""
    match node:
        case nodes.TableScan(access=access):
            is_fixed = not (access.low or access.high or access.region or access.gathers or access.shard)
            return (
                node.cost if is_fixed and all(isinstance(one.expression, tree.Const) for one in access.equal) else 0.0
            )
        case nodes.Race(scan=scan, rivals=rivals):
            return min(map(_min_cost, (scan, *(rival.plan for rival in rivals))))
        case (
            nodes.IndexJoin(left=inner)
            | nodes.Project(input=inner)
            | nodes.Filter(input=inner)
            | nodes.Distinct(input=inner)
            | nodes.Aggregate(input=inner)
            | nodes.Apply(input=inner)
            | nodes.NestedLoop(left=inner, lateral=(_, *_))
            | nodes.Sort(input=inner)
        ):
            return _min_cost(inner)
        case nodes.HashJoin(left=left, right=right, kind=kind, left_first=left_first):
            # The side that is read first may turn out empty, and end the join.
            first, second = (_min_cost(left), _min_cost(right)) if left_first else (_min_cost(right), _min_cost(left))
            return first + second if first or (kind not in ("inner", "semi") and not left_first) else 0.0
    return 0.0


def _shared(one: Node, other: Node) -> tuple[tree.ColumnId, ...]:
    return tuple(column for column in one.columns if column in other.columns)


def _above_walk(node: Node) -> tuple[list[Node], Node]:
    """Return the joins, filters and groupings above the scan or sort that provides a plan's order, and that node.

    Without such nodes no `Choice` is needed, because a scan can switch to another index by itself (`nodes.Race`).
    """
    above: list[Node] = []
    while not isinstance(node, nodes.TableScan | nodes.Race | nodes.Branch | nodes.Sort):
        if isinstance(node, nodes.Limit | nodes.Choice) or not nodes.children(node):
            return [], node
        if isinstance(node, nodes.NestedLoop) and steps.is_single(node.left):
            node = node.right
            continue
        if isinstance(node, nodes.Append):  # each input is an ordered scan or a sort
            break
        if not isinstance(node, nodes.Project | nodes.TieSort | nodes.Apply | nodes.Parameter | nodes.Materialize):
            above.append(node)
        node = nodes.children(node)[0]
    return above, node


def _drops_rows(node: Node) -> bool:
    """Whether this node may consume any number of a walk's rows for each row that it returns."""
    match node:
        case nodes.IndexJoin(kind="inner", scan=scan, condition=condition):
            return condition is not None or scan.condition is not None or not scan.access.index.primary
        case nodes.IndexJoin(kind="left") | nodes.NestedLoop(kind="left"):
            return False
        case nodes.Distinct() | nodes.Aggregate() | nodes.Window():
            return False
    return True
