"""Binds a partitioned table or an inheritance parent in FROM, as the concatenated rows of its member tables.

An inheritance parent is bound as the union of its members. A partitioned table remains a single scan until the planner
replaces it with the partitions that it needs (`expand_partitions`). Privileges are checked on the named table only.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.bind.inheritance import attnums_by_name, has_children, is_private, members
from shardforge.sql.bind.partition_maps import Kept, partition_map, partitions_in_order
from shardforge.sql.bind.query.from_items import TABLE_OID, Pairs, TableItem
from shardforge.sql.bind.scope import Node, Scope, Shared
from shardforge.sql.bind.tables import SYSTEM_TYPES, with_virtual_columns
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
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.types import oids


def partitions_of(catalog: CatalogSnapshot, table: Table) -> list[Table]:
    """The direct partitions of a table."""
    found = (catalog.table_by_id(oid) for oid in table.partitions)
    return [partition for partition in found if partition is not None]


def with_partitions(catalog: CatalogSnapshot, table: Table) -> Iterator[Table]:
    """A table, and its partitions at every level."""
    yield table
    for partition in partitions_of(catalog, table):
        yield from with_partitions(catalog, partition)


def attnums_in(table: Table, partition: Table) -> dict[int, int]:
    """Map a table's attnums to those of a partition, whose columns may be in another order."""
    return attnums_by_name(table, partition)


def table_item(scope: Scope, table: Table, alias: str, node: Node) -> TableItem:
    """The FROM item for a table, including its partitions or descendants unless ONLY is specified."""
    alone = (table.partitioning is None and not has_children(table)) or not node.get("inh")
    item = TableItem(table, alias) if alone else PartitionedItem(scope.shared, table, alias)
    item.compute = partial(with_virtual_columns, scope.shared, table)
    return item


class PartitionedItem(TableItem):
    """The FROM item of a partitioned table or an inheritance parent."""

    __slots__ = ("_shared",)

    def __init__(self, shared: Shared, table: Table, alias: str) -> None:
        super().__init__(table, alias)
        self._shared = shared

    def _rows(self, used: Pairs) -> Relation:
        table, shared = self.table, self._shared
        assert table is not None, "it is a table's"
        if table.partitioning is not None:
            return Scan(table, self.alias or "", used, spread=1)
        family = [
            _Part(member, {**attnums, OWNER_COLUMN: TABLE_OID}, ())
            for member, attnums in members(shared.catalog, table)
            if member.id == table.id or not is_private(shared.catalog, member, shared.session_path)
        ]
        types = {column.attnum: column.type for column in (*self.columns, *self.system.values())}
        return _Union(self.alias or "", used, types | {TABLE_OID: oids.OID}, shared.new_column).of(family)


class _Part(NamedTuple):
    """A partition or child table that holds some of the named table's rows."""

    table: Table
    attnums: dict[int, int]
    """Maps the named table's attnums to this table's."""
    within: tuple[Within, ...]


def expand_partitions(
    catalog: CatalogSnapshot, scan: Scan, kept: Kept | None, new_column: Callable[[], ColumnId]
) -> Relation:
    """Expand a scan of a partitioned table (`Scan.spread`) into scans of its partitions.

    `kept` holds the partitions that survived pruning, or is None to read all of them.
    """
    leaves = list(_leaves(catalog, scan.table, kept))
    if not leaves:
        return replace(scan, spread=0)
    types = SYSTEM_TYPES | {column.id: column.type_oid for column in scan.table.columns}
    union = _Union(scan.alias, scan.columns, types, new_column)
    return union.scan_single(leaves[0]) if kept is not None and len(leaves) == 1 else union.of(leaves)


def _leaves(catalog: CatalogSnapshot, root: Table, kept: Kept | None) -> Iterator[_Part]:
    pending = [_Part(root, {column.id: column.id for column in root.columns}, ())]
    while pending:
        yield_point()
        table, attnums, within = part = pending.pop()  # depth first
        if table.partitioning is None:
            yield part
            continue
        routing = partition_map(catalog, table)
        for partition in reversed(partitions_in_order(catalog, table, kept)):
            renamed = attnums_in(table, partition)
            outer_bounds = [replace_attnums(level, renamed) for level in within]
            key = tuple(renamed.get(column.pruning_column, 0) for column in table.partitioning.columns)
            partition_attnums = {own: renamed[there] for own, there in attnums.items() if there in renamed}
            pending.append(_Part(partition, partition_attnums, (*outer_bounds, Within(routing, partition.id, key))))


type _Rows = tuple[Relation, tuple[ColumnId, ...]]


class _Union:
    """Builds the relation that returns the `used` columns of a table from its parts."""

    def __init__(self, alias: str, used: Pairs, types: dict[int, int], new_column: Callable[[], ColumnId]) -> None:
        self._alias = alias
        self._used = used
        self._columns = tuple(column for column, _ in used)
        self._types = tuple(types[attnum] for _, attnum in used)
        self._new_column = new_column

    def of(self, parts: Sequence[_Part]) -> Relation:
        """UNION ALL of the parts."""
        return self._union_all([self._scan(part) for part in parts], self._columns)

    def scan_single(self, part: _Part) -> Relation:
        """Scan the only partition that survived pruning as an ordinary table, so that the fast paths apply."""
        if any(attnum > 0 and attnum not in part.attnums for _, attnum in self._used):
            return self.of([part])
        pairs = tuple((column, part.attnums[attnum] if attnum > 0 else attnum) for column, attnum in self._used)
        return Scan(part.table, self._alias, pairs)

    def _scan(self, part: _Part) -> _Rows:
        pairs: list[tuple[ColumnId, int]] = []
        outputs: list[tuple[ColumnId, Expression]] = []
        for (_, attnum), oid in zip(self._used, self._types, strict=True):
            column = self._new_column()
            part_attnum = part.attnums.get(attnum, 0) if attnum > 0 else attnum
            value: Expression = Const(None, oid)
            if part_attnum or attnum == 0:
                pairs.append((column, part_attnum))
                value = ColumnRef(column, oid)
            outputs.append((self._new_column(), value))
        scan = Scan(part.table, self._alias, tuple(pairs), part.within, part=True)
        if len(pairs) == len(outputs):
            return scan, tuple(column for column, _ in pairs)
        return Project(scan, tuple(outputs)), tuple(column for column, _ in outputs)

    def _union_all(self, parts: Sequence[_Rows], columns: tuple[ColumnId, ...]) -> Relation:
        """UNION ALL of the parts, as a balanced tree."""
        if len(parts) == 1:
            relation, input_columns = parts[0]
            outputs = zip(columns, input_columns, self._types, strict=True)
            return Project(relation, tuple((column, ColumnRef(own, oid)) for column, own, oid in outputs))
        halves: list[_Rows] = []
        for half in (parts[: len(parts) // 2], parts[len(parts) // 2 :]):
            if len(half) == 1:
                halves.append(half[0])
            else:
                half_columns = tuple(self._new_column() for _ in columns)
                halves.append((self._union_all(half, half_columns), half_columns))
        (left, left_columns), (right, right_columns) = halves
        return SetOperation("union", True, left, right, left_columns, right_columns, columns, self._types)


def replace_attnums(level: Within, renamed: dict[int, int]) -> Within:
    """A partition's bound, renumbered to the columns of one of its own partitions."""
    return Within(level.map, level.name, tuple(renamed.get(attnum, 0) for attnum in level.attnums))
