"""Locates the rows that a foreign key references, in the unique index of a table or of one of its partitions."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from shardforge.errors import unsupported
from shardforge.sql.catalog.collations import is_nondeterministic
from shardforge.sql.catalog.keyspace import IndexSpace, column_of
from shardforge.sql.execute.host import HasCatalog
from shardforge.sql.execute.row_finder import finder_of
from shardforge.sql.plan.changes import referenced_partition
from shardforge.sql.plan.joins.tenants import avoidable_index, shares_tenants
from shardforge.sql.plan.table_changes import Referenced
from shardforge.sql.types.collation.values import keys_in


class ReferencedKeys:
    """Encodes keys of a referenced table from values that have the order and types of the referenced columns."""

    def __init__(self, referenced: Referenced) -> None:
        self._referenced = referenced
        self._by_partition: dict[int, ReferencedKeys] = {}
        space = IndexSpace(referenced.target, referenced.index)
        self._encode = space.unique_key
        order = {attnum: position for position, attnum in enumerate(referenced.key.target_columns)}
        self._order = [order[part.column_id] for part in referenced.index.columns]
        columns = [column_of(referenced.target, part.column_id) for part in referenced.index.columns]
        orders = [part.recorded_sort_keys for part in referenced.index.columns]
        self._keyed = keys_in(orders, [column.type_oid for column in columns]) if any(orders) else None
        if any(is_nondeterministic(c.collation) != bool(k) for c, k in zip(columns, orders, strict=True)):
            raise unsupported("a foreign key to a column whose unique index has another collation")
        self._shard = [order[attnum] for attnum in space.shard_key] if set(space.shard_key) <= set(order) else []
        self.primary = referenced.index.primary
        """Whether a `leaf` has row keys. Otherwise it has the keys of index entries that point to the rows."""
        is_avoidable = referenced.index == avoidable_index(referenced.target)
        self.finder = finder_of(referenced.target) if is_avoidable else None
        """Set if the keys belong to a global index, so that the rows can be locked without it."""

    def of(self, values: Sequence[Any], user: HasCatalog) -> bytes | None:
        """Return the key for these values, or None if the table is partitioned and no partition accepts them.

        `user` is the session or DDL statement whose catalog supplies the partitions.
        """
        leaf = self.leaf(values, user)
        return None if leaf is None else leaf.key(values)

    def key(self, values: Sequence[Any]) -> bytes:
        """Return the key for these values, in a table that is not partitioned."""
        key_values = self.indexed(values)
        if self._keyed is not None:
            key_values = self._keyed(key_values)
        return self._encode(key_values, [values[position] for position in self._shard])

    def indexed(self, values: Sequence[Any]) -> list[Any]:
        """Return the values in the order of the index's columns."""
        return [values[position] for position in self._order]

    def leaf(self, values: Sequence[Any], user: HasCatalog) -> ReferencedKeys | None:
        """Return the keys of the table or partition that would store these values. Its layout can be its own."""
        parts = self._referenced.parts
        if parts is None:
            return self
        catalog, oid = user.catalog, parts.map.find([values[position] for position in parts.places])
        partition = None if oid is None else catalog.table_by_id(oid)
        if partition is None:
            return None
        partition_keys = self._by_partition.get(partition.id)
        if partition_keys is None or partition_keys._referenced.target is not partition:
            partition_keys = ReferencedKeys(referenced_partition(catalog, self._referenced, partition))
            if self.finder is None or not shares_tenants(self._referenced.target, partition):
                partition_keys.finder = None
            self._by_partition[partition.id] = partition_keys
        return partition_keys.leaf(values, user)
