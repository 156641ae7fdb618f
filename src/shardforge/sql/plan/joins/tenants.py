"""Finds the joins by primary key that can look for each match in the tenant of its outer row. PURE.

If a table has an extended row key, a lookup by primary key needs the global index to learn the row's tenant. Related
rows usually have the same tenant, so the executor tries that one first (`execute/row_finder.py`).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from shardforge.encoding.storedtypes import kind_of
from shardforge.sql.bind import tree, walk
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.indexes import Index, identifying_index
from shardforge.sql.catalog.keyspace import encoded_type, shard_key_types
from shardforge.sql.plan import nodes
from shardforge.sql.plan.logical import Relation
from shardforge.sql.types import oids


class OuterTenant(NamedTuple):
    """The shard key of a join's outer table, as columns of the join's left input."""

    columns: tuple[ColumnId, ...]
    types: list[int]


def avoidable_index(table: Table) -> Index | None:
    """Return the global index of a table whose row keys consist of the shard key and then the whole primary key."""
    primary = table.indexes[0]
    if not primary.extended:
        return None
    index = identifying_index(table.indexes)
    in_entries = [(part.column_id, encoded_type(table, part)) for part in index.columns]
    in_row_keys = [(part.column_id, encoded_type(table, part)) for part in primary.columns]
    return index if in_row_keys[len(table.sharding.shard_key) :] == in_entries else None


def shares_tenants(first: Table, second: Table) -> bool:
    """Whether rows of the two tables with equal shard keys have the same key prefix."""
    return bool(first.sharding.shard_key) and _shard_key_kinds(first) == _shard_key_kinds(second)


def _shard_key_kinds(table: Table) -> list[str]:
    types = shard_key_types(table, table.sharding.shard_key)
    return [kind_of(oids.INT8 if oid in (oids.INT2, oids.INT4) else oid) for oid in types]


def reads_by_primary_key(scan: nodes.TableScan) -> bool:
    """Whether the scan reads the global index only to find the keys of its rows."""
    index = scan.access.index
    if not (index.declared_primary and scan.access.point) or scan.index_only or not scan.attnums:
        return False
    return index == avoidable_index(scan.table)


def outer_tenant(join: nodes.IndexJoin) -> OuterTenant | None:
    """Return the tenant of the table that supplies the join's lookup key, if it is a useful guess and is available."""
    if not reads_by_primary_key(join.scan) or not join.scan.access.single:
        return None
    keys = walk.references([match.expression for match in join.scan.access.equal])
    for scan in nodes.all_below(join.left):
        if isinstance(scan, nodes.TableScan) and not keys.isdisjoint(scan.columns):
            shard_key, by_attnum = scan.table.sharding.shard_key, dict(zip(scan.attnums, scan.columns, strict=True))
            columns = tuple(by_attnum[attnum] for attnum in shard_key if by_attnum.get(attnum) in join.left.columns)
            if len(columns) == len(shard_key) and shares_tenants(scan.table, join.scan.table):
                return OuterTenant(columns, shard_key_types(scan.table, shard_key))
    return None


def possible_outers(join: tree.Join) -> list[tree.Scan]:
    """Return the scans whose shard key `outer_tenant` may need, whichever join order the planner chooses."""
    scans = list(_joined_scans(join))
    if not any(scan.table.indexes[0].extended for scan in scans):
        return []
    compared = walk.references(join.condition)
    found: list[tree.Scan] = []
    used = [(scan, {attnum for column, attnum in scan.columns if column in compared}) for scan in scans]
    for inner, attnums in used:
        index = avoidable_index(inner.table)
        if index is not None and attnums.issuperset(part.column_id for part in index.columns):
            others = [scan for scan, keys in used if keys and scan is not inner]
            found += [scan for scan in others if shares_tenants(scan.table, inner.table)]
    return found


def _joined_scans(relation: Relation) -> Iterator[tree.Scan]:
    pending = [relation]
    while pending:
        match pending.pop():
            case tree.Scan() as scan:
                yield scan
            case tree.Join(left=left, right=right):
                pending += (left, right)
            case tree.Filter(input=inner) | tree.AllowedRows(input=inner):
                pending.append(inner)
