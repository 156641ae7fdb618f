"""Flattens a join tree into a graph of inputs, which may be joined in any order that respects their dependencies.

`search` chooses the order. In `a JOIN b ON ... LEFT JOIN c ON c.x = b.x`, either `a` or `b` may come first, but `c`
must follow `b`.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId, Expression
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.plan.comparisons import as_comparison, same_key
from shardforge.sql.plan.context import PlanContext
from shardforge.sql.plan.logical import Relation, columns_of, free_columns, is_repeatable, pass_through
from shardforge.sql.plan.uniqueness import has_at_most_one_match


@dataclass(frozen=True, slots=True)
class Input:
    """One join input. Unless `kind` is "inner", it is the right side of a join of that kind on the conditions `own`."""

    relation: Relation
    columns: frozenset[ColumnId]
    kind: str = "inner"
    own: tuple[Expression, ...] = ()
    lateral: bool = False
    needs: frozenset[int] = frozenset()
    """The inputs that must come before it."""
    waits: bool = False
    """Whether it is read only after the preceding inputs have produced a row (see `effects`)."""

    @property
    def may_lead(self) -> bool:
        """Whether a plan can begin with it."""
        return self.kind == "inner" and not self.needs


class Condition(NamedTuple):
    """A condition of an inner join or above the joins. It is evaluated once all inputs in `needs` are joined."""

    expression: Expression
    needs: frozenset[int]
    group: int | None = None
    """The inputs that share the key which it equates (`shared_keys`). One link to any of them implies the others."""


@dataclass(slots=True)
class Graph:
    """The inputs of some joins, and their conditions."""

    inputs: list[Input] = field(default_factory=list)
    conditions: list[Condition] = field(default_factory=list)
    first: int | None = None
    """The input with which every plan begins, if there is one."""

    def needed_by(self, columns: set[ColumnId] | frozenset[ColumnId]) -> frozenset[int]:
        """Return the inputs that produce these columns."""
        producers = (n for n, item in enumerate(self.inputs) if item.kind not in ("semi", "anti"))
        return frozenset(n for n in producers if not self.inputs[n].columns.isdisjoint(columns))


def graph_of(join: tree.Join, *, reorders: bool) -> Graph:
    """Build the graph of a join. If `reorders`, the joins below it are flattened too."""
    graph = Graph()
    _add_join(graph, join, reorders=reorders)
    if not reorders or not _may_reorder(join):
        graph.first = 0
    return graph


def _may_reorder(join: tree.Join) -> bool:
    """Whether a join may be reordered, because it does not matter how often its condition or lateral side runs."""
    return not walk.is_volatile(join.condition) and (not join.lateral or is_repeatable(join.right))


def _add(graph: Graph, relation: Relation, *, reorders: bool) -> None:
    yield_point()
    conditions: list[Expression] = []
    join = relation
    if isinstance(relation, tree.Filter) and not walk.is_volatile(relation.condition):
        join, conditions = relation.input, walk.conjuncts(relation.condition)
    may_flatten = reorders and isinstance(join, tree.Join) and join.kind not in ("full", "right") and _may_reorder(join)
    if may_flatten and all(map(walk.references, conditions)):  # a column-free condition is evaluated once, above
        _add_join(graph, join, reorders=True)
        graph.conditions += [Condition(part, graph.needed_by(walk.references(part))) for part in conditions]
    else:
        graph.inputs.append(Input(relation, frozenset(columns_of(relation))))


def _add_join(graph: Graph, join: tree.Join, *, reorders: bool) -> None:
    reorders = reorders and _may_reorder(join)
    _add(graph, join.left, reorders=reorders)
    conditions = walk.conjuncts(join.condition)
    lateral_needs = graph.needed_by(free_columns(join.right)) if join.lateral else frozenset()
    columns = frozenset(columns_of(join.right))
    if join.kind not in ("inner", "cross"):
        needs = lateral_needs | graph.needed_by(walk.references(tuple(conditions)) - columns)
        graph.inputs.append(Input(join.right, columns, join.kind, tuple(conditions), bool(lateral_needs), needs))
        return
    if lateral_needs:
        graph.inputs.append(Input(join.right, columns, lateral=True, needs=lateral_needs))
    else:
        _add(graph, join.right, reorders=reorders)
    everything = frozenset(range(len(graph.inputs)))
    for part in conditions:
        needs = everything if walk.is_volatile(part) else graph.needed_by(walk.references(part))
        graph.conditions.append(Condition(part, needs))


def turned(context: PlanContext, graph: Graph) -> Iterator[Graph]:
    """For each semi join that allows it, yield a graph that starts with the join's right side as an inner input.

    That must not duplicate left rows. If the join has only equalities, the right side is reduced to its distinct join
    keys. Otherwise it must already have at most one match for each left row.
    """
    may_reorder = graph.first is None and not any(item.waits for item in graph.inputs)
    for number, item in enumerate(graph.inputs if may_reorder else ()):
        sides = [_sides(condition, item.columns) for condition in item.own]
        if item.kind != "semi" or item.lateral or not sides:
            continue
        if None in sides:
            yield from _as_inner(graph, number)
            continue
        outputs = tuple((context.ids.take(), side[1]) for side in sides if side is not None)
        conditions = list(graph.conditions)
        for (column, value), side in zip(outputs, filter(None, sides), strict=True):
            context.estimates.alias(column, value)
            call = side[0]
            args = tuple(tree.ColumnRef(column, arg.type, arg.typmod) if arg is value else arg for arg in call.args)
            conditions.append(Condition(replace(call, args=args), graph.needed_by(walk.references(args)) | {number}))
        columns = tuple(column for column, _ in outputs)
        values = tree.Project(tree.Distinct(tree.Project(item.relation, outputs)), pass_through(columns))
        inputs = [Input(values, frozenset(columns)) if other is item else other for other in graph.inputs]
        yield Graph(inputs, conditions, first=number)


def _as_inner(graph: Graph, number: int) -> Iterator[Graph]:
    """Yield a graph that starts with a semi join's right side as an inner input, if each row has at most one match."""
    item = graph.inputs[number]
    is_copy = any(other is not item and not other.columns.isdisjoint(item.columns) for other in graph.inputs)
    if not is_copy and has_at_most_one_match(item.relation, walk.conjunction(list(item.own))):
        inputs = [Input(item.relation, item.columns) if other is item else other for other in graph.inputs]
        join_conditions = [Condition(part, graph.needed_by(walk.references(part)) | {number}) for part in item.own]
        yield Graph(inputs, graph.conditions + join_conditions, first=number)


def _sides(condition: Expression, columns: frozenset[ColumnId]) -> tuple[tree.Call, Expression] | None:
    """If a condition equates an expression over `columns` with one over other inputs, return (condition, the
    former).
    """
    comparison = as_comparison(condition)
    if comparison is None or comparison.strategy != EQUAL or not isinstance(condition, tree.Call):
        return None
    for _, ours, theirs in (comparison, comparison.flipped()):
        used = walk.references(ours)
        if (
            used
            and used <= columns
            and columns.isdisjoint(walk.references(theirs))
            and same_key(ours.type, theirs.type)
        ):
            return condition, ours
    return None
