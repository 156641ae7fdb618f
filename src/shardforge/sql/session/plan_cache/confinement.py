"""Determines whether all rows that a query reads have the same shard key value, and computes their key prefix.

For example, `WHERE a.tenant = $1 AND b.tenant = a.tenant` confines a join to one value if both tables are sharded by
`tenant`. The session can then send the whole query to the leader of that prefix (`fastpath/routing/queries.py`).

A join that looks in its outer row's tenant first counts as confined. If it finds no match there, it reads the global
index, and the leader declines the query unless it leads those shards too. Replicated tables do not count, because the
leader has cached them.
"""

from __future__ import annotations

from typing import Any

from shardforge.encoding.keys import shard_key_prefix
from shardforge.sql.bind import tree, walk
from shardforge.sql.catalog.keyspace import shard_key_types
from shardforge.sql.execute.access import AccessReader
from shardforge.sql.execute.expressions import Function, compile_expression
from shardforge.sql.plan import nodes
from shardforge.sql.plan.joins.tenants import outer_tenant
from shardforge.sql.plan.table_forms import space_of


class _Tenant:
    """Computes the key prefix from the expressions that the scans compare with each shard key column, if they agree."""

    def __init__(self, columns: list[list[Function]], types: list[int]) -> None:
        self._columns = columns
        self._types = types

    def prefix(self, row: Any, ctx: Any) -> bytes | None:
        values: list[Any] = []
        for functions in self._columns:
            found = [function(row, ctx) for function in functions]
            if found[0] is None or found.count(found[0]) < len(found):
                return None
            values.append(found[0])
        return shard_key_prefix(values, self._types)


def guessed_sides(plan: nodes.Node) -> list[nodes.Node]:
    """Return the nodes on the inner sides of the joins that look in the tenant of the outer row."""
    joins = [node for node in nodes.all_below(plan) if isinstance(node, nodes.IndexJoin) and outer_tenant(node)]
    fallbacks = [node for join in joins if join.hashed is not None for node in nodes.all_below(join.hashed.right)]
    return [*(join.scan for join in joins), *fallbacks]


def confinement_of(plan: nodes.Node) -> Function | None:
    """Return a function from the parameters to the common prefix of all keys that the plan reads, or None."""
    guessed = set(map(id, guessed_sides(plan)))
    scans = [node for node in nodes.all_below(plan) if isinstance(node, nodes.TableScan) and id(node) not in guessed]
    scans = [scan for scan in scans if not scan.table.replicated]
    if not scans:
        return None
    first = scans[0]
    if len(scans) == 1 and first.access.single and first.access.index.primary:
        values = (*[match.expression for match in first.access.equal], *(first.access.shard or ()))
        return None if walk.references(values) else AccessReader(first.table, first.access, {}).key
    types = _shard_key_types(first)
    if not types or any(_shard_key_types(scan) != types for scan in scans):
        return None
    columns = [_compared_with(scans, position) for position in range(len(types))]
    return _Tenant(columns, types).prefix if all(columns) else None


def _shard_key_types(scan: nodes.TableScan) -> list[int]:
    """Return the shard key's types, or an empty list unless the scan is confined to one shard key value."""
    if scan.access.shard is None or scan.access.gathers:
        return []
    return shard_key_types(scan.table, space_of(scan.table, scan.access.index).shard_key)


def _compared_with(scans: list[nodes.TableScan], place: int) -> list[Function]:
    """Return the expressions that a shard key column must equal. A join on that same column adds no expression."""
    joined = {
        column
        for scan in scans
        for column, attnum in zip(scan.columns, scan.attnums, strict=True)
        if attnum == scan.table.sharding.shard_key[place]
    }
    given: list[tree.Expression] = []
    for scan in scans:
        assert scan.access.shard is not None, "the scan is confined to one value"
        value = scan.access.shard[place]
        while isinstance(value, tree.Relabel):
            value = value.arg
        if value not in given and not (isinstance(value, tree.ColumnRef) and value.column in joined):
            given.append(value)
    return [] if walk.references(given) else [compile_expression(value, {}) for value in given]
