"""Functions and operators of money, which is represented as an integer number of cents.

Source: PostgreSQL 15, src/backend/utils/adt/cash.c.
"""

from __future__ import annotations

from decimal import Decimal

from shardforge.errors import QueryError
from shardforge.sql.functions.numbers.integers import division_by_zero
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.money import CENTS
from shardforge.sql.types.numeric import rescaled


def _checked(cents: int) -> int:
    if cents not in CENTS:
        raise QueryError("money out of range", "22003")
    return cents


@implements("cash_pl")
def add(a: int, b: int) -> int:
    """The sum of two amounts."""
    return _checked(a + b)


implements("cash_mi")(lambda a, b: _checked(a - b))
implements("cash_mul_int2", "cash_mul_int4", "cash_mul_int8")(lambda cents, by: _checked(cents * by))
implements("int2_mul_cash", "int4_mul_cash", "int8_mul_cash")(lambda by, cents: _checked(cents * by))


@implements("cash_mul_flt4", "cash_mul_flt8")
def times(cents: int, by: float) -> int:
    """Multiply an amount by a float, rounding to the nearest cent."""
    product = cents * by
    if not CENTS.start <= product < CENTS.stop:
        raise QueryError("money out of range", "22003")
    return round(product)


implements("flt4_mul_cash", "flt8_mul_cash")(lambda by, cents: times(cents, by))


@implements("cash_div_flt4", "cash_div_flt8")
def divided(cents: int, by: float) -> int:
    """Divide an amount by a float, rounding to the nearest cent."""
    if by == 0:
        raise division_by_zero()
    return times(1, cents / by)


@implements("cash_div_int2", "cash_div_int4", "cash_div_int8")
def divided_by_integer(cents: int, by: int) -> int:
    """Divide an amount, truncating to whole cents."""
    if by == 0:
        raise division_by_zero()
    quotient = abs(cents) // abs(by)
    return _checked(quotient if (cents < 0) == (by < 0) else -quotient)


@implements("cash_div_cash")
def ratio(a: int, b: int) -> float:
    """The ratio of two amounts."""
    if b == 0:
        raise division_by_zero()
    return a / b


@implements("int4_cash", "int8_cash")
def from_integer(dollars: int) -> int:
    """Convert whole dollars to money."""
    if dollars * 100 not in CENTS:
        raise QueryError("bigint out of range", "22003")
    return dollars * 100


@implements("numeric_cash")
def from_numeric(amount: Decimal) -> int:
    """Convert a numeric dollar amount to money, rounding to the nearest cent."""
    if not amount.is_finite():
        word = "NaN" if amount.is_nan() else "infinity"
        raise QueryError(f"cannot convert {word} to bigint", "0A000")
    cents = rescaled(amount, 2).scaleb(2)
    if not CENTS.start <= cents < CENTS.stop:
        raise QueryError("bigint out of range", "22003")
    return int(cents)


implements("cash_numeric")(lambda cents: Decimal(cents).scaleb(-2))

_SMALL = (
    "zero one two three four five six seven eight nine ten eleven twelve thirteen fourteen fifteen sixteen seventeen"
    " eighteen nineteen"
).split()
_TENS = "- - twenty thirty forty fifty sixty seventy eighty ninety".split()
_GROUPS = ("quadrillion", "trillion", "billion", "million", "thousand")


def _spelt(number: int) -> str:
    """Spell out a number below 1000."""
    hundreds, rest = divmod(number, 100)
    tens, ones = divmod(rest, 10)
    if rest < 20:
        text = _SMALL[rest]
    else:
        text = _TENS[tens] + (f" {_SMALL[ones]}" if ones else "")
    if not hundreds:
        return text
    if not rest:
        return f"{_SMALL[hundreds]} hundred"
    return f"{_SMALL[hundreds]} hundred {'and ' if rest < 20 else ''}{text}"


@implements("cash_words")
def cash_words(cents: int) -> str:
    """The amount spelt out, as on a cheque."""
    dollars, rest = divmod(abs(cents), 100)
    groups, words = dollars, []
    for name in reversed(("", *_GROUPS[::-1])):
        size = 1000 ** (len(_GROUPS) - _GROUPS.index(name)) if name else 1
        count, groups = divmod(groups, size)
        if count:
            words.append(_spelt(count) + (f" {name} " if name else ""))
    text = "".join(words) or _SMALL[0]
    text += f" {'dollar' if dollars == 1 else 'dollars'} and {_spelt(rest)} {'cent' if rest == 1 else 'cents'}"
    text = f"minus {text}" if cents < 0 else text
    return text[0].upper() + text[1:]
