"""Searches for a join order by extending each of the best partial plans with one input at a time.

Plans are left-deep. Only the best plan is kept for each set of inputs, and only the best few sets of each size. The
search is therefore exhaustive for four inputs, and takes polynomial time for many.
"""

from __future__ import annotations

import copy
import functools
from collections.abc import Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.plan import costs, steps
from shardforge.sql.plan.context import PlanContext
from shardforge.sql.plan.costs import ALL, Requirements, cost_of_first
from shardforge.sql.plan.joins import leads
from shardforge.sql.plan.joins.effects import order_by_effects
from shardforge.sql.plan.joins.graph import Graph, Input, graph_of, turned
from shardforge.sql.plan.joins.methods import Step, fixed_columns
from shardforge.sql.plan.joins.shared_keys import link_shared_keys, without_implied
from shardforge.sql.plan.logical import columns_of
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.paths.scans import may_give_order

_STEPS_MAX: Final = 800
"""The approximate number of joins to try per graph, unless a single plan needs more."""
_SAME_ROWS: Final = 1.01
"""Row estimates within this factor count as equal."""


class _Partial(NamedTuple):
    """A plan for some of the inputs."""

    node: Node
    inputs: frozenset[int]
    in_order: bool = False
    """Whether it must provide the requested order. With a single row so far, a later input can still provide it."""


def plan_join(context: PlanContext, join: tree.Join, want: Requirements) -> Node:
    """Find the best plan for a join tree."""
    if join.kind == "right":
        join = replace(join, kind="left", left=join.right, right=join.left)
    if join.kind == "full":
        right = Input(join.right, frozenset(columns_of(join.right)), "full")
        step, left = Step(context, right, walk.conjuncts(join.condition), []), context.build(join.left, ALL)
        return min(step.ways(left, in_order=False), key=lambda node: node.cost)
    full_plan = None if want == ALL else context.build(join, ALL)
    if full_plan is not None and not want.order and want.rows >= full_plan.rows:
        return full_plan
    graph = graph_of(join, reorders="join_order" not in context.off)
    has_effects = context.acting or walk.is_volatile(join)
    if has_effects:
        order_by_effects(context, graph)
    elif not context.hurried and "pass_equalities" not in context.off:
        link_shared_keys(graph)
    share = 1.0 if full_plan is None else min(want.rows / full_plan.rows, 1.0)
    searches = [_Search(context, one, want, share) for one in (graph, *turned(context, graph))]
    plans = [plan for search in searches for plan in search.plans()]
    if not plans:
        assert full_plan is not None, "there is a plan without an order"
        return full_plan
    best = min(plans, key=lambda node: cost_of_first(node, steps.rows_to_read(context.estimates, node, want)))
    if want.order or has_effects or context.hurried or "rival_joins" in context.off:
        return best
    beginnings = functools.cache(lambda: [one for search in searches for one in search.beginnings()])
    return leads.with_rivals(context, best, want.rows, beginnings)


class _Search:
    """The search over one graph. `share` is the fraction of the result rows that will be read."""

    def __init__(self, context: PlanContext, graph: Graph, want: Requirements, share: float) -> None:
        self._context, self._graph, self._want, self._share = context, graph, want, share
        self._fixed = fixed_columns(graph.inputs)
        self._steps: dict[tuple[int, tuple[int, ...]], Step] = {}
        self._factors: dict[int, float] = {}
        """By input, the multiple of its estimated rows that this search assumes."""
        self._conditions_of: list[list[int]] = [[] for _ in graph.inputs]
        for number, condition in enumerate(graph.conditions):
            for needed in condition.needs:
                self._conditions_of[needed].append(number)

    def plans(self) -> list[Node]:
        """Return the complete plans, in the requested order if there is one."""
        return self._complete_plans(list(self._beginnings()))

    def beginnings(self) -> Iterator[leads.Beginning]:
        """The inputs that may come first."""
        for first in self._beginnings():
            join = functools.partial(self._best_from, first.inputs)
            yield leads.Beginning(first.node, join, functools.partial(self._best_without, first.inputs))

    def _best_without(self, inputs: frozenset[int], factor: float) -> Node | None:
        search = copy.copy(self)
        search._factors = dict.fromkeys(inputs, factor)
        search._steps = {key: step for key, step in self._steps.items() if key[0] not in inputs}
        others = [first for first in self._beginnings() if first.inputs != inputs]
        return min(search._complete_plans(others), key=lambda node: node.cost, default=None)

    def _best_from(self, inputs: frozenset[int], first: Node) -> Node | None:
        return min(self._complete_plans([_Partial(first, inputs)]), key=lambda node: node.cost, default=None)

    def _complete_plans(self, partials: list[_Partial]) -> list[Node]:
        count = len(self._graph.inputs)
        width = max(_STEPS_MAX // (count * count), 1)
        for size in range(1, count):
            best: dict[tuple[frozenset[int], int], _Partial] = {}
            for partial in sorted(partials, key=lambda partial: self._rank(partial, count - size))[:width]:
                for extended in self._larger(partial):
                    key = extended.inputs, extended.node.order
                    best[key] = self._better(best[key], extended) if key in best else extended
            partials = list(best.values())
        return [partial.node for partial in partials if partial.node.order or not self._want.order]

    def _better(self, one: _Partial, other: _Partial) -> _Partial:
        """Choose between two plans for the same inputs.

        Both return the same rows. Their estimates differ because each join's is rounded up to one row, which would
        favour the plan that filters last. So only the costs count, and the winner gets the lower estimate.
        """
        winner = other if self._rank(other, 0) < self._rank(one, 0) else one
        rows = min(one.node.rows, other.node.rows)
        return winner if winner.node.rows < rows * _SAME_ROWS else winner._replace(node=replace(winner.node, rows=rows))

    def _rank(self, partial: _Partial, left: int) -> float:
        """Return a partial plan's cost for the rows that will be read, plus a guess for the `left` remaining joins."""
        node = partial.node
        rows = node.rows * self._share
        return cost_of_first(node, rows) + rows * left * costs.FETCH

    def _beginnings(self) -> Iterator[_Partial]:
        graph, context = self._graph, self._context
        for number, item in enumerate(graph.inputs):
            if not item.may_lead or graph.first not in (None, number):
                continue
            inputs, full_plan = frozenset((number,)), context.build(item.relation, ALL)
            conditions = [c.expression for c in graph.conditions if c.needs <= inputs]
            for node in self._first(item, full_plan):
                yield _Partial(steps.filtered(context.estimates, node, conditions), inputs, bool(self._want.order))

    def _first(self, item: Input, whole: Node) -> Iterator[Node]:
        """The plans of the input that a join begins with."""
        context, rows = self._context, max(whole.rows * self._share, 1.0) if self._want.few else ALL.rows
        if not self._want.order:
            yield replace(
                context.build(item.relation, Requirements(rows=rows)) if rows < whole.rows else whole, order=0
            )
            return
        keys = self._keys_over(item.columns)
        if steps.is_single(whole):
            yield replace(whole, order=0)
        elif keys and (self._want.few or keys == self._want.order):
            want = Requirements(keys, rows)
            if may_give_order(context, item.relation, want) and (ordered := context.build(item.relation, want)).order:
                yield ordered
            elif self._want.few:  # sort it first, so that only its first rows are joined
                yield steps.in_order(context.estimates, replace(whole, order=0), Requirements(keys))

    def _keys_over(self, columns: frozenset[ColumnId]) -> tuple[tree.SortKey, ...]:
        """Return the longest prefix of the requested order that references only these columns."""
        keys = self._want.order
        count = next((n for n, key in enumerate(keys) if not walk.references(key) <= columns), len(keys))
        return keys[:count]

    def _larger(self, partial: _Partial) -> Iterator[_Partial]:
        """Yield every extension of a partial plan by one input."""
        graph, joined = self._graph, partial.inputs
        ready = [n for n, item in enumerate(graph.inputs) if n not in joined and item.needs <= joined]
        due = {n: self._ready_conditions(n, joined) for n in ready}
        connected = [n for n in ready if due[n] or graph.inputs[n].kind != "inner" or graph.inputs[n].lateral]
        for number in connected or ready:
            yield_point()
            item, conditions = graph.inputs[number], [graph.conditions[n].expression for n in due[number]]
            key = number, due[number] if item.kind == "inner" else ()
            step = self._steps.get(key)
            if step is None:
                joining = conditions if item.kind == "inner" else list(item.own)
                factor = self._factors.get(number, 1.0)
                step = self._steps[key] = Step(self._context, item, joining, self._fixed, factor)
            for node in self._join_plans(partial, item, step):
                done = node if item.kind == "inner" else steps.filtered(self._context.estimates, node, conditions)
                yield _Partial(done, joined | {number}, partial.in_order)

    def _join_plans(self, partial: _Partial, item: Input, step: Step) -> Iterator[Node]:
        left = partial.node
        if not partial.in_order or left.order:
            yield from (node for node in step.ways(left, in_order=partial.in_order) if node.order == left.order)
            return
        # The plan has a single row so far. Either that remains true, or this input provides the order.
        yield from filter(steps.is_single, step.ways(left, in_order=True))
        keys = self._keys_over(item.columns | frozenset(left.columns))
        if keys and item.kind == "inner" and not item.lateral:
            yield from (node for node in step.again(left, Requirements(keys, self._want.rows)) if node.order)

    def _ready_conditions(self, number: int, there: frozenset[int]) -> tuple[int, ...]:
        """Return the conditions that can be evaluated once input `number` is added to the inputs `there`."""
        conditions = self._graph.conditions
        due = [n for n in self._conditions_of[number] if len(conditions[n].needs - there) == 1]
        return without_implied(conditions, due)
