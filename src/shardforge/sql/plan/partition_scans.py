"""Finds the scans of partitioned tables in a statement, and expands them into the partitions that a plan reads.

The binder leaves a partitioned table as a single unexpanded scan (`Scan.spread`), so that the cost of binding does not
depend on the number of partitions. `numbered` gives each such scan a number, and `readings_in` collects its conditions
after pushdown. Once partitions have been chosen from those conditions, `with_partitions_read` expands the scans.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any, NamedTuple

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.partition_maps import Kept
from shardforge.sql.bind.partitions import expand_partitions
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.pgdata import EQUAL
from shardforge.sql.plan.logical import ColumnIds
from shardforge.sql.plan.paths.terms import column_terms
from shardforge.sql.plan.rules.pushdown import comparisons_for, push_into


class Chosen(NamedTuple):
    """The partitions that one plan of a statement includes."""

    read: Mapping[int, Kept]
    """The partitions to read, by scan number."""
    changed: Mapping[int, Kept]
    """The partitions to modify, by the oid of each target table."""


class Reading(NamedTuple):
    """One scan of a partitioned table, with the conditions that its rows must satisfy."""

    scan: tree.Scan
    conditions: list[tree.Expression]


def unexpanded_scans(parts: Iterable[object]) -> list[tree.Scan]:
    """Return the unexpanded scans of partitioned tables among these nodes."""
    return [part for part in parts if type(part) is tree.Scan and part.spread]


def numbered[B: tree.BoundStatement](bound: B) -> B:
    """Give each unexpanded scan a unique number, which identifies it after the rewrite rules have run."""
    numbers: dict[object, int] = {}

    def change(node: Any) -> Any:
        if type(node) is not tree.Scan or not node.spread:
            return None
        return replace(node, spread=numbers.setdefault((node.table.id, node.columns), len(numbers) + 1))

    return walk.transformed(bound, change)


def with_partitions_read[B: tree.BoundStatement](bound: B, catalog: CatalogSnapshot, chosen: Chosen | None) -> B:
    """Expand each numbered scan into its chosen partitions, or into all of them if `chosen` is None."""
    ids = ColumnIds(bound)
    expanded: dict[int, tree.Relation] = {}  # copies of one subquery have to stay equal

    def change(node: Any) -> Any:
        if type(node) is not tree.Scan or not node.spread:
            return None
        if node.spread not in expanded:
            kept = None if chosen is None else chosen.read[node.spread]
            expanded[node.spread] = expand_partitions(catalog, node, kept, ids.take)
        return expanded[node.spread]

    return walk.transformed(bound, change)


def deciding_literals(bound: tree.BoundStatement) -> set[int]:
    """Find the parameters whose values decide whether a top-N query should read the partitions in index order.

    They are bounds on a column that is in no index. A wrong selectivity guess would cause a full scan of every
    partition.
    """
    parts = list(walk.nodes(bound))
    scans = unexpanded_scans(parts)
    if not scans or not walk.has(bound, tree.Limit) or not walk.has(bound, tree.Sort):
        return set()
    conditions = [one for part in parts if type(part) is tree.Filter for one in walk.conjuncts(part.condition)]
    found: set[int] = set()
    for scan in scans:
        assert scan.table.partitioning is not None, "only a partitioned table is spread"
        keyed = {part.column_id for index in scan.table.indexes for part in index.columns}
        keyed |= {part.column_id for part in scan.table.partitioning.columns}
        terms = [term for term in column_terms(scan, conditions) if term.strategy != EQUAL and term.place not in keyed]
        found |= {part.index for term in terms for part in walk.nodes(term.value) if type(part) is tree.Param}
    return found


def readings_in(relations: Iterable[object]) -> list[Reading]:
    """Find every scan of a partitioned table in the relations. The rules must have pushed the conditions down."""
    parts = [part for relation in relations for part in walk.nodes(_without_barriers(relation))]
    found = [
        Reading(part.input, walk.conjuncts(part.condition))
        for part in parts
        if type(part) is tree.Filter and type(part.input) is tree.Scan and part.input.spread
    ]
    scans = unexpanded_scans(parts)
    bare = Counter(map(id, scans)) - Counter(id(reading.scan) for reading in found)
    return found + [Reading(scan, []) for scan in scans if id(scan) in bare]


def _without_barriers(relation: Any) -> Any:
    """Push comparisons through security barriers. That is safe here, because pruning evaluates nothing per row."""

    def change(node: Any) -> Any:
        if type(node) is not tree.Filter or type(node.input) is not tree.AllowedRows:
            return None
        below = push_into(node.input.input, comparisons_for(node.input, walk.conjuncts(node.condition)))
        return replace(node, input=walk.transformed(below, change))

    return walk.transformed(relation, change) if walk.has(relation, tree.AllowedRows) else relation
