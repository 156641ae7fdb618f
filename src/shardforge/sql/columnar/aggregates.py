"""Translates the aggregates of a bound query to DuckDB's SQL, for queries that run on the columnar copy.

The result must equal PostgreSQL's to the last digit. An exact average or variance is therefore returned as a `Ratio`, a
dividend and a divisor that `answers` divides afterwards. An aggregate that cannot be reproduced raises UnfitError, and
the row executor runs the query instead.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from shardforge.encoding.storedtypes import element_of
from shardforge.sql.bind import tree
from shardforge.sql.columnar.functions import INTEGERS
from shardforge.sql.columnar.scalars import Scalars
from shardforge.sql.columnar.values import Kind, Ratio, UnfitError, Value
from shardforge.sql.types import oids

_SMALL_INTEGERS: Final = (oids.INT2, oids.INT4)
_VARIANCES: Final[dict[str, tuple[Kind, int]]] = {
    "variance": ("variance", 1),
    "var_samp": ("variance", 1),
    "var_pop": ("variance", 0),
    "stddev": ("deviation", 1),
    "stddev_samp": ("deviation", 1),
    "stddev_pop": ("deviation", 0),
}
"""Each function's kind of result, and the amount that its divisor subtracts from the row count."""
_ARRAY_AGG_TYPES: Final = (
    *INTEGERS,
    oids.BOOL,
    oids.FLOAT8,
    oids.NUMERIC,
    oids.TEXT,
    oids.VARCHAR,
    oids.DATE,
    oids.TIMESTAMP,
)
_MODE_TYPES: Final = (*INTEGERS, oids.NUMERIC, oids.TEXT, oids.VARCHAR, oids.DATE, oids.TIMESTAMP)

MACROS: Final = """
CREATE MACRO finite(x) AS CASE WHEN isinf(x) THEN error('perhaps an overflow') ELSE x END;
CREATE MACRO element_below(l, place) AS l[floor(place)::BIGINT + 1];
CREATE MACRO element_at(l, place) AS CASE WHEN floor(place) = ceil(place) THEN element_below(l, place)
  ELSE element_below(l, place) + (place - floor(place)) * (l[ceil(place)::BIGINT + 1] - element_below(l, place)) END;
CREATE MACRO continuous_percentile(l, fraction) AS element_at(l, fraction * (len(l) - 1));
CREATE MACRO discrete_percentile(l, fraction) AS l[greatest(ceil(fraction * len(l)), 1)::BIGINT];
CREATE MACRO most_frequent(h) AS
  (list_sort([{'less': -(e.value::BIGINT), 'key': e.key} for e in map_entries(h)]))[1].key;
"""


def sort_key(scalars: Scalars, key: tree.SortKey) -> str:
    """Translate an ORDER BY key."""
    nulls = "FIRST" if key.nulls_first else "LAST"
    return f"{scalars.compared(key.expression).sql} {'DESC' if key.descending else 'ASC'} NULLS {nulls}"


def aggregate(scalars: Scalars, call: tree.AggregateCall, window: str = "") -> Value:
    """Translate an aggregate. `window` is its OVER clause, if any. Raises UnfitError."""
    condition = "" if call.filter is None else scalars.condition(call.filter)
    suffix = (f" FILTER (WHERE {condition})" if condition else "") + window
    if call.order_by:
        if call.distinct or window:
            raise UnfitError(f"aggregate {call.name} with an order")
        return _ordered(scalars, call, condition)
    if call.direct_args or call.orders:
        raise UnfitError(f"aggregate {call.name}")
    if call.star:
        return Value(f"count(*){suffix}")
    value, type_oid = scalars.shown(call.args[0]), call.args[0].type
    if value.ratio is not None or value.compared:
        raise UnfitError("an aggregate of quotients")
    distinct = "DISTINCT " if call.distinct else ""

    def over(function: str, sql: str = value.sql) -> str:
        return f"{function}({distinct}{sql}){suffix}"

    if call.name == "count" and len(call.args) == 1:
        return Value(over("count"))
    if call.name in ("min", "max") and len(call.args) == 1 and type_oid not in (oids.BPCHAR, oids.BOOL, oids.UUID):
        if value.scale_sql:
            raise UnfitError("the least of numbers that differ in scale")
        if call.order:
            key = scalars.compared(tree.keyed(call.args[0], call.order))
            return Value(over(f"arg_{call.name}", f"{value.sql}, {key.sql}"))
        return Value(over(call.name), value.scale)
    if call.name in ("sum", "avg") and type_oid == oids.FLOAT8 and not distinct:
        if window:  # DuckDB adds a frame in segments, which rounds differently
            raise UnfitError("a window that adds floats")
        scalars.computes = True
        return Value(f"finite({over(call.name)})")
    if call.name == "sum":
        return _sum(value, type_oid, over, distinct=call.distinct, which=suffix)
    if call.name in ("bool_and", "bool_or", "every"):
        return Value(over("bool_or" if call.name == "bool_or" else "bool_and"))
    if type_oid in (*INTEGERS, oids.NUMERIC) and not value.scale_sql:
        scale = value.scale or 0
        if call.name == "avg":
            dividend = Value(f"{over('sum')}::DECIMAL(38,{scale})", scale)
            return Value("", ratio=Ratio(dividend, Value(over("count"), 0), "average"))
        if call.name in _VARIANCES and not distinct:
            return _variance(call.name, value, scale, over)
    raise UnfitError(f"aggregate {call.name}")


def _sum(value: Value, type_oid: int, over: Callable[[str], str], *, distinct: bool, which: str) -> Value:
    if type_oid in _SMALL_INTEGERS:
        return Value(f"{over('sum')}::BIGINT")
    if type_oid == oids.INT8:
        return Value(f"{over('sum')}::DECIMAL(38,0)", 0)
    if type_oid != oids.NUMERIC:
        raise UnfitError("sum")
    if value.scale_sql is None:
        return Value(over("sum"), value.scale)
    if distinct:
        raise UnfitError("different numbers that differ in scale")
    scale = f"CASE WHEN ({value.sql}) IS NOT NULL THEN {value.scale_sql} END"
    return Value(over("sum"), value.scale, f"max({scale}){which}")


def _variance(name: str, value: Value, scale: int, over: Callable[..., str]) -> Value:
    """Compute a variance from the count, sum and sum of squares, as PostgreSQL does for exact numbers."""
    kind, correction = _VARIANCES[name]
    count, number = over("count"), f"({value.sql})::DECIMAL(38,{scale})"
    squares = f"{over('sum', f'{number} * {number}')} * {count}::DECIMAL(18,0)"
    total = f"{over('sum', number)}::DECIMAL(38,{scale})"
    dividend = f"CASE WHEN {count} > {correction} THEN ({squares} - {total} * {total})::DECIMAL(38,{2 * scale}) END"
    divisor = f"({count}::DECIMAL(18,0) * ({count} - {correction})::DECIMAL(18,0))::DECIMAL(38,0)"
    return Value("", ratio=Ratio(Value(dividend, 2 * scale), Value(divisor, 0), kind))


def _ordered(scalars: Scalars, call: tree.AggregateCall, condition: str) -> Value:
    """Translate an aggregate that has an ORDER BY."""
    value, type_oid = scalars.compared(call.args[0]), call.args[0].type
    if value.compared or value.scale_sql:
        raise UnfitError(f"aggregate {call.name} of numbers that differ in scale")
    order = ", ".join(sort_key(scalars, key) for key in call.order_by)
    if call.name == "string_agg" and type_oid == oids.TEXT:
        args = f"{value.sql}, coalesce({scalars.compared(call.args[1]).sql}, '')"
        return Value(f"string_agg({args} ORDER BY {order}){f' FILTER (WHERE {condition})' if condition else ''}")
    if call.name == "array_agg" and type_oid in _ARRAY_AGG_TYPES and element_of(call.type) == type_oid:
        return Value(
            f"list({value.sql} ORDER BY {order}){f' FILTER (WHERE {condition})' if condition else ''}", value.scale
        )
    not_null_filter = f" FILTER (WHERE ({value.sql}) IS NOT NULL{f' AND {condition}' if condition else ''})"
    first = call.order_by[0]
    if call.name == "mode" and first.expression.type in _MODE_TYPES and not first.descending:
        return Value(f"most_frequent(histogram({value.sql}){not_null_filter})", value.scale)
    if call.name in ("percentile_cont", "percentile_disc") and call.direct_args[0].type == oids.FLOAT8:
        fraction = scalars.constant(call.direct_args[0])
        if fraction is not None and fraction.value is not None and 0 <= fraction.value <= 1:
            listed = f"list({value.sql} ORDER BY {order}){not_null_filter}, {fraction.value!r}::DOUBLE"
            if call.name == "percentile_disc":
                return Value(f"discrete_percentile({listed})", value.scale)
            if type_oid == oids.FLOAT8:
                return Value(f"continuous_percentile({listed})")
    raise UnfitError(f"aggregate {call.name} with an order")
