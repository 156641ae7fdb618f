"""The scans of partitioned tables in a statement, and their replacement by the partitions that a plan reads.

The binder leaves such a table as one scan (`Scan.spread`), so that binding does not cost by its partitions.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any, NamedTuple

from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.partition_maps import Kept
from shardforge.sql.bind.partitions import partitions_read
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.plan.comparisons import EQUAL
from shardforge.sql.plan.logical import ColumnIds
from shardforge.sql.plan.paths.terms import column_terms
from shardforge.sql.plan.rules.pushdown import comparisons_for, push_into


class Chosen(NamedTuple):
    """The partitions that one plan of a statement has."""

    read: Mapping[int, Kept]
    """By the number of each scan."""
    changed: Mapping[int, Kept]
    """By the oid of each table that the statement changes."""


class Reading(NamedTuple):
    """One place at which a partitioned table is read. Only the rows that pass the conditions matter there."""

    scan: tree.Scan
    conditions: list[tree.Expression]


def spread_scans(parts: Iterable[object]) -> list[tree.Scan]:
    """The scans among these nodes that stand for the partitions of their tables."""
    return [part for part in parts if type(part) is tree.Scan and part.spread]


def numbered[B: tree.BoundStatement](bound: B) -> B:
    """The statement with a number of its own in each such scan, by which it is found again after the rules."""
    numbers: dict[object, int] = {}

    def change(node: Any) -> Any:
        if type(node) is not tree.Scan or not node.spread:
            return None
        return replace(node, spread=numbers.setdefault((node.table.id, node.columns), len(numbers) + 1))

    return walk.transformed(bound, change)


def with_partitions_read[B: tree.BoundStatement](bound: B, catalog: CatalogSnapshot, chosen: Chosen | None) -> B:
    """The statement with the chosen partitions in the place of each numbered scan, or with all of them."""
    ids = ColumnIds(bound)
    made: dict[int, tree.Relation] = {}  # copies of one subquery have to stay equal

    def change(node: Any) -> Any:
        if type(node) is not tree.Scan or not node.spread:
            return None
        if node.spread not in made:
            kept = None if chosen is None else chosen.read[node.spread]
            made[node.spread] = partitions_read(catalog, node, kept, ids.take)
        return made[node.spread]

    return walk.transformed(bound, change)


def deciding_literals(bound: tree.BoundStatement) -> set[int]:
    """The parameters whose values decide whether the first rows of an order come from the partitions' indexes.

    They bound a column that no index has. A wrong guess of how many rows pass would have every partition read whole.
    """
    parts = list(walk.nodes(bound))
    scans = spread_scans(parts)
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
    """Every place at which the relations read a partitioned table. The rules have brought conditions down to them."""
    parts = [part for relation in relations for part in walk.nodes(_without_barriers(relation))]
    found = [
        Reading(part.input, walk.conjuncts(part.condition))
        for part in parts
        if type(part) is tree.Filter and type(part.input) is tree.Scan and part.input.spread
    ]
    scans = spread_scans(parts)
    bare = Counter(map(id, scans)) - Counter(id(reading.scan) for reading in found)
    return found + [Reading(scan, []) for scan in scans if id(scan) in bare]


def _without_barriers(relation: Any) -> Any:
    """The relation with all comparisons at its tables. Choosing partitions evaluates nothing for a row."""

    def change(node: Any) -> Any:
        if type(node) is not tree.Filter or type(node.input) is not tree.AllowedRows:
            return None
        below = push_into(node.input.input, comparisons_for(node.input, walk.conjuncts(node.condition)))
        return replace(node, input=walk.transformed(below, change))

    return walk.transformed(relation, change) if walk.has(relation, tree.AllowedRows) else relation
