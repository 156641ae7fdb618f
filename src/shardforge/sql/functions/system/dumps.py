"""Functions called by pg_dump 18's dumps to restore statistics. `ddl.restored_statistics` does the work."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from shardforge.scheduler.yielding import wait_here
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids


def _restoring(arg_types: tuple[int, ...], *, of_column: bool) -> Callable[..., bool]:
    types = [oids.TEXT if oid == oids.UNKNOWN else oid for oid in arg_types]

    def call(context: EvalContext, *values: Any) -> bool:
        arguments = list(zip(types, values, strict=True))
        return wait_here(context.session.restore_statistics(arguments, of_column=of_column))

    return call


@implements("pg_restore_relation_stats", context=True, typed=True)
def restore_relation_stats(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., bool]:
    """Set the statistics of a table. Returns whether all values were valid."""
    return _restoring(arg_types, of_column=False)


@implements("pg_restore_attribute_stats", context=True, typed=True)
def restore_attribute_stats(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., bool]:
    """Set the statistics of a column. Returns whether all values were valid."""
    return _restoring(arg_types, of_column=True)
