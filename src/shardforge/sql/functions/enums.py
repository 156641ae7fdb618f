"""enum_first, enum_last and enum_range, which return the labels of their argument's enum type, and hashenum.

Enum values are represented as numbers, and `comparison` compares them. Source: PostgreSQL 15, section 9.10,
src/backend/utils/adt/enum.c.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from shardforge.errors import QueryError
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.hashing import signed_hash
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids
from shardforge.sql.types.values import Array
from shardforge.versions import ClusterVersion


def _end(selection: slice) -> Callable[..., Callable[..., float]]:
    def factory(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., float]:
        def end(context: EvalContext, _value: Any) -> float:
            values = context.catalog.enum_values(arg_types[0], lambda values: values[selection])
            if not values:
                type_name = context.catalog.format_type(arg_types[0], None)
                raise QueryError(f"enum {type_name} contains no values", "55000")
            return values[0]

        return end

    return factory


implements("enum_first", context=True, typed=True)(_end(slice(1)))
implements("enum_last", context=True, typed=True)(_end(slice(-1, None)))


@implements("enum_range_all", context=True, typed=True)
def enum_range_all(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., Array]:
    """Every value, in order."""

    def whole(context: EvalContext, _value: Any) -> Array:
        return Array(context.catalog.enum_values(arg_types[0], list))

    return whole


@implements("enum_range_bounds", context=True, typed=True)
def enum_range_bounds(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., Array]:
    """Return the values between two inclusive bounds. A NULL bound means the first or last value of the type."""

    def between(context: EvalContext, low: float | None, high: float | None) -> Array:
        def within(values: list[float]) -> list[float]:
            return [v for v in values if (low is None or low <= v) and (high is None or v <= high)]

        return Array(context.catalog.enum_values(arg_types[0], within))

    return between


@implements("hashenum", "hashenumextended", context=True, typed=True, since=ClusterVersion.V0_7)
def hashenum(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., int]:
    """Hash the oid of a value's label."""

    def hashed(context: EvalContext, value: float, seed: int | None = None) -> int:
        enum = context.catalog.snapshot.enum_by_id(arg_types[0])
        assert enum is not None, "the plan depends on the type"
        return signed_hash(next(label.id for label in enum.labels if label.order == value), oids.OID, seed)

    return hashed
