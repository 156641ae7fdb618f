"""Implements pg_partition_tree and related functions for partitioned tables and indexes.

Source: PostgreSQL 15, src/backend/utils/adt/partitionfuncs.c.
"""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.sql.bind.partitions import partitions_of
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.kinds import IndexRelation
from shardforge.sql.catalog.snapshot import CatalogSnapshot


def _place(snapshot: CatalogSnapshot, oid: int) -> tuple[Table, int] | None:
    """Return the table of a table or index and its parent's oid (0 for a root), or None if it is not in a tree."""
    found = snapshot.relation_by_id(oid)
    if isinstance(found, IndexRelation):
        return (found.table, found.index.parent) if found.index.parent or found.table.partitioning else None
    if not isinstance(found, Table) or (found.bound is None and found.partitioning is None):
        return None
    return found, 0 if found.bound is None else found.bound.parent


def partition_tree(snapshot: CatalogSnapshot, oid: int) -> Iterator[tuple[int, int | None, bool, int]]:
    """Yield (oid, parent oid, is leaf, level) for a table or index and all of its descendants."""
    entry = _place(snapshot, oid)
    pending = [] if entry is None else [(entry[0], oid, entry[1], 0)]
    while pending:
        table, own, parent, level = pending.pop(0)
        yield own, parent or None, table.partitioning is None, level
        for part in partitions_of(snapshot, table):
            children = [part.id] if own == table.id else [index.id for index in part.indexes if index.parent == own]
            pending += [(part, found, own, level + 1) for found in children]


def partition_ancestors(snapshot: CatalogSnapshot, oid: int) -> Iterator[int]:
    """Yield a table or index, and then its ancestors from the nearest up."""
    while oid and (entry := _place(snapshot, oid)) is not None:
        yield oid
        oid = entry[1]
