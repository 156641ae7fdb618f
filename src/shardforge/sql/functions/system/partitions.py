"""satisfies_hash_partition, which tests whether key values belong to a given hash partition."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from shardforge.errors import QueryError
from shardforge.sql import pgdata
from shardforge.sql.catalog.descriptors import Table
from shardforge.sql.catalog.keyspace import column_of
from shardforge.sql.catalog.operator_classes import accepts
from shardforge.sql.catalog.partitioning import HASH, PartitionBound, PartitionColumn, Partitioning, PartitionMap
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import Function, implementation, implements
from shardforge.sql.functions.routines import CallSite, stored_routine
from shardforge.sql.types import oids
from shardforge.sql.types.hashes import PARTITION_SEED
from shardforge.sql.types.registry import format_type


def hash_collation(table: Table, part: PartitionColumn) -> str:
    """The collation used for the hash function of a key column's operator class, or "" for the default."""
    found = part.collation or (column_of(table, part.column_id).collation if part.column_id else "")
    return "" if found == "default" else found


@implements("satisfies_hash_partition", context=True, typed=True)
def satisfies_hash_partition(arg_types: tuple[int, ...], result_type: int) -> Function:
    """Build the test. It never returns NULL, because a CHECK constraint would treat NULL as true."""

    def call(context: EvalContext, oid: int | None, modulus: int | None, remainder: int | None, *values: Any) -> bool:
        if oid is None or modulus is None or remainder is None:
            return False
        _check_bound(modulus, remainder)
        table = context.catalog.snapshot.relation_by_id(oid)
        if table is None:
            raise QueryError(f"relation with OID {oid} does not exist", "42P01")
        if not isinstance(table, Table) or table.partitioning is None or table.partitioning.strategy != HASH:
            raise QueryError(f'"{table.name}" is not a hash partitioned table', "22023")
        _check_types(table.partitioning, arg_types[3:])
        pairs = zip(table.partitioning.columns, values, strict=True)
        hashes = [_hash(context, table, part, value) for part, value in pairs if part.own_class]
        bound = PartitionBound(table.id, "", modulus=modulus, remainder=remainder)
        return PartitionMap(table.partitioning, [(oid, bound)]).find([*values, *hashes]) is not None

    return call


def _check_bound(modulus: int, remainder: int) -> None:
    if modulus <= 0:
        raise QueryError("modulus for hash partition must be an integer value greater than zero", "22023")
    if remainder < 0:
        raise QueryError("remainder for hash partition must be an integer value greater than or equal to zero", "22023")
    if remainder >= modulus:
        raise QueryError("remainder for hash partition must be less than modulus", "22023")


def _check_types(partitioning: Partitioning, types: Sequence[int]) -> None:
    if len(types) != len(partitioning.columns):
        columns = f"number of partitioning columns ({len(partitioning.columns)})"
        raise QueryError(f"{columns} does not match number of partition keys provided ({len(types)})", "22023")
    for number, (part, given) in enumerate(zip(partitioning.columns, types, strict=True), 1):
        if not (accepts(part.type_oid, given) or (part.type_oid, given) == (oids.VARCHAR, oids.TEXT)):
            column = f"column {number} of the partition key has type {format_type(part.type_oid)}"
            raise QueryError(f"{column}, but supplied value is of type {format_type(given)}", "22023")


def _hash(context: EvalContext, table: Table, part: PartitionColumn, value: Any) -> Any:
    if value is None:
        return None
    site = CallSite(part.hash_function, (part.type_oid, oids.INT8), oids.INT8, hash_collation(table, part))
    row = pgdata.proc_by_oid(site.oid)
    found = stored_routine(site) if row is None else implementation(row, site.arg_types)
    assert found is not None, "CREATE TABLE has checked it"
    return found.call(context, value, PARTITION_SEED) if found.needs_context else found.call(value, PARTITION_SEED)
