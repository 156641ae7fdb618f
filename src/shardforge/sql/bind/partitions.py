"""A partitioned table in FROM, or one that others inherit from: the rows of its parts, one after the other.

What reads the bound tree sees the partitions' own tables. Rights are those on the table that is named.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial

from shardforge.sql.bind.inheritance import attnums_by_name, has_children, is_private, members
from shardforge.sql.bind.query.from_items import TABLE_OID, Pairs, TableItem
from shardforge.sql.bind.scope import Node, Scope, Shared
from shardforge.sql.bind.tables import with_virtual_columns
from shardforge.sql.bind.tree import (
    ColumnId,
    ColumnRef,
    Const,
    Expression,
    Project,
    Relation,
    Scan,
    SetOperation,
    Within,
)
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.inheritance import OWNER_COLUMN
from shardforge.sql.catalog.partitioning import PartitionMap, bound_order
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.types import oids


def partitions_of(catalog: CatalogSnapshot, table: Table) -> list[Table]:
    """The partitions right below a table."""
    found = (catalog.table_by_id(oid) for oid in table.partitions)
    return [partition for partition in found if partition is not None]


def partitions_in_order(catalog: CatalogSnapshot, table: Table) -> list[Table]:
    """A table's partitions in the order of their bounds. Rows are read in this order, and triggers show it."""
    return sorted(partitions_of(catalog, table), key=lambda part: () if part.bound is None else bound_order(part.bound))


def with_partitions(catalog: CatalogSnapshot, table: Table) -> Iterator[Table]:
    """A table, and its partitions at every level."""
    yield table
    for partition in partitions_of(catalog, table):
        yield from with_partitions(catalog, partition)


def partition_map(catalog: CatalogSnapshot, table: Table) -> PartitionMap:
    """The map from the rows of a partitioned table to the oids of its partitions."""
    assert table.partitioning is not None, "asked of partitioned tables"
    bounds = [(part.id, part.bound) for part in partitions_of(catalog, table) if part.bound is not None]
    return PartitionMap(table.partitioning, bounds)


def attnums_in(table: Table, partition: Table) -> dict[int, int]:
    """Map a table's attnums to those of a partition, whose columns may be in another order."""
    return attnums_by_name(table, partition)


def table_item(scope: Scope, table: Table, alias: str, node: Node) -> TableItem:
    """A table in FROM, with its partitions or descendants unless ONLY is said."""
    alone = (table.partitioning is None and not has_children(table)) or not node.get("inh")
    item = TableItem(table, alias) if alone else PartitionedItem(scope.shared, table, alias)
    item.compute = partial(with_virtual_columns, scope.shared, table)
    return item


class PartitionedItem(TableItem):
    """A partitioned table, or one with children."""

    __slots__ = ("_shared",)

    def __init__(self, shared: Shared, table: Table, alias: str) -> None:
        super().__init__(table, alias)
        self._shared = shared

    def _rows(self, used: Pairs) -> Relation:
        assert self.table is not None, "it is a table's"
        types = {column.attnum: column.type for column in (*self.columns, *self.system.values())} | {
            TABLE_OID: oids.OID
        }
        scans = [self._scan(partition, attnums, within, used, types) for partition, attnums, within in self._leaves()]
        if not scans:
            return Scan(self.table, self.alias or "", used)
        columns, kinds = tuple(column for column, _ in used), tuple(types[attnum] for _, attnum in used)
        return self._joined(scans, columns, kinds)

    def _leaves(self) -> Iterator[tuple[Table, dict[int, int], tuple[Within, ...]]]:
        """The tables that hold rows, each with the attnums there by those here, and what it holds."""
        assert self.table is not None, "it is a table's"
        if self.table.partitioning is None:
            catalog = self._shared.catalog
            for member, attnums in members(catalog, self.table):
                if member.id == self.table.id or not is_private(catalog, member, self._shared.session_path):
                    yield member, {**attnums, OWNER_COLUMN: TABLE_OID}, ()
            return
        same = {column.id: column.id for column in self.table.columns}
        waiting: list[tuple[Table, dict[int, int], tuple[Within, ...]]] = [(self.table, same, ())]
        while waiting:
            table, attnums, within = waiting.pop()  # depth first
            if table.partitioning is None:
                yield table, attnums, within
                continue
            known = partition_map(self._shared.catalog, table)
            for partition in reversed(partitions_in_order(self._shared.catalog, table)):
                renamed = attnums_in(table, partition)
                above = [replace_attnums(level, renamed) for level in within]
                key = tuple(renamed.get(part.column_id, 0) for part in table.partitioning.columns)
                theirs = {own: renamed[there] for own, there in attnums.items() if there in renamed}
                waiting.append((partition, theirs, (*above, Within(known, partition.id, key))))

    def _scan(
        self, partition: Table, attnums: dict[int, int], within: tuple[Within, ...], used: Pairs, types: dict[int, int]
    ) -> tuple[Relation, tuple[ColumnId, ...]]:
        pairs: list[tuple[ColumnId, int]] = []
        outputs: list[tuple[ColumnId, Expression]] = []
        for _, attnum in used:
            column = self._shared.new_column()
            there = attnums.get(attnum, 0) if attnum > 0 else attnum
            value: Expression = Const(None, types[attnum])
            if there or attnum == 0:
                pairs.append((column, there))
                value = ColumnRef(column, types[attnum])
            outputs.append((self._shared.new_column(), value))
        scan = Scan(partition, self.alias or "", tuple(pairs), within, part=True)
        if len(pairs) == len(outputs):
            return scan, tuple(column for column, _ in pairs)
        return Project(scan, tuple(outputs)), tuple(column for column, _ in outputs)

    def _joined(
        self,
        parts: Sequence[tuple[Relation, tuple[ColumnId, ...]]],
        columns: tuple[ColumnId, ...],
        types: tuple[int, ...],
    ) -> Relation:
        """UNION ALL of the parts, as a tree that is not deep."""
        if len(parts) == 1:
            relation, given = parts[0]
            outputs = zip(columns, given, types, strict=True)
            return Project(relation, tuple((column, ColumnRef(own, oid)) for column, own, oid in outputs))
        halves: list[tuple[Relation, tuple[ColumnId, ...]]] = []
        for half in (parts[: len(parts) // 2], parts[len(parts) // 2 :]):
            if len(half) == 1:
                halves.append(half[0])
            else:
                made = tuple(self._shared.new_column() for _ in columns)
                halves.append((self._joined(half, made, types), made))
        (left, left_columns), (right, right_columns) = halves
        return SetOperation("union", True, left, right, left_columns, right_columns, columns, types)


def replace_attnums(level: Within, renamed: dict[int, int]) -> Within:
    """A partition's bound, renumbered to the columns of one of its own partitions."""
    return Within(level.map, level.name, tuple(renamed.get(attnum, 0) for attnum in level.attnums))
