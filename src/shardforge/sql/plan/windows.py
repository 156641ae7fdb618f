"""Plans window functions, either over a full sort or streamed over ordered input that is read only as far as needed.

Streaming applies to queries such as these:

    SELECT lag(x) OVER (ORDER BY id) FROM t ORDER BY id LIMIT 10
    SELECT * FROM (SELECT *, row_number() OVER (ORDER BY id) AS n FROM t) q WHERE n <= 10
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from shardforge.sql.bind import tree
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.descriptors import FIRST_USER_OID
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.plan import costs, nodes, steps
from shardforge.sql.plan.comparisons import as_comparison, without_key
from shardforge.sql.plan.context import PlanContext
from shardforge.sql.plan.costs import ALL, Requirements, cost_of_first
from shardforge.sql.plan.logical import RANKS
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.sorts import rows_in, with_rival_sort
from shardforge.sql.types import oids

SHIFTS: Final = {"lag": -1, "lead": 1}
"""The functions that read one other row, each with its direction."""
_OF_FRAMES: Final = frozenset(("first_value", "last_value", "nth_value"))


def plan_window(
    context: PlanContext, window: tree.Window, want: Requirements, conditions: Sequence[Expression] = ()
) -> Node:
    """Plan a window. Only the rows that satisfy `conditions` are needed."""
    full_plan = context.build(window.input, ALL)
    keys = (*(tree.SortKey(key, descending=False, nulls_first=False) for key in window.partition_by), *window.order_by)
    figures = steps.blocking(full_plan, costs.sorting(full_plan.rows) + full_plan.rows * costs.KEEP)
    sorting = _node(window, full_plan, figures | {"order": _shared_order(keys, want)})
    if not (want.few or conditions) or "streamed_windows" in context.off:
        return sorting
    streamed = _streamed(context, window, want, conditions)
    if streamed is None:
        return sorting
    if isinstance(streamed.input, nodes.Choice):  # it falls back to a sort by itself
        return streamed
    is_cheaper = cost_of_first(streamed, steps.rows_to_read(context.estimates, streamed, want)) < sorting.cost
    return streamed if is_cheaper else sorting


def _shared_order(keys: Sequence[tree.SortKey], want: Requirements) -> int:
    """Return the length of the common prefix of `keys` and the requested order."""
    shared = min(len(keys), len(want.order))
    return next((n for n in range(shared) if keys[n] != want.order[n]), shared)


def _node(window: tree.Window, below: Node, figures: dict[str, Any]) -> nodes.Window:
    return nodes.Window(
        columns=(*below.columns, *(column for column, _ in window.calls)),  # not always in the relation's order
        input=below,
        partition_by=window.partition_by,
        order_by=window.order_by,
        frame=window.frame,
        calls=tuple(call for _, call in window.calls),
        **figures,
    )


def _streamed(
    context: PlanContext, window: tree.Window, want: Requirements, conditions: Sequence[Expression]
) -> nodes.Window | None:
    """Plan the window over presorted input. Returns None if there is none, or if all rows would be read anyway."""
    early = all(_can_emit_early(call, window.frame) for _, call in window.calls)
    last = _last_rank(window, conditions) if early and not window.partition_by else None
    keys = (*_partition_order(window, want), *window.order_by)
    order = _shared_order(keys, want)
    rank_limit = math.inf if last is None else ranked_rows(last.bound)
    rows = min(want.rows, rank_limit) if order or not want.order else rank_limit
    if rows == math.inf or not (early or window.partition_by):
        return None
    partition = Requirements(keys[: len(window.partition_by)])
    below = context.build(window.input, Requirements(keys, rows))
    if keys and not below.order:
        return None
    below = steps.in_order(context.estimates, below, Requirements(keys, rows))
    if keys:
        below = with_rival_sort(context, window.input, below, Requirements(keys, rows))
    ahead = 1.0 if early else below.rows / context.estimates.groups((k.expression for k in partition.order), below.rows)
    node = _node(window, below, steps.streaming(below, costs.KEEP) | {"order": order})
    return replace(
        node,
        rows=min(node.rows, rank_limit),
        startup=cost_of_first(node, ahead),
        cost=cost_of_first(node, rank_limit),
        streaming=nodes.Streaming(keys, early, last),
    )


def _can_emit_early(call: tree.WindowCall, frame: tree.Frame) -> bool:
    """Whether a call's first values can be computed from the first rows of a partition.

    User-defined aggregates are excluded, because they could observe that values are recomputed when more rows arrive.
    """
    if call.aggregate is not None:
        return call.aggregate.proc < FIRST_USER_OID and frame.end != "unbounded_following"
    return call.name in RANKS or call.name in SHIFTS or (call.name in _OF_FRAMES and frame.end != "unbounded_following")


def _partition_order(window: tree.Window, want: Requirements) -> list[tree.SortKey]:
    """Choose an order for the partition keys. Any order works, so it starts like the requested order if possible."""
    remaining, keys = list(window.partition_by), []
    for key in want.order:
        value = without_key(key.expression)[0]
        if value not in remaining:
            break
        remaining.remove(value)
        keys.append(key)
    return keys + [tree.SortKey(value, descending=False, nulls_first=False) for value in remaining]


def _last_rank(window: tree.Window, conditions: Sequence[Expression]) -> nodes.LastRank | None:
    """Find the bound on a rank in a condition such as `row_number() <= 10`."""
    ranks = {c: n for n, (c, call) in enumerate(window.calls) if call.aggregate is None and call.name in RANKS}
    for comparison in filter(None, map(as_comparison, conditions)):
        for strategy, rank, bound in (comparison, comparison.flipped()):
            is_count = isinstance(bound, tree.Const | tree.Param) and bound.type in (oids.INT2, oids.INT4, oids.INT8)
            if strategy <= EQUAL and is_count and isinstance(rank, tree.ColumnRef) and rank.column in ranks:
                return nodes.LastRank(ranks[rank.column], bound)
    return None


def ranked_rows(bound: Expression) -> float:
    """Estimate the rows that a window returns before a rank exceeds `bound`."""
    return rows_in(bound, 0.0) + 1
