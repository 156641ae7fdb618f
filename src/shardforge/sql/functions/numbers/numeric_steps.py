"""Arithmetic on numbers with thousands of digits, split into steps so that it can yield to other tasks.

`decimal` holds the GIL for a whole operation, and its division, square root, exponential and logarithm take seconds for
the longest numerics. Its multiplication is fast at every size, so this module builds those operations from
multiplications. A function that takes a context returns the same result as the context's own method, and delegates to
that method for short numbers.
"""

from __future__ import annotations

import math
from decimal import ROUND_DOWN, ROUND_HALF_EVEN, ROUND_UP, Context, Decimal
from functools import lru_cache
from typing import Final

from shardforge.scheduler.yielding import yield_point
from shardforge.sql.types.numeric import EXACT

DIVISION_STEP_DIGITS: Final = 1000
"""The number of quotient digits computed per step."""
DIRECT_DIGITS_MAX: Final = 200
"""Up to this many digits, `decimal` computes a root, a power or a logarithm in about a millisecond."""
_LEADING_DIGITS: Final = 300
"""The approximate number of digits by which one step of `gcd` shortens its operands."""
_FIRST_DIGITS: Final = 8
"""Newton's iteration starts from this many digits, computed by `decimal`."""
_GUARD_DIGITS: Final = 10
_HALF: Final = Decimal("0.5")


@lru_cache(maxsize=512)
def precision(digits: int, rounding: str = ROUND_HALF_EVEN) -> Context:
    """Return a context with `digits` significant digits and the full exponent range."""
    return Context(prec=digits, rounding=rounding, Emax=EXACT.Emax, Emin=EXACT.Emin, traps=[])


# ---------------------------------------------------------------- exact results


def divided(a: Decimal, b: Decimal) -> tuple[Decimal, Decimal]:
    """Return the quotient truncated toward zero, and the remainder with the sign of `a`. `b` must not be zero."""
    if a.adjusted() < DIVISION_STEP_DIGITS and b.adjusted() > -DIVISION_STEP_DIGITS:
        return EXACT.divmod(a, b)
    down = precision(DIVISION_STEP_DIGITS, ROUND_DOWN)
    quotient, remainder, divisor = Decimal(0), a.copy_abs(), b.copy_abs()
    leading = precision(DIVISION_STEP_DIGITS, ROUND_UP).plus(divisor)
    while remainder >= divisor:
        # The estimate is never too large, so the remainder never becomes negative.
        partial_quotient = max(down.to_integral_value(down.divide(down.plus(remainder), leading)), Decimal(1))
        remainder = EXACT.subtract(remainder, EXACT.multiply(partial_quotient, divisor))
        quotient = EXACT.add(quotient, partial_quotient)
        yield_point()
    return quotient if a.is_signed() == b.is_signed() else quotient.copy_negate(), remainder.copy_sign(a)


def gcd(a: Decimal, b: Decimal) -> Decimal:
    """The greatest common divisor of two non-negative integers, by Lehmer's algorithm."""
    while True:
        if a < b:
            a, b = b, a
        if not b:
            return a
        shift = a.adjusted() - 2 * _LEADING_DIGITS
        if shift <= 0:
            return Decimal(math.gcd(int(a), int(b)))
        p, q, r, s = _cofactors(int(a.scaleb(-shift, EXACT)), int(b.scaleb(-shift, EXACT)))
        if q:
            a, b = (EXACT.fma(a, x, EXACT.multiply(b, y)).copy_abs() for x, y in ((p, q), (r, s)))
        else:
            a, b = b, divided(a, b)[1]
        yield_point()


def _cofactors(x: int, y: int) -> tuple[int, int, int, int]:
    """Return the matrix of the Euclidean steps that halve the length of `x` and `y`.

    Its determinant is ±1, so applying it preserves the gcd of any pair.
    """
    p, q, r, s = 1, 0, 0, 1
    threshold = 10**_LEADING_DIGITS
    while y > threshold:
        quotient, remainder = divmod(x, y)
        x, y, p, q, r, s = y, remainder, r, s, p - quotient * r, q - quotient * s
    return p, q, r, s


# ---------------------------------------------------------------- rounded results


def _is_short(context: Context, value: Decimal) -> bool:
    return context.prec <= DIRECT_DIGITS_MAX and len(str(value)) <= DIRECT_DIGITS_MAX


def sqrt(context: Context, value: Decimal) -> Decimal:
    """`context.sqrt(value)` of a positive value."""
    if _is_short(context, value):
        return context.sqrt(value)
    digits = context.prec + _GUARD_DIGITS
    return context.multiply(precision(digits).plus(value), _inverse_root(value, digits))


def _inverse_root(value: Decimal, digits: int) -> Decimal:
    """Compute 1 / sqrt(value) by Newton's iteration. Each step doubles the number of correct digits."""
    work = precision(digits + _GUARD_DIGITS)
    value = work.plus(value)
    if digits <= _FIRST_DIGITS:
        return work.divide(1, work.sqrt(value))
    guess = _inverse_root(value, digits // 2 + 2)
    square = work.multiply(guess, guess)
    yield_point()
    error = work.subtract(1, work.multiply(value, square))
    yield_point()
    found = work.fma(guess, work.multiply(error, _HALF), guess)
    yield_point()
    return found


def exp(context: Context, value: Decimal) -> Decimal:
    """`context.exp(value)`: halve the value repeatedly, sum the Taylor series, then square once per halving."""
    if _is_short(context, value):
        return context.exp(value)
    halvings = max(2 * math.isqrt(context.prec) + 4 * value.adjusted(), 4 * value.adjusted() + 8, 0) if value else 0
    work = precision(context.prec + halvings // 3 + _GUARD_DIGITS)
    small = work.multiply(work.plus(value), work.power(_HALF, halvings))
    total, term, count = Decimal(1), small, 1
    while term and (places := work.prec + term.adjusted()) > 0:
        total = work.add(total, term)
        count += 1
        short = precision(places + _GUARD_DIGITS)
        term = short.divide(short.multiply(term, short.plus(small)), count)
        yield_point()
    for _ in range(halvings):
        total = work.multiply(total, total)
        yield_point()
    return context.plus(total)


def ln(context: Context, value: Decimal) -> Decimal:
    """`context.ln(value)` of a positive value."""
    if _is_short(context, value):
        return context.ln(value)
    distance = EXACT.subtract(value, 1)
    if not distance:
        return Decimal(0)
    zeros = max(-distance.adjusted(), 0)  # near 1, the logarithm has as many leading zeros as value - 1
    return context.plus(_logarithm(value, context.prec + zeros + _GUARD_DIGITS))


def _logarithm(value: Decimal, places: int) -> Decimal:
    """Compute ln(value) to `places` decimal places. Each Newton step doubles the number of correct digits."""
    work = precision(places + 2 * _GUARD_DIGITS)
    value = work.plus(value)
    if places <= _FIRST_DIGITS:
        return work.ln(value)
    guess = _logarithm(value, places // 2 + 2)
    return work.add(guess, work.fma(value, exp(work, guess.copy_negate()), -1))


def power(context: Context, base: Decimal, exponent: int) -> Decimal:
    """`context.power(base, exponent)` by repeated squaring. Neither argument may be zero."""
    if _is_short(context, base):
        return context.power(base, exponent)
    work = precision(context.prec + 2 * _GUARD_DIGITS)
    base = work.plus(base)
    if exponent < 0:
        places = work.prec + base.adjusted() + 1
        base = divided(Decimal(1).scaleb(places, EXACT), base)[0].scaleb(-places, EXACT)
    found = base
    for bit in f"{abs(exponent):b}"[1:]:
        found = work.multiply(found, found)
        yield_point()
        if bit == "1":
            found = work.multiply(found, base)
            yield_point()
    return context.plus(found)
