"""Decides whether an UPDATE can process its rows in portions, with the same result as processing all at once.

It cannot if it changes keys, because the rows then depend on each other. In `SET id = id + 1`, a row takes a unique key
that a later row frees. Foreign key actions also apply to all rows together, at the end of the statement. In such an
UPDATE, all rows complete each step before the next begins, and are held in lists that can spill to disk.
"""

from __future__ import annotations

from shardforge.sql.bind.walk import references
from shardforge.sql.plan.table_changes import TableChange
from shardforge.sql.plan.table_forms import space_of


def updates_independently(change: TableChange, assigned: frozenset[int]) -> bool:
    """Whether an update of these columns changes no key of the table, or of one of its partitions."""
    changed = assigned.union(attnum for attnum, _ in change.generated)
    if not changed.isdisjoint(_key_columns(change)):
        return False
    if (partitions := change.partitions) is None:
        return True
    for oid, part in partitions.changes.items():
        partition_columns = frozenset(there for here, there in partitions.attnums[oid].items() if here in changed)
        if not updates_independently(part, partition_columns):
            return False
    return changed.isdisjoint(references(partitions.key))


def _key_columns(change: TableChange) -> set[int]:
    """Return the columns of primary, shard, unique and referenced keys, and of exclusion constraints."""
    table = change.table
    found = set(space_of(table, table.indexes[0]).shard_key)
    for index in table.indexes:
        if index.primary or index.unique or index.guarded:
            found.update(part.column_id for part in index.columns)
            for value in (*change.index_expressions.get(index.id, ()), change.index_predicates.get(index.id)):
                if value is not None:
                    used = references(value)
                    found.update(attnum for attnum, column in change.row.items() if column in used)
    for referencing in change.referencing:
        found.update(referencing.key.target_columns)
    return found
