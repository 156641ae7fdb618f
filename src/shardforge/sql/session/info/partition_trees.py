"""Partitioned tables and indexes as trees: the rows of pg_partition_tree and similar functions.

Source: PostgreSQL 15, src/backend/utils/adt/partitionfuncs.c.
"""

from __future__ import annotations

from collections.abc import Iterator

from shardforge.sql.bind.partitions import partitions_of
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.kinds import IndexRelation
from shardforge.sql.catalog.snapshot import CatalogSnapshot


def _place(snapshot: CatalogSnapshot, oid: int) -> tuple[Table, int] | None:
    """(the table that a table or index is of, the oid of what it is a part of, or 0); None: it is in no tree."""
    found = snapshot.relation_by_id(oid)
    if isinstance(found, IndexRelation):
        return (found.table, found.index.parent) if found.index.parent or found.table.partitioning else None
    if not isinstance(found, Table) or (found.bound is None and found.partitioning is None):
        return None
    return found, 0 if found.bound is None else found.bound.parent


def partition_tree(snapshot: CatalogSnapshot, oid: int) -> Iterator[tuple[int, int | None, bool, int]]:
    """(oid, that of what it is a part of, whether it is a leaf, level) of a table or index and of all below it."""
    place = _place(snapshot, oid)
    waiting = [] if place is None else [(place[0], oid, place[1], 0)]
    while waiting:
        table, own, parent, level = waiting.pop(0)
        yield own, parent or None, table.partitioning is None, level
        for part in partitions_of(snapshot, table):
            below = [part.id] if own == table.id else [index.id for index in part.indexes if index.parent == own]
            waiting += [(part, found, own, level + 1) for found in below]


def partition_ancestors(snapshot: CatalogSnapshot, oid: int) -> Iterator[int]:
    """A table or index and what it is a part of, the innermost first."""
    while oid and (place := _place(snapshot, oid)) is not None:
        yield oid
        oid = place[1]
