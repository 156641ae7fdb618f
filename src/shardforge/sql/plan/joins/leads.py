"""Builds *rival* join plans, to which execution switches if an input turns out to have few rows. See `nodes.Lead`.

A plan is cached for all parameter values, so it cannot know whether `created > $1` matches five rows or all of them.
The planner assumes a tenth, and at that selectivity a full scan of the other tables is cheapest. With five rows, index
lookups would be far faster. So the join is planned again, starting from each such input and assuming that it has FEW
rows. At run time, the input's index entries are counted to choose among the plans.

The opposite case is an equality whose value is far more common than average (`skew`). The join is planned again with
that input as large as the most common value makes it. The statistics list such values, so nothing is counted.

An input whose scan tests a guard (`nodes.Branch`) is estimated as if that guard were false. The join is planned again
for the rows that remain if it is true, and the same guard chooses between the two plans.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from itertools import chain
from typing import Any, Final, NamedTuple

from shardforge import limits
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.plan import nodes, steps
from shardforge.sql.plan.accesses import Access, CommonValues, Count
from shardforge.sql.plan.context import PlanContext
from shardforge.sql.plan.costs import cost_of_first
from shardforge.sql.plan.joins.skew import skews
from shardforge.sql.plan.lazy import LazyColumn, leaves
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.paths.terms import may_fail

COST_MIN: Final = limits.declare(__name__, "COST_MIN", 2000, small=1)
"""The minimum cost of a join that gets rivals. A cheaper one gains too little to justify the planning time."""
RISKY_COST_MIN: Final = limits.declare(__name__, "RISKY_COST_MIN", 500, small=1)
"""The same for a join that reads a share of a table whatever its other inputs select, and so grows with that table."""
FEW: Final = limits.declare(__name__, "FEW", 10, small=1)
"""The row count that a rival plan assumes for its first input."""
RIVALS_MAX: Final = 2
_GAIN_MIN: Final = 1.5
"""A rival must be this many times cheaper for FEW rows. Below a factor of two, it runs only for fewer than FEW."""
_BEFORE_WALK_MAX: Final = 100
_BEFORE_TRIAL_PER_ROW: Final = 4
_PASS_THROUGH: Final = (
    nodes.Race,
    nodes.Lead,
    nodes.Limit,
    nodes.Project,
    nodes.Filter,
    nodes.Distinct,
    nodes.Aggregate,
    nodes.Sort,
    nodes.TieSort,
    nodes.Window,
)

type _Measure = tuple[nodes.TableScan, ...]
"""A *measure*: the scans whose index entries are counted to bound a plan's work. One scan, or one per partition."""


class Beginning(NamedTuple):
    """The plan of an input that may come first, and a function that finds the best join starting from such a plan."""

    node: Node
    join: Callable[[Node], Node | None]
    avoid: Callable[[float], Node | None]
    """Finds the best join that starts elsewhere, if this input has the given multiple of its estimated rows."""


type Beginnings = Callable[[], list[Beginning]]
"""Lists the inputs that may come first. Most joins never need them."""


def with_rivals(context: PlanContext, best: Node, rows: float, beginnings: Beginnings) -> Node:
    """Add to `best`, the plan for `rows` rows, rivals for the inputs that may be far from their estimated size."""
    plan, cost = best, cost_of_first(best, rows)
    if best.cost >= COST_MIN:
        plan = _with_leads(context, best, rows, beginnings())
    elif cost >= RISKY_COST_MIN and all(map(_is_open_ended, own := _measures(best))):
        plan = _with_counts(best, own, cost, _other_leads(context, own, beginnings()))
    if rows == math.inf:  # a common value only helps to fill a LIMIT
        plan = _with_common(context, plan, best, beginnings)
    return _with_guards(plan, beginnings()) if best.cost >= COST_MIN else plan


def _with_common(context: PlanContext, plan: Node, best: Node, beginnings: Beginnings) -> Node:
    """Add a rival for the common values of an equality to `plan`, which is `best` or a `Lead` that starts with it."""
    found = (skew for scan in _whole_scans(best) for skew in skews(context.estimates, scan))
    skew = max(found, key=lambda one: one.added_cost(one.factor), default=None)
    if skew is None or (added := skew.added_cost(skew.factor)) < COST_MIN:
        return plan
    own = next((one for one in beginnings() if _same(_measures(one.node), [(skew.scan,)])), None)
    if own is None or all(one is own or one.node.cost > best.cost + added for one in beginnings()):
        return plan
    rival = own.avoid(skew.factor)
    # The rival needs no margin, because the added cost leaves out the joins above the scan.
    if rival is None or not (common := skew.costing(rival.cost - best.cost)).keys:
        return plan
    if isinstance(plan, nodes.Lead) and plan is not best:
        return _lead([*plan.plans, rival], plan.counts, common)
    return _lead([plan, rival], (), common)


def _whole_scans(node: Node) -> Iterator[nodes.TableScan]:
    """Yield the scans that a join reads completely, whatever its other inputs return."""
    if isinstance(node, nodes.Join):
        yield from _whole_scans(node.left)
        if isinstance(node, nodes.HashJoin) or (isinstance(node, nodes.NestedLoop) and not node.lateral):
            yield from _whole_scans(node.right)
    elif isinstance(node, nodes.Filter | nodes.Project | nodes.Distinct):
        yield from _whole_scans(node.input)
    elif isinstance(node, nodes.TableScan):
        yield node


def _with_guards(best: Node, beginnings: list[Beginning]) -> Node:
    """Add a rival for each guard under which an input has far fewer rows."""
    guarded = [(side.cost, guard, side, one) for one in beginnings for guard, side in _guarded_sides(one.node)]
    sides: list[tuple[Expression, Node]] = []
    for _, guard, side, (first, join, _) in sorted(guarded, key=lambda found: found[0])[:RIVALS_MAX]:
        rival = join(replace(first, rows=min(first.rows, side.rows), startup=side.startup, cost=side.cost))
        if rival is not None and 2 * rival.cost <= best.cost:
            sides.append((guard, rival))
    columns = tuple(column for column in best.columns if all(column in rival.columns for _, rival in sides))
    return steps.branched(sides, best, columns)


def _guarded_sides(node: Node) -> Iterator[tuple[Expression, Node]]:
    """Yield the guards that a plan tests as soon as it starts, each with the scan that runs if it is true."""
    if isinstance(node, nodes.Branch):
        yield node.guard, node.then
        yield from _guarded_sides(node.otherwise)
    elif isinstance(node, nodes.Project | nodes.Distinct) or (isinstance(node, nodes.Filter) and not _has_gate(node)):
        yield from _guarded_sides(node.input)


def _with_leads(context: PlanContext, best: Node, rows: float, beginnings: list[Beginning]) -> Node:
    own, cost = _measures(best), cost_of_first(best, rows)
    others = _other_leads(context, own, beginnings)
    if cost >= COST_MIN:
        return _with_counts(best, own, cost, others)
    # `best` relies on stopping early at a LIMIT, which fails if few rows match. Counting would cost too much for so
    # cheap a plan, so switch to the other join order if it is cheap too.
    if others and not own:
        plan = others[0].join(others[0].node)
        if plan is not None and _measures(plan) and cost_of_first(plan, rows) < COST_MIN:
            return plan
    return best


def _other_leads(context: PlanContext, own: list[_Measure], beginnings: Iterable[Beginning]) -> list[Beginning]:
    """Return the inputs that may have few rows, cheapest first, except the one with the measures `own`."""
    others = [one for one in beginnings if _may_be_few(context, one.node) and not _same(_measures(one.node), own)]
    return sorted(others, key=lambda one: one.node.cost)


def _is_open_ended(measure: _Measure) -> bool:
    """Whether a measure includes a range with only one bound, which may select most of its table."""
    return any(_has_one_bound(scan.access) for scan in measure)


def _has_one_bound(access: Access) -> bool:
    return any(not arm.equal and (arm.low is None) != (arm.high is None) for arm in access.arms or (access,))


def _with_counts(best: Node, best_measures: list[_Measure], cost: float, beginnings: list[Beginning]) -> Node:
    plans, counts = [best], list[Count]()
    for first, join, _ in beginnings[:RIVALS_MAX]:
        rival = join(replace(first, rows=float(FEW), startup=0.0, cost=first.cost * FEW / first.rows))
        if rival is not None and _GAIN_MIN * rival.cost <= cost:
            limit = int(FEW * cost / rival.cost / 2)
            counts += [_count(measure, limit, len(plans)) for measure in _measures(first)]
            plans.append(rival)
    if not counts:
        return best
    # Count the first input of the best plan too, because it may be even smaller than those of the rivals.
    limited = ((measure, int(sum(scan.rows for scan in measure) * cost / best.cost / 2)) for measure in best_measures)
    counts[:0] = [_count(measure, limit, 0) for measure, limit in limited if limit >= FEW]
    return _lead(plans, tuple(counts), None)


def _lead(plans: list[Node], counts: tuple[Count, ...], common: CommonValues | None) -> Node:
    best = plans[0]
    columns = tuple(column for column in best.columns if all(column in plan.columns for plan in plans))
    aligned = tuple(steps.with_columns(plan, columns) for plan in plans)
    return nodes.Lead(columns=columns, plans=aligned, counts=counts, common=common, **steps.streaming(best))


def counts_before_walk(context: PlanContext, sorting: Node, walk_cost: float) -> tuple[Count, ...]:
    """Return the counts by which `sorting`, the second plan of a `nodes.Choice`, runs before the walk.

    With a fraction of the estimated entries, the sort costs that fraction of its estimate, and the walk must go that
    many times as far to fill its page.
    """
    if "rival_joins" in context.off:
        return ()
    fraction = min(math.sqrt(walk_cost / sorting.cost), 1.0)
    estimated = _estimated_counts(context, sorting)
    counts = (Count(one.accesses, min(int(fraction * one.most), _BEFORE_WALK_MAX), 1) for one in estimated)
    return tuple([count for count in counts if count.most >= FEW][:RIVALS_MAX])


def counts_before_trial(context: PlanContext, sorting: Node, rows: float) -> tuple[float, tuple[Count, ...]]:
    """Return counts that fail if `sorting` is slow enough to justify a trial of the walk, and its cost in that case.

    Only a sort that begins with an open-ended range gets any, because that may select most of its table. `rows` is the
    size of the page.
    """
    estimated = [] if "rival_joins" in context.off else _estimated_counts(context, sorting)
    if not any(_has_one_bound(access) for count in estimated for _, access in count.accesses):
        return 0.0, ()
    most = max(_BEFORE_WALK_MAX, int(rows * _BEFORE_TRIAL_PER_ROW))
    fraction = most / max(most, *(count.most for count in estimated))
    return sorting.cost * fraction, tuple([Count(one.accesses, min(one.most, most), 0) for one in estimated])


def _estimated_counts(context: PlanContext, node: Node) -> list[Count]:
    """Return the scans that a plan may begin with, each with the most entries for which its estimate holds."""
    while isinstance(node, nodes.Sort | nodes.Project | nodes.Distinct | nodes.Aggregate):
        node = node.input
    if isinstance(node, nodes.Lead):
        return list(node.counts) or _estimated_counts(context, node.plans[0])
    varying = (measure for measure in _measures(node) if _varies(context, measure))
    return [_count(measure, int(sum(scan.rows for scan in measure)), 0) for measure in varying]


def _may_be_few(context: PlanContext, node: Node) -> bool:
    return node.rows >= 2 * FEW and any(_varies(context, measure) for measure in _measures(node))


def _varies(context: PlanContext, measure: _Measure) -> bool:
    return any(_has_runtime_value(scan.access) and context.estimates.is_measured(scan.table) for scan in measure)


def _count(measure: _Measure, limit: int, plan: int) -> Count:
    return Count(tuple((scan.table, scan.access) for scan in measure), limit, plan)


def _same(one: list[_Measure], other: list[_Measure]) -> bool:
    return {id(scan.access) for scan in chain(*one)} == {id(scan.access) for scan in chain(*other)}


def _measures(node: Node) -> list[_Measure]:
    """Find the measures of a plan. A join that only does lookups for its first input has that input's measures."""
    if isinstance(node, nodes.IndexJoin) or (isinstance(node, nodes.NestedLoop) and node.lateral):
        return _measures(node.left)
    if isinstance(node, nodes.Apply):
        return _measures(node.input)
    if isinstance(node, nodes.TableScan | nodes.Filter) and _has_gate(node):
        return []
    if isinstance(node, nodes.TableScan):
        return [] if node.access.whole or any(map(_may_fail_for_a_row, _values(node.access))) else [(node,)]
    if isinstance(node, nodes.Append):
        parts = [_measures(part) for part in node.inputs]
        return [tuple(chain(*(part[0] for part in parts)))] if parts and all(parts) else []
    below = nodes.children(node) if isinstance(node, _PASS_THROUGH) else ()
    if isinstance(node, nodes.Lead) and node.common is not None:
        below = below[:-1]  # a small first input does not make that rival run
    return [measure for one in below for measure in _measures(one)]


def _has_gate(node: nodes.TableScan | nodes.Filter) -> bool:
    """Whether a node has a condition that uses none of its columns.

    If that condition is false, the scan's key values are never computed. Counting would compute them, which may fail.
    """
    return any(walk.references(part).isdisjoint(node.columns) for part in walk.conjuncts(node.condition))


def _may_fail_for_a_row(value: Any) -> bool:
    """Whether a value may fail for an outer row. The join might never compute it, if another input is empty."""
    return not isinstance(value, LazyColumn) and any(leaves(value)) and may_fail(value)


def _values(access: Access) -> Iterator[Expression]:
    yield from (one.expression for one in (*access.equal, access.low, access.high) if one is not None)
    yield from (one.value for one in (*access.searches, *access.region))
    yield from chain(*(bound.more for bound in (access.low, access.high) if bound is not None), access.shard or ())
    for arm in access.arms:
        yield from _values(arm)


def _has_runtime_value(access: Access) -> bool:
    """Whether an access has a non-constant value, so that statistics cannot predict its number of entries."""
    return not all(isinstance(value, tree.Const) for value in _values(access))
