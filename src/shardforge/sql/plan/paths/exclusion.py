"""Constraint exclusion: skips inheritance children whose CHECK constraints contradict a query's conditions.

A manually created partition has a CHECK that describes its contents: `CHECK (at >= '2024-01-01' AND at <
'2024-02-01')`. Such comparisons restrict a column to a range, which is treated like the bounds of a declared partition.

Source: PostgreSQL 15, src/backend/optimizer/util/plancat.c (relation_excluded_by_constraints).
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final

from shardforge.encoding.keys import can_be_key
from shardforge.sql.bind import BindEnvironment, bind_table_expression, tree, walk
from shardforge.sql.bind.tree import ColumnId
from shardforge.sql.catalog.descriptors import Check, Column, Table
from shardforge.sql.catalog.indexes import KEYS_CHANGED
from shardforge.sql.catalog.partitioning import (
    ABOVE_ALL,
    EQUAL,
    GREATER,
    LESS,
    RANGE,
    PartitionBound,
    PartitionColumn,
    Partitioning,
    PartitionMap,
    bound_encoder,
)
from shardforge.sql.catalog.snapshot import CatalogSnapshot
from shardforge.sql.plan.paths.terms import column_terms
from shardforge.sql.types.collation.orders import recorded, without_digest
from shardforge.sql.types.values import Array

_BELOW_ALL: Final = b""


class _Same:
    """Passes the catalog and table to a cached function without making their identity part of the cache key.

    Only `Table.letters`, the table's character classification, is compared.
    """

    def __init__(self, catalog: CatalogSnapshot, table: Table) -> None:
        self.catalog = catalog
        self.table = table

    def __hash__(self) -> int:
        return 0

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Same) and other.table.letters == self.table.letters


def ranges_of(catalog: CatalogSnapshot, table: Table) -> tuple[tree.Within, ...]:
    """Return the ranges to which a table's CHECK constraints restrict its columns."""
    checks = tuple(check for check in table.checks if check.validated)
    return _ranges(checks, table.columns, table.text_order, _Same(catalog, table)) if checks else ()


@lru_cache(maxsize=1024)
def _ranges(
    checks: tuple[Check, ...], columns: tuple[Column, ...], order: str | None, context: _Same
) -> tuple[tree.Within, ...]:
    environment = BindEnvironment(catalog=context.catalog, search_path=("public",))
    bound = [bind_table_expression(check.expression, context.table, environment) for check in checks]
    return tuple(_found(context.table, [part for condition in bound for part in walk.conjuncts(condition)]))


def _found(table: Table, conditions: list[tree.Expression]) -> Iterator[tree.Within]:
    scan = tree.Scan(table, "", tuple((ColumnId(column.id), column.id) for column in table.columns))
    limits: dict[PartitionColumn, tuple[bytes, bytes]] = {}
    types = {c.id: c.type_oid for c in table.columns if can_be_key(c.type_oid)}
    for item in column_terms(scan, conditions):
        if item.place not in types or not isinstance(item.value, tree.Const) or item.value.value is None:
            continue
        order, digest = without_digest(recorded(item.order))
        column = PartitionColumn(
            item.place, type_oid=types[item.place], order=order, digest=digest, key_revision=KEYS_CHANGED
        )
        encode = bound_encoder([column])
        value: Any = item.value.value
        keys = sorted(encode([one]) for one in (value.elements if item.many else (value,)) if one is not None)
        if not keys or isinstance(value, Array) is not item.many:
            continue
        lower, upper = limits.get(column, (_BELOW_ALL, ABOVE_ALL))
        if item.strategy >= EQUAL:
            lower = max(lower, keys[0] + (ABOVE_ALL if item.strategy == GREATER else b""))
        if item.strategy <= EQUAL:
            upper = min(upper, keys[-1] + (b"" if item.strategy == LESS else ABOVE_ALL))
        limits[column] = lower, upper
    for column, (lower, upper) in limits.items():
        partitioning = Partitioning(RANGE, (column,))
        bound = PartitionBound(table.id, "", lower=lower, upper=upper)
        yield tree.Within(PartitionMap(partitioning, [(table.id, bound)]), table.id, (column.column_id,))
