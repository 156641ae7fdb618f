"""Determines whether a statement can delete or change a key that foreign keys reference. PURE.

If it cannot, the referencing tables, which may have thousands of partitions, are neither planned nor locked.
"""

from __future__ import annotations

from shardforge.sql.bind import tree
from shardforge.sql.bind.inheritance import is_whole
from shardforge.sql.bind.partition_maps import Kept, partitions_in_order
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.snapshot import CatalogSnapshot


def may_lose_keys(change: tree.Insert | tree.Update | tree.Delete, catalog: CatalogSnapshot, kept: Kept | None) -> bool:
    """Whether a statement can delete or change a key of its target that foreign keys reference.

    `kept` lists the target's partitions that remain after pruning, or is None for all.
    """
    if isinstance(change, tree.Insert):
        return change.conflict is not None and change.conflict.assignments is not None
    if isinstance(change, tree.Delete) or is_whole(change.table):
        return True
    assigned = {attnum for attnum, _ in change.assignments}
    names = {column.name for column in change.table.columns if column.id in assigned}
    return _may_change_keys(change.table, names, catalog, kept)


def _may_change_keys(table: Table, assigned: set[str], catalog: CatalogSnapshot, kept: Kept | None) -> bool:
    """Whether an UPDATE of the `assigned` columns can change a referenced key of a table or of its partitions.

    Any column of a unique index may be referenced. Moving a row to another partition removes all its keys.
    """
    if any(trigger.row and trigger.timing == "b" for trigger in table.triggers):
        return True
    changed = {column.id for column in table.columns if column.name in assigned or column.generated}
    if any(
        part.column_id in changed for index in table.indexes if index.unique and index.name for part in index.columns
    ):
        return True
    if table.partitioning is None:
        return False
    if any(part.expression is not None or part.column_id in changed for part in table.partitioning.columns):
        return True
    return any(_may_change_keys(part, assigned, catalog, kept) for part in partitions_in_order(catalog, table, kept))
