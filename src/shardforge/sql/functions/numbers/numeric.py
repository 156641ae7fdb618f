"""Exact numeric arithmetic, with the same result scales as PostgreSQL.

A sum has the larger scale of its operands, a product has the sum of their scales, and a quotient has at least 16
significant digits. Ties round away from zero. Functions with irrational results are in `numeric_math`.

Source: PostgreSQL 15, src/backend/utils/adt/numeric.c (select_div_scale and the numeric_* functions).
"""

from __future__ import annotations

import math
from decimal import ROUND_DOWN, Decimal
from typing import Any

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.functions.numbers.integers import division_by_zero, out_of_range
from shardforge.sql.functions.numbers.numeric_steps import DIVISION_STEP_DIGITS, divided, gcd, precision
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.floats import single
from shardforge.sql.types.numeric import (
    EXACT,
    INFINITY,
    NAN,
    SCALE_MAX,
    WEIGHT_MAX,
    checked,
    numeric_coercion,
    overflow,
    rescaled,
    scale_of,
)

SIGNIFICANT_DIGITS_MIN = 16
DISPLAY_SCALE_MAX = 1000
ZERO = Decimal(0)
ONE = Decimal(1)

_add, _subtract, _multiply = EXACT.add, EXACT.subtract, EXACT.multiply


@implements("numeric_add")
def numeric_add(a: Decimal, b: Decimal) -> Decimal:
    """Add; the scale is the larger one."""
    result = _add(a, b)
    return result if result and result.adjusted() < 100_000 else checked(result)


@implements("numeric_sub")
def numeric_sub(a: Decimal, b: Decimal) -> Decimal:
    """Subtract; the scale is the larger one."""
    result = _subtract(a, b)
    return result if result and result.adjusted() < 100_000 else checked(result)


@implements("numeric_mul")
def numeric_mul(a: Decimal, b: Decimal) -> Decimal:
    """Multiply; the scale is the sum of scales."""
    result = _multiply(a, b)
    return checked(result)


def _leading_digit(value: Decimal) -> tuple[int, int]:
    """Weight and value of the first base-10000 digit; (0, 0) for zero."""
    if not value:
        return 0, 0
    adjusted = value.adjusted()
    weight = adjusted // 4
    count = adjusted - 4 * weight + 1
    digits = value.as_tuple().digits[:count]
    first = 0
    for digit in digits:
        first = first * 10 + digit
    return weight, first * 10 ** (count - len(digits))


def select_div_scale(a: Decimal, b: Decimal) -> int:
    """Choose a quotient's scale: at least 16 significant digits, and at least each operand's scale."""
    weight_a, first_a = _leading_digit(a)
    weight_b, first_b = _leading_digit(b)
    quotient_weight = weight_a - weight_b - (first_a <= first_b)
    scale = SIGNIFICANT_DIGITS_MIN - 4 * quotient_weight
    return min(max(scale, scale_of(a), scale_of(b), 0), DISPLAY_SCALE_MAX)


def divide_to_scale(a: Decimal, b: Decimal, scale: int) -> Decimal:
    """a / b rounded once to `scale` digits, ties away from zero. b is not zero."""
    digits = a.adjusted() - b.adjusted() + scale + 3
    # Truncating preserves the digit that decides the rounding, which avoids rounding twice.
    if digits < DIVISION_STEP_DIGITS and a.adjusted() < DIVISION_STEP_DIGITS:
        truncated = precision(max(digits, 3), ROUND_DOWN).divide(a, b)
    else:
        truncated = divided(a.scaleb(scale + 1, EXACT), b)[0].scaleb(-scale - 1, EXACT)
    result = rescaled(truncated, scale)
    return result if result.adjusted() < 100_000 else checked(result)


def _divide_special(a: Decimal, b: Decimal) -> Decimal:
    """The quotient when an operand is NaN or infinite, or the divisor zero."""
    if a.is_nan() or b.is_nan():
        return NAN
    if a.is_infinite():
        if b.is_infinite():
            return NAN
        if not b:
            raise division_by_zero()
        return a if b > 0 else a.copy_negate()
    if b.is_infinite():
        return ZERO
    raise division_by_zero()


@implements("numeric_div")
def numeric_div(a: Decimal, b: Decimal) -> Decimal:
    """Divide."""
    if not b or not (a.is_finite() and b.is_finite()):
        return _divide_special(a, b)
    return divide_to_scale(a, b, select_div_scale(a, b))


@implements("numeric_div_trunc")
def numeric_div_trunc(a: Decimal, b: Decimal) -> Decimal:
    """The integer quotient, toward zero."""
    if not b or not (a.is_finite() and b.is_finite()):
        return _divide_special(a, b)
    return checked(divided(a, b)[0])


@implements("numeric_mod")
def numeric_mod(a: Decimal, b: Decimal) -> Decimal:
    """The remainder, with the dividend's sign."""
    if a.is_nan() or b.is_nan():
        return NAN
    if not b:
        raise division_by_zero()
    if a.is_infinite():
        return NAN
    if b.is_infinite():
        return a
    return rescaled(divided(a, b)[1], max(scale_of(a), scale_of(b)))


# ---------------------------------------------------------------- one operand


@implements("numeric_uminus")
def numeric_uminus(a: Decimal) -> Decimal:
    """Negate; zero has no sign."""
    return a.copy_negate() if a and not a.is_nan() else a


@implements("numeric_uplus")
def numeric_uplus(a: Decimal) -> Decimal:
    """Unary plus."""
    return a


@implements("numeric_abs")
def numeric_abs(a: Decimal) -> Decimal:
    """Absolute value."""
    return a.copy_abs()


@implements("numeric_sign")
def numeric_sign(a: Decimal) -> Decimal:
    """-1, 0, 1 or NaN."""
    if a.is_nan():
        return a
    return ONE if a > 0 else -ONE if a < 0 else ZERO


@implements("numeric_inc")
def numeric_inc(a: Decimal) -> Decimal:
    """Add one."""
    return numeric_add(a, ONE)


@implements("numeric_round")
def numeric_round(a: Decimal, scale: int) -> Decimal:
    """Round to `scale` digits, which may be negative; ties away from zero."""
    if not a.is_finite():
        return a
    return _to_scale(a, scale, "ROUND_HALF_UP")


@implements("numeric_trunc")
def numeric_trunc(a: Decimal, scale: int) -> Decimal:
    """Truncate to `scale` digits, which may be negative."""
    if not a.is_finite():
        return a
    return _to_scale(a, scale, "ROUND_DOWN")


def _to_scale(a: Decimal, scale: int, rounding: str) -> Decimal:
    scale = max(-WEIGHT_MAX - 1, min(scale, SCALE_MAX))
    return checked(a.quantize(Decimal((0, (1,), -scale)), rounding=rounding, context=EXACT))


# round(numeric) and trunc(numeric) are SQL-language functions in pg_proc.
implements("round(numeric)")(lambda a: numeric_round(a, 0))
implements("trunc(numeric)")(lambda a: numeric_trunc(a, 0))


@implements("numeric_ceil")
def numeric_ceil(a: Decimal) -> Decimal:
    """Round up to an integer."""
    return _to_scale(a, 0, "ROUND_CEILING") if a.is_finite() else a


@implements("numeric_floor")
def numeric_floor(a: Decimal) -> Decimal:
    """Round down to an integer."""
    return _to_scale(a, 0, "ROUND_FLOOR") if a.is_finite() else a


@implements("numeric_scale")
def numeric_scale(a: Decimal) -> int | None:
    """The display scale; NULL for NaN and infinities."""
    return scale_of(a) if a.is_finite() else None


@implements("numeric_min_scale")
def numeric_min_scale(a: Decimal) -> int | None:
    """The smallest scale that represents the value exactly."""
    if not a.is_finite():
        return None
    exponent: Any = a.normalize(EXACT).as_tuple().exponent
    return max(0, -exponent) if a else 0


@implements("numeric_trim_scale")
def numeric_trim_scale(a: Decimal) -> Decimal:
    """The number without trailing zeros after the point."""
    min_scale = numeric_min_scale(a)
    return a if min_scale is None else rescaled(a, min_scale)


# ---------------------------------------------------------------- gcd, lcm, factorial and buckets


@implements("numeric_gcd")
def numeric_gcd(a: Decimal, b: Decimal) -> Decimal:
    """The greatest common divisor."""
    if not (a.is_finite() and b.is_finite()):
        return NAN
    scale = max(scale_of(a), scale_of(b))
    found = gcd(a.copy_abs().scaleb(scale, EXACT), b.copy_abs().scaleb(scale, EXACT))
    return rescaled(found.scaleb(-scale, EXACT), scale)


@implements("numeric_lcm")
def numeric_lcm(a: Decimal, b: Decimal) -> Decimal:
    """The least common multiple."""
    if not (a.is_finite() and b.is_finite()):
        return NAN
    common = numeric_gcd(a, b)
    if not common:
        return common
    return checked(rescaled(_multiply(divided(a, common)[0], b).copy_abs(), scale_of(common)))


@implements("numeric_fac")
def numeric_fac(n: int) -> Decimal:
    """n factorial."""
    if n < 0:
        raise QueryError("factorial of a negative number is undefined", "22003")
    if n > 32177:
        raise overflow()
    return _product(1, max(n, 1))


def _product(low: int, high: int) -> Decimal:
    """Multiply the integers from `low` to `high` by halves, since factors of similar size multiply fastest."""
    if high - low < 100:
        return Decimal(math.prod(range(low, high + 1)))
    yield_point()
    middle = (low + high) // 2
    return EXACT.multiply(_product(low, middle), _product(middle + 1, high))


@implements("width_bucket_numeric")
def width_bucket_numeric(operand: Decimal, low: Decimal, high: Decimal, count: int) -> int:
    """The bucket of `operand` among `count` equal ones between the bounds; 0 or count + 1 outside."""
    if count <= 0:
        raise QueryError("count must be greater than zero", "2201G")
    if operand.is_nan() or low.is_nan() or high.is_nan():
        raise QueryError("operand, lower bound, and upper bound cannot be NaN", "2201G")
    if low.is_infinite() or high.is_infinite():
        raise QueryError("lower and upper bounds must be finite", "2201G")
    if low == high:
        raise QueryError("lower bound cannot equal upper bound", "2201G")
    ascending = low < high
    if (operand < low) if ascending else (operand > low):
        return 0
    if (operand >= high) if ascending else (operand <= high):
        if count >= 2**31 - 1:
            raise out_of_range("integer")
        return count + 1
    offset, width = _subtract(operand, low).copy_abs(), _subtract(high, low).copy_abs()
    return int(divided(_multiply(offset, Decimal(count)), width)[0]) + 1


# ---------------------------------------------------------------- conversions


@implements("numeric")
def numeric_typmod(value: Decimal, typmod: int) -> Any:
    """The length coercion to numeric(p, s)."""
    return value if typmod < 4 else numeric_coercion(typmod, True)(value)


@implements("float8_numeric")
def float8_numeric(value: float) -> Decimal:
    """Convert a float8 using 15 significant digits, as PostgreSQL does."""
    return _from_float(value, 15)


@implements("float4_numeric")
def float4_numeric(value: float) -> Decimal:
    """Convert a float4 using 6 significant digits, as PostgreSQL does."""
    return _from_float(value, 6)


def _from_float(value: float, digits: int) -> Decimal:
    if math.isnan(value):
        return NAN
    if math.isinf(value):
        return INFINITY if value > 0 else -INFINITY
    return checked(Decimal(f"{value:.{digits}g}"))


@implements("numeric_float8")
def numeric_float8(value: Decimal) -> float:
    """Round to the nearest float8."""
    if not value.is_finite():
        return float(value)
    result = float(value)
    if math.isinf(result) or (result == 0 and value):
        raise QueryError(f'"{value:f}" is out of range for type double precision', "22003")
    return result


@implements("numeric_float4")
def numeric_float4(value: Decimal) -> float:
    """Round to the nearest float4."""
    if not value.is_finite():
        return float(value)
    result = single(float(value))
    if math.isinf(result) or (result == 0 and value):
        raise QueryError(f'"{value:f}" is out of range for type real', "22003")
    return result
