"""Supports user-defined operator classes in the key of PARTITION BY HASH.

The partition key records the class's hash function, which assigns rows to partitions. The function therefore cannot be
removed from its family while the table exists.
"""

from __future__ import annotations

from msgspec.structs import replace

from shardforge.errors import QueryError, unsupported
from shardforge.sql import pgdata
from shardforge.sql.catalog.named_objects import OperatorClass, OperatorFamily
from shardforge.sql.catalog.operator_classes import accepts
from shardforge.sql.catalog.partitioning import PartitionColumn
from shardforge.sql.catalog.tablelocks import TableLockMode
from shardforge.sql.ddl.context import Ddl
from shardforge.sql.functions.registry import is_implemented, require_on_all_nodes, signature
from shardforge.sql.types import oids
from shardforge.sql.types.registry import format_type


def hash_slot(operator_class: OperatorClass) -> tuple[str, int, int, int]:
    """The (kind, number, left type, right type) under which a family lists the seeded hash function of a class."""
    return "function", 2, operator_class.type_oid, operator_class.type_oid


async def with_hash_class(ddl: Ddl, column: PartitionColumn, own: OperatorClass) -> PartitionColumn:
    """Validate an operator class and attach it to a partition key column. Raises: 42804, 42P17, 0A000."""
    what = f'operator class "{own.name}"'
    if not accepts(own.type_oid, column.type_oid):
        raise QueryError(f"{what} does not accept data type {format_type(column.type_oid)}", "42804")
    await ddl.lock_type(own, TableLockMode.ACCESS_SHARE)
    family = ddl.catalog.objects.get(own.family)
    assert isinstance(family, OperatorFamily), "a class is dropped with its family"
    family = await ddl.lock_type(family, TableLockMode.ACCESS_SHARE)
    targets = {member.slot: member.target for member in family.members}
    function, equality = targets.get(hash_slot(own)), targets.get(("operator", 1, own.type_oid, own.type_oid))
    if function is None:
        problem = f"is missing support function 2 for type {format_type(own.type_oid)}"
        raise QueryError(f"{what} of access method hash {problem}", "42P17")
    if equality is not None and not _is_builtin_equality(ddl, equality):  # uniqueness might not be enforced
        raise unsupported(f"partitioning by {what}, which has its own equality operator,")
    known = ddl.catalog.routines.get(function)
    row = pgdata.proc_by_oid(function) or (None if known is None else known.row)
    assert row is not None, "a member is dropped with its function"
    if row.proretset or not accepts(row.proargtypes[0], own.type_oid) or row.proargtypes[1] != oids.INT8:
        raise QueryError(f"support function 2 of {what} must hash a value of its type with a bigint seed", "42P17")
    if pgdata.proc_by_oid(function) and not is_implemented(row):
        raise unsupported(f"function {signature(row)}")
    require_on_all_nodes(row, ddl.store.coordinator.cluster_version)
    if row.provolatile != "i":  # UPDATE and DELETE find the partition of a row by hashing it again
        raise QueryError(f"support function 2 of {what} must be marked IMMUTABLE", "42P17")
    return replace(column, own_class=own.id, hash_function=function)


def _is_builtin_equality(ddl: Ddl, operator: int) -> bool:
    """Whether an operator is a built-in `=` or an alias of one."""
    if (row := pgdata.operator_by_oid(operator)) is not None:
        return row.oprname == "="
    functions = {known.routine.id for known, own in ddl.catalog.routines.operators() if own.oid == operator}
    return any(usual.oprcode in functions for usual in pgdata.operators_named("="))
