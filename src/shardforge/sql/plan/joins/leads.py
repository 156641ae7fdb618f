"""The plans that a join changes to when one of its inputs turns out to have few rows. See `nodes.Lead`.

A shared plan cannot know whether `created > $1` leaves five rows or all. Its estimate is a tenth, for which it pays to
read the other tables whole.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from itertools import chain
from typing import Any, Final, NamedTuple

from shardforge import limits
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.plan import nodes, steps
from shardforge.sql.plan.accesses import Access, Count
from shardforge.sql.plan.context import PlanContext
from shardforge.sql.plan.costs import cost_of_first
from shardforge.sql.plan.lazy import LazyColumn, leaves
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.paths.terms import may_fail

COST_MIN: Final = limits.declare(__name__, "COST_MIN", 2000, small=1)
"""A cheaper join has too little to gain for the time that further plans take."""
FEW: Final = limits.declare(__name__, "FEW", 10, small=1)
"""The rows of its first input for which a rival is planned."""
RIVALS_MAX: Final = 2
_OVER_THEIR_INPUT: Final = (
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
"""Scans whose entries together are a bound on the work of a plan: one, or one for each partition."""


class Beginning(NamedTuple):
    """The plan of an input that may come first, and the search for the join that begins with such a plan."""

    node: Node
    join: Callable[[Node], Node | None]


def with_rivals(context: PlanContext, best: Node, rows: float, beginnings: Iterable[Beginning]) -> Node:
    """The best plan for so many rows, with a rival for each input that may have far fewer rows than its estimate."""
    if best.cost < COST_MIN:
        return best
    own, cost = _measures(best), cost_of_first(best, rows)
    others = [one for one in beginnings if _may_be_few(context, one.node) and not _same(_measures(one.node), own)]
    others.sort(key=lambda one: one.node.cost)
    if cost >= COST_MIN:
        return _with_counts(best, own, cost, others)
    if others and not own:  # counting would cost more than a LIMIT takes, but that saves nothing if few rows pass
        plan = others[0].join(others[0].node)
        if plan is not None and _measures(plan) and cost_of_first(plan, rows) < COST_MIN:
            return plan
    return best


def _with_counts(best: Node, own: list[_Measure], cost: float, beginnings: list[Beginning]) -> Node:
    plans, counts = [best], list[Count]()
    for first, join in beginnings[:RIVALS_MAX]:
        rival = join(replace(first, rows=float(FEW), startup=0.0, cost=first.cost * FEW / first.rows))
        if rival is not None and (most := int(FEW * cost / rival.cost / 2)) >= FEW:
            counts += [_count(measure, most, len(plans)) for measure in _measures(first)]
            plans.append(rival)
    if not counts:
        return best
    # The first input of the best plan may have still fewer rows.
    limited = ((measure, int(sum(scan.rows for scan in measure) * cost / best.cost / 2)) for measure in own)
    counts[:0] = [_count(measure, most, 0) for measure, most in limited if most >= FEW]
    columns = tuple(column for column in best.columns if all(column in plan.columns for plan in plans))
    alike = tuple(steps.with_columns(plan, columns) for plan in plans)
    return nodes.Lead(columns=columns, plans=alike, counts=tuple(counts), **steps.streaming(best))


def _may_be_few(context: PlanContext, node: Node) -> bool:
    scans = chain(*_measures(node)) if node.rows >= 2 * FEW else ()
    return any(_is_guess(scan.access) and context.estimates.is_measured(scan.table) for scan in scans)


def _count(measure: _Measure, most: int, plan: int) -> Count:
    return Count(tuple((scan.table, scan.access) for scan in measure), most, plan)


def _same(one: list[_Measure], other: list[_Measure]) -> bool:
    return {id(scan.access) for scan in chain(*one)} == {id(scan.access) for scan in chain(*other)}


def _measures(node: Node) -> list[_Measure]:
    """A join has those of its first input, if it only looks rows up for that one's."""
    if isinstance(node, nodes.IndexJoin) or (isinstance(node, nodes.NestedLoop) and node.lateral):
        return _measures(node.left)
    if isinstance(node, nodes.TableScan | nodes.Filter) and _has_gate(node):
        return []
    if isinstance(node, nodes.TableScan):
        return [] if node.access.whole or any(map(_may_fail_for_a_row, _values(node.access))) else [(node,)]
    if isinstance(node, nodes.Append):
        parts = [_measures(part) for part in node.inputs]
        return [tuple(chain(*(part[0] for part in parts)))] if parts and all(parts) else []
    below = nodes.children(node) if isinstance(node, _OVER_THEIR_INPUT) else ()
    return [measure for one in below for measure in _measures(one)]


def _has_gate(node: nodes.TableScan | nodes.Filter) -> bool:
    """A condition without a column may keep the values of an access from being computed, and from failing."""
    return any(walk.references(part).isdisjoint(node.columns) for part in walk.conjuncts(node.condition))


def _may_fail_for_a_row(value: Any) -> bool:
    """Another input may have no rows for that outer row, and the join would then never compute the value."""
    return not isinstance(value, LazyColumn) and any(leaves(value)) and may_fail(value)


def _values(access: Access) -> Iterator[Expression]:
    yield from (one.expression for one in (*access.equal, access.low, access.high) if one is not None)
    yield from (one.value for one in (*access.searches, access.region) if one is not None)
    yield from chain(*(bound.more for bound in (access.low, access.high) if bound is not None), access.shard or ())
    for arm in access.arms:
        yield from _values(arm)


def _is_guess(access: Access) -> bool:
    """Whether statistics could not tell how many entries it has, because a value is no constant."""
    return not all(isinstance(value, tree.Const) for value in _values(access))
