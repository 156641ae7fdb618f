"""Estimates the rows of each node of a shared plan for the values of one statement.

The plan's own estimates are averages over all values, but programs use the figure in EXPLAIN as an approximate count.
Planning the statement again with its values could give other nodes. Instead, this module calls the planner's estimation
functions on the existing nodes, from the scans upwards, with constants in place of the parameters.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import Expression
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.plan import nodes
from shardforge.sql.plan.constants import with_values
from shardforge.sql.plan.context import ScanContext
from shardforge.sql.plan.estimate import Estimates, function_rows
from shardforge.sql.plan.guards import NOTHING_KNOWN, Guards
from shardforge.sql.plan.joins.methods import joined_rows, partners
from shardforge.sql.plan.nodes import Node
from shardforge.sql.plan.paths.indexes import KnownPaths
from shardforge.sql.plan.sorts import limited_rows
from shardforge.sql.plan.windows import ranked_rows


class RowEstimates:
    """The row estimates of one plan. Without `values`, they are the plan's own."""

    def __init__(
        self, root: Node, estimates: Estimates, catalog: CatalogSnapshot, values: Sequence[Any] | None
    ) -> None:
        self._estimates, self._catalog, self._values = estimates, catalog, values or ()
        self._known: dict[int, float] = {}
        self._ctes: dict[int, Node] = {}
        for node in nodes.all_below(root):
            if isinstance(node, nodes.With | nodes.Merge):
                ctes = node.ctes if isinstance(node, nodes.With) else (node.merged,)
                self._ctes.update((cte.name, cte.plan) for cte in ctes)

    def of(self, node: Node) -> float:
        """Estimate the rows that a node returns."""
        if not self._values or not node.rows:
            return node.rows
        if id(node) not in self._known:
            yield_point()
            self._known[id(node)] = max(self._estimate(node), 1.0)
        return self._known[id(node)]

    def _estimate(self, node: Node) -> float:
        estimates = self._estimates
        match node:
            case nodes.TableScan():
                return self._scanned(node)
            case nodes.FunctionScan(functions=functions):
                return max(map(function_rows, self._given(functions)), default=1.0)
            case nodes.CteScan(name=name) if name in self._ctes:
                return self._in_proportion(node, self._ctes[name])
            case nodes.Filter(input=inner, condition=condition):
                return self.of(inner) * estimates.share(self._given(walk.conjuncts(condition)))
            case nodes.Join(pairing=nodes.Pairing() as pairing):
                return self._joined(node, pairing)
            case nodes.Limit(input=inner, limit=limit, offset=offset):
                limit, offset = (one and with_values(one, self._values) for one in (limit, offset))
                return limited_rows(self.of(inner), limit, offset)
            case nodes.Aggregate(input=inner, keys=keys):
                return estimates.groups(keys, self.of(inner))
            case nodes.Distinct(input=inner, on=on, types=types):
                return estimates.groups(on or map(tree.ColumnRef, node.columns, types), self.of(inner))
            case nodes.Window(input=inner, streaming=nodes.Streaming(last=nodes.LastRank(bound=bound))):
                return min(self.of(inner), ranked_rows(with_values(bound, self._values)))
            case nodes.Append() | nodes.SetOperation():
                return sum(map(self.of, nodes.children(node)))
            case nodes.With(body=inner) | nodes.Branch(otherwise=inner):
                return self.of(inner)
            case nodes.KeptKeys() | nodes.NearestVectors():
                return node.rows
        below = nodes.children(node)
        return self._in_proportion(node, below[0]) if below else node.rows

    def _given(self, expressions: Iterable[Expression]) -> list[Expression]:
        return [with_values(one, self._values) for one in expressions]

    def _in_proportion(self, node: Node, source: Node) -> float:
        return node.rows * self.of(source) / source.rows if source.rows else node.rows

    def _scanned(self, node: nodes.TableScan) -> float:
        scan, conditions = node.origin
        if not conditions:
            return node.rows
        guards = Guards(tree.Query(scan, ()), NOTHING_KNOWN)
        context = ScanContext(self._catalog, self._estimates, guards, frozenset())
        return KnownPaths().of(context, scan, self._given(conditions))[1]

    def _joined(self, node: nodes.Join, pairing: nodes.Pairing) -> float:
        outer = nodes.children(node)[pairing.is_swapped]
        found = None if pairing.lookup is None else self.of(pairing.lookup)
        matches = partners(self._estimates, self.of(pairing.inner), self._given(pairing.conditions), found)
        return joined_rows(node.kind, self.of(outer), matches)
