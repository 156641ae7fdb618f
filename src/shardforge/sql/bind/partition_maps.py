"""Caches the `PartitionMap` of each partitioned table, which routes rows to partitions. All plans share it.

Invariant: a commit that changes the partition bounds under a table also changes that table's `partitions` or
`partitioning`. A plan that depends on the table's descriptor therefore need not depend on the partitions that it does
not use.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.kinds import StoredRelation
from shardforge.sql.catalog.partitioning import PartitionMap
from shardforge.sql.catalog.snapshot import CatalogSnapshot

MAPS_MAX: Final = 4096
"""Maximum number of cached maps per database. The oldest is evicted first, so maps of dropped tables age out."""

type Kept = Mapping[int, frozenset[int]]
"""The partitions that survive pruning, by oid: maps each partitioned table to its surviving direct children."""


class _Known(NamedTuple):
    table: Table
    overlay: int
    """The version of the catalog snapshot that the map was built from, if the snapshot had uncommitted DDL; otherwise
    0.

    The module's invariant might not hold before the commit, so such a map is valid only for that version.
    """
    map: PartitionMap

    def is_of(self, table: Table, overlay: int) -> bool:
        """Whether the map was built from the same definition. Equal partition lists can have different bounds."""
        known = self.table
        is_same = known.partitions is table.partitions and known.partitioning is table.partitioning
        return is_same and (known.version, self.overlay) == (table.version, overlay)


def partition_map(catalog: CatalogSnapshot, table: Table) -> PartitionMap:
    """The map from the rows of a partitioned table to the oids of its partitions."""
    assert table.partitioning is not None, "asked of partitioned tables"
    snapshot = catalog.unrecorded()
    overlay = snapshot.version if snapshot.changes else 0
    maps: dict[tuple[int, bool], _Known] = snapshot.derived.setdefault(PartitionMap, {})
    key = table.id, bool(overlay)
    cached = maps.get(key)
    if cached is not None and cached.is_of(table, overlay):
        return cached.map
    parts = filter(None, map(snapshot.table_by_id, table.partitions))
    built = PartitionMap(table.partitioning, [(part.id, part.bound) for part in parts if part.bound is not None])
    if cached is None and len(maps) >= MAPS_MAX:
        del maps[next(iter(maps))]
    maps[key] = _Known(table, overlay, built)
    return built


def has_own_actions(partition: Table) -> bool:
    """Whether a partition has triggers, or foreign keys that its parent lacks."""
    return bool(partition.triggers) or any(not key.parent for key in partition.foreign_keys)


def any_has_own_actions(catalog: CatalogSnapshot, table: Table) -> bool:
    """Whether a partition at any level `has_own_actions`. Leaf partitions without actions are never visited."""
    found = catalog.unrecorded().referring([table.id], _parent_unless_plain)
    return any(has_own_actions(one) or any_has_own_actions(catalog, one) for one in found if isinstance(one, Table))


def _parent_unless_plain(relation: StoredRelation) -> tuple[int, ...]:
    if not isinstance(relation, Table) or relation.bound is None:
        return ()
    return (relation.bound.parent,) if relation.partitioning is not None or has_own_actions(relation) else ()


def root_of(catalog: CatalogSnapshot, table: Table) -> int:
    """The oid of the table at the top of a partition's tree. Any other table is its own root."""
    parent = None if table.bound is None else catalog.table_by_id(table.bound.parent)
    return table.id if parent is None else root_of(catalog, parent)


def partitions_in_order(catalog: CatalogSnapshot, table: Table, kept: Kept | None = None) -> list[Table]:
    """All or the `kept` partitions of a table, in the order of their bounds. Rows are read in this order."""
    known = partition_map(catalog, table)
    oids = known.names if kept is None else known.in_order(kept.get(table.id, ()))
    return list(filter(None, map(catalog.table_by_id, oids)))
