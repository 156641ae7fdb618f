"""The transition, combine and final functions of PostgreSQL's aggregates, for use in CREATE AGGREGATE.

Only those whose state is a number or an array are provided. Source: PostgreSQL 15, section 38.12.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.sql.functions.aggregates.moments import REGRESSIONS, Moments, Regression
from shardforge.sql.functions.numbers.integers import INT8_MAX, INT8_MIN, range_check
from shardforge.sql.functions.numbers.numeric import numeric_div
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import float_arithmetic
from shardforge.sql.types.values import Array

_FIELDS: Final = {Moments: ("count", "sum", "squares"), Regression: ("count", "sum_x", "xx", "sum_y", "yy", "xy")}
"""The fields of each state, in the order in which its array stores them."""


def _elements(state: Array, size: int) -> Sequence[Any]:
    if state.dims != (size,) or None in state.elements:
        raise QueryError(f"the state of this aggregate must be an array of {size} numbers", "22023")
    return state.elements


def _read[S: (Moments, Regression)](kind: type[S], state: Array) -> S:
    result = kind()
    for field, value in zip(_FIELDS[kind], _elements(state, len(_FIELDS[kind])), strict=True):
        setattr(result, field, value)
    squares = (getattr(result, field) for field in _FIELDS[kind] if field in ("squares", "xx", "yy"))
    if not (result.count == 0 or result.count >= 1) or any(value < 0 for value in squares):
        raise QueryError("invalid aggregate state: no input values can produce it", "22023")
    return result


def _written(state: Moments | Regression) -> Array:
    return Array(getattr(state, field) for field in _FIELDS[type(state)])


# ---------------------------------------------------------------- integers


_bigint = range_check(INT8_MIN, INT8_MAX, "bigint")


implements("int8inc_any", "int8inc_float8_float8")(lambda count, *_values: _bigint(count + 1))
implements("int8dec_any")(lambda count, _value: _bigint(count - 1))


@implements("int2_sum", "int4_sum")
def integer_sum(total: int | None, value: int | None) -> int | None:
    """Add a value to the running sum. NULL is ignored."""
    return total if value is None else _bigint((total or 0) + value)


def _add_to_state(state: Array, count: int, total: int) -> Array:
    before = _elements(state, 2)
    return Array((_bigint(before[0] + count), _bigint(before[1] + total)))


implements("int2_avg_accum", "int4_avg_accum")(lambda state, value: _add_to_state(state, 1, value))
implements("int2_avg_accum_inv", "int4_avg_accum_inv")(lambda state, value: _add_to_state(state, -1, -value))
implements("int4_avg_combine")(lambda state, other: _add_to_state(state, *_elements(other, 2)))


@implements("int8_avg")
def int8_avg(state: Array) -> Any:
    """Return the mean from a (count, sum) state."""
    count, total = _elements(state, 2)
    return numeric_div(Decimal(total), Decimal(count)) if count else None


@implements("int2int4_sum")
def int2int4_sum(state: Array) -> int | None:
    """Return the sum from a (count, sum) state."""
    count, total = _elements(state, 2)
    return total if count else None


# ---------------------------------------------------------------- floats

implements("float4_accum", "float8_accum")(lambda state, value: _written(_read(Moments, state).step(value)))
implements("float8_regr_accum")(lambda state, y, x: _written(_read(Regression, state).step(y, x)))
implements("float8_avg")(lambda state: _read(Moments, state).mean())
implements("float8_var_pop")(lambda state: _read(Moments, state).spread(sample=False, root=False))
implements("float8_var_samp")(lambda state: _read(Moments, state).spread(sample=True, root=False))
implements("float8_stddev_pop")(lambda state: _read(Moments, state).spread(sample=False, root=True))
implements("float8_stddev_samp")(lambda state: _read(Moments, state).spread(sample=True, root=True))


def _final(rows_min: int, value: Callable[[Regression], float | None]) -> Callable[[Array], float | None]:
    return lambda state: value(sums) if (sums := _read(Regression, state)).count >= rows_min else None


for _name, (_rows_min, _value) in REGRESSIONS.items():
    implements(f"float8_{_name}")(_final(_rows_min, _value))


def _combined[S: (Moments, Regression)](
    kind: type[S], products: dict[str, tuple[str, str]], first: Array, second: Array
) -> Array:
    """Combine two states. `products` maps each deviation field to the two sums whose deviations it multiplies."""
    a, b, result = _read(kind, first), _read(kind, second), kind()
    if not a.count or not b.count:
        return first if a.count else second
    result.count = a.count + b.count
    for field in _FIELDS[kind][1:]:
        left, right = getattr(a, field), getattr(b, field)
        total = left + right
        if field in products:
            x, y = (getattr(a, name) / a.count - getattr(b, name) / b.count for name in products[field])
            total += a.count * b.count * x * y / result.count
        if math.isinf(total) and not math.isinf(left) and not math.isinf(right):
            raise float_arithmetic.overflow()
        setattr(result, field, total)
    return _written(result)


_PRODUCTS: Final = {"xx": ("sum_x", "sum_x"), "yy": ("sum_y", "sum_y"), "xy": ("sum_x", "sum_y")}
implements("float8_combine")(lambda a, b: _combined(Moments, {"squares": ("sum", "sum")}, a, b))
implements("float8_regr_combine")(lambda a, b: _combined(Regression, _PRODUCTS, a, b))
