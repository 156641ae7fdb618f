"""The functions that pg_dump 18 and its dumps call. `ddl.restored_statistics` restores the statistics."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from shardforge.scheduler.yielding import wait_here
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids
from shardforge.sql.types.values import Record


@implements("pg_get_sequence_data", context=True)
def sequence_data(context: EvalContext, oid: int) -> Record:
    """The position of a sequence; NULLs if it is none, or the user may not read it."""
    sequence, types = context.catalog.snapshot.sequence_by_id(oid), (oids.INT8, oids.BOOL)
    if sequence is None or not context.catalog.has_privilege("sequence", context.settings.user, oid, None, "SELECT"):
        return Record((None, None), types)
    [position] = context.session.virtual_context().sequence_positions([sequence])
    return Record((position.last, position.called), types)


def _restoring(arg_types: tuple[int, ...], *, of_column: bool) -> Callable[..., bool]:
    types = [oids.TEXT if oid == oids.UNKNOWN else oid for oid in arg_types]

    def call(context: EvalContext, *values: Any) -> bool:
        arguments = list(zip(types, values, strict=True))
        return wait_here(context.session.restore_statistics(arguments, of_column=of_column))

    return call


@implements("pg_restore_relation_stats", context=True, typed=True)
def restore_relation_stats(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., bool]:
    """Set the statistics of a table. The result says whether all values were right."""
    return _restoring(arg_types, of_column=False)


@implements("pg_restore_attribute_stats", context=True, typed=True)
def restore_attribute_stats(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., bool]:
    """Set the statistics of a column. The result says whether all values were right."""
    return _restoring(arg_types, of_column=True)
