"""Compiles a plan into a tree of operators, for `Executable`.

Plan nodes only describe the work. An operator holds the compiled expressions of one node, and opens a cursor for each
execution.
"""

from __future__ import annotations

from collections.abc import Callable

from shardforge.sql.catalog.operator_classes import index_layout
from shardforge.sql.execute.access import AccessReader
from shardforge.sql.execute.adaptive.branches import Branch, Parameter
from shardforge.sql.execute.adaptive.choice import Choice
from shardforge.sql.execute.adaptive.join import AdaptiveJoin
from shardforge.sql.execute.adaptive.lazy_plan import LazyPlan, can_compile_lazily
from shardforge.sql.execute.adaptive.lead import Lead
from shardforge.sql.execute.adaptive.race import Race, Rival
from shardforge.sql.execute.dml.change import compile_change
from shardforge.sql.execute.dml.merge import Merge
from shardforge.sql.execute.expressions import Layout
from shardforge.sql.execute.operators import (
    aggregation,
    apply,
    basic,
    counting,
    ctes,
    distinct,
    functions,
    joins,
    locking,
    scans,
    sorting,
    windows,
)
from shardforge.sql.execute.operators.basic import Operator
from shardforge.sql.execute.operators.catalog_scans import VirtualScan
from shardforge.sql.execute.operators.index_join import IndexJoin
from shardforge.sql.execute.operators.kept_keys import KeptKeys
from shardforge.sql.execute.operators.merge_append import MergeAppend
from shardforge.sql.execute.operators.nearest import NearestRows
from shardforge.sql.execute.operators.nearest_texts import NearestTexts
from shardforge.sql.execute.operators.streamed_windows import StreamedWindow
from shardforge.sql.execute.operators.ties import ByTies, Stretch
from shardforge.sql.execute.rows import required_by, row_key_function
from shardforge.sql.opclasses.base import Radius
from shardforge.sql.plan import nodes
from shardforge.sql.plan.joins.tenants import outer_tenant
from shardforge.sql.plan.nodes import Node

Wrap = Callable[[Node, Operator], Operator]


class Compiler:
    """Builds operators from plan nodes. `wrap` can wrap each one, as EXPLAIN ANALYZE does to count rows."""

    def __init__(self, wrap: Wrap | None = None, *, fast_paths: bool = True, singly: bool = False) -> None:
        self.singly = singly
        """Whether the plan runs row by row (`Run.singly`)."""
        self.fast_paths = fast_paths
        """Whether operators may use fast paths. A session can disable them."""
        self._wrap = wrap
        self._given: Operator | None = None
        self._made: list[Operator] = []
        self.scans: list[scans.TableScanOperator] = []

    def compile_over(self, node: Node, given: Operator) -> Operator:
        """Compile a plan whose `GivenRows` leaf is the operator `given`."""
        before, self._given = self._given, given
        operator = self.compile(node)
        self._given = before
        return operator

    def compile(self, node: Node) -> Operator:
        """Compile a node and its subtree."""
        operator = self._sources(node)
        if operator is None:
            operator = self._compile_operator(node)
        if operator is not self._given:
            self._made.append(operator)
        return operator if self._wrap is None else self._wrap(node, operator)

    def has_effects(self, since: int = 0) -> bool:
        """Whether any operator compiled so far, starting at index `since`, has side effects."""
        return any(operator.has_effects for operator in self._made[since:])

    def _sources(self, node: Node) -> Operator | None:
        match node:
            case nodes.TableScan():
                return self._scan(node)
            case nodes.NearestScan(index=index, search=search):
                distance = index_layout(index).classes[search.column].distance(search.operator)
                return NearestRows(node, distance) if isinstance(distance, Radius) else NearestTexts(node)
            case nodes.VectorScan(scan=scan, race=race):
                from shardforge.sql.execute.operators.nearest_vectors import VectorRows  # loads numpy

                return VectorRows(node, self.compile(race or scan))
            case nodes.NearestVectors(input=inner):
                from shardforge.sql.execute.operators.nearest_vectors import NearestVectors

                return NearestVectors(node, self.compile(inner))
            case nodes.VirtualTableScan():
                return VirtualScan(node)
            case nodes.ValuesScan(columns=columns, lists=lists):
                return basic.ValuesScan(columns, lists)
            case nodes.GivenRows():
                return self._given
            case nodes.FunctionScan():
                return functions.FunctionScan(node.columns, node.functions, node.widths, node.ordinality)
            case nodes.CteScan(columns=columns, name=name, positions=positions):
                return ctes.CteScan(columns, name, positions)
            case nodes.Insert() | nodes.Update() | nodes.Delete():
                return compile_change(node, self)
            case nodes.Merge(changes=changes):
                return Merge(node, self, [compile_change(change, self) for change in changes])
        return None

    def _compile_operator(self, node: Node) -> Operator:
        match node:
            case nodes.Filter(input=inner, condition=condition):
                before = len(self._made)
                return basic.Filter(self.compile(inner), condition, self.has_effects(before))
            case nodes.Project(input=inner, columns=columns, outputs=outputs):
                return basic.Project(self.compile(inner), columns, outputs)
            case nodes.Materialize(input=inner):
                return basic.Materialize(self.compile(inner))
            case nodes.KeptKeys(input=inner):
                return KeptKeys(node, self.compile(inner))
            case nodes.ProjectSet(input=inner, columns=columns, outputs=outputs):
                return functions.ProjectSet(self.compile(inner), columns, outputs)
            case nodes.Apply():
                source, before = self.compile(node.input), len(self._made)
                subquery = self.compile(node.plan)
                kind = apply.LazyApply if node.lazy else apply.Apply
                return kind(node, source, subquery, self.has_effects(before))
            case nodes.LockRows():
                before = len(self._made)
                return locking.LockRows(node, self.compile(node.input), self.has_effects(before))
            case nodes.Limit(input=inner, limit=limit, offset=offset, ties=ties):
                return sorting.Limit(self.compile(inner), limit, offset, ties)
            case nodes.Sort(input=inner, keys=keys, top=top):
                return sorting.Sort(self.compile(inner), keys, top)
            case nodes.Distinct(input=inner, on=on, types=types):
                return distinct.Distinct(self.compile(inner), on, types)
            case nodes.SetOperation():
                left, right = self.compile(node.left), self.compile(node.right)
                key = row_key_function(node.types, node.orders)
                return distinct.SetOperation(node.columns, node.op, node.all, left, right, key)
            case nodes.Append(columns=columns, inputs=inputs, keys=keys) if keys:
                return MergeAppend(columns, [self.compile(inner) for inner in inputs], keys)
            case nodes.Append(columns=columns, inputs=inputs):
                return basic.Append(columns, [self.compile(inner) for inner in inputs])
            case nodes.HashJoin() | nodes.NestedLoop() | nodes.IndexJoin():
                join = self._compile_join(node)
                join.required = required_by(node)
                return join
            case nodes.Aggregate(columns=columns, input=nodes.TableScan() as scan) if counting.counts_rows(node):
                counted = self._scan(scan)
                if counted.access.owns is None:
                    return counting.CountRows(columns, counted)
        return self._compile_adaptive(node)

    def _compile_join(self, node: Node) -> Operator:
        match node:
            case nodes.HashJoin():
                return joins.HashJoin(
                    node.kind,
                    node.columns,
                    self.compile(node.left),
                    self.compile(node.right),
                    node.left_keys,
                    node.right_keys,
                    node.condition,
                    node.left_first,
                )
            case nodes.NestedLoop():
                return joins.NestedLoop(
                    node.kind,
                    node.columns,
                    self.compile(node.left),
                    self.compile(node.right),
                    node.condition,
                    node.lateral,
                    node.left_first,
                )
            case nodes.IndexJoin(kind=kind, columns=columns, scan=scan, condition=condition):
                left = self.compile(node.left)
                look_ups = IndexJoin(kind, columns, left, self._scan(scan, left.layout), condition, outer_tenant(node))
                return look_ups if node.hashed is None else self._adaptive_join(look_ups, kind, node.hashed)
        raise AssertionError(f"a join: {type(node).__name__}")

    def _scan(self, node: nodes.TableScan, layout: Layout | None = None) -> scans.TableScanOperator:
        scan = scans.TableScanOperator(node, layout)
        self.scans.append(scan)
        return scan

    def _compile_fallback(self, node: Node) -> Operator:
        """Compile an alternative plan that an execution can switch to, lazily if possible.

        Under EXPLAIN ANALYZE it is compiled immediately, because every plan needs its counters.
        """
        return LazyPlan(node, _compiled) if self._wrap is None and can_compile_lazily(node) else self.compile(node)

    def _adaptive_join(self, look_ups: IndexJoin, kind: str, hashed: nodes.Hashed) -> Operator:
        lefts = basic.GivenRows(look_ups.left.columns)  # the real input is already open, and must not be narrowed
        right = self._compile_fallback(hashed.right)
        hashing = joins.HashJoin(
            kind, look_ups.columns, lefts, right, hashed.left_keys, hashed.right_keys, hashed.condition
        )
        return AdaptiveJoin(look_ups, hashing, hashed)

    def _compile_adaptive(self, node: Node) -> Operator:
        match node:
            case nodes.Race(scan=scan):
                rivals = [
                    Rival(AccessReader(scan.table, rival.access, {}), self._compile_fallback(rival.plan), rival.pace)
                    for rival in node.rivals
                ]
                return Race(self._scan(scan), rivals, node)
            case nodes.Choice(plans=(first, second), top=top):
                plans = [self.compile(first), self._compile_fallback(second)]
                return Choice(plans, None if top is None else sorting.compiled_top(top), node)
            case nodes.Lead(plans=(best, *rivals)):
                return Lead([self.compile(best), *map(self._compile_fallback, rivals)], node)
            case nodes.Branch(guard=guard, then=then, otherwise=otherwise):
                return Branch(guard, self.compile(then), self._compile_fallback(otherwise))
            case nodes.Parameter(input=inner, value=value):
                return Parameter(self.compile(inner), self.compile(value))
        return self._groups(node)

    def _groups(self, node: Node) -> Operator:
        match node:
            case nodes.TieSort(input=inner, keys=keys, presorted=presorted):
                stretch = Stretch(inner.columns)
                first = [key.expression for key in keys[:presorted]]
                return ByTies(self.compile(inner), first, stretch, sorting.Sort(stretch, keys[presorted:], None))
            case nodes.Aggregate(input=inner) if node.presorted:
                stretch = Stretch(inner.columns)
                grouping = aggregation.Aggregate(node, stretch)
                return ByTies(self.compile(inner), node.presorted, stretch, grouping)
            case nodes.Aggregate():
                return aggregation.Aggregate(node, self.compile(node.input))
            case nodes.Window(input=inner, streaming=None):
                return windows.Window(node, self.compile(inner))
            case nodes.Window(input=inner, streaming=nodes.Streaming() as streaming):
                return StreamedWindow(node, streaming, self.compile(inner))
            case nodes.With(body=body, ctes=plans):
                before = len(self._made)
                compiled = [
                    ctes.CteOperator(
                        cte.name,
                        self.compile(cte.plan),
                        None if cte.step is None else self.compile(cte.step),
                        cte.union_all,
                        cte.types,
                        cte.modifies,
                        cte.orders,
                    )
                    for cte in plans
                ]
                compiled_body = self.compile(body)
                return ctes.With(compiled_body, compiled, self._made[before:])
        raise AssertionError(f"a node of a plan: {type(node).__name__}")


def _compiled(node: Node) -> Operator:
    return Compiler().compile(node)
