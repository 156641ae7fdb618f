"""Arithmetic in steps gives the digits that `decimal` gives at once, and yields meanwhile."""

from __future__ import annotations

import math
import random
from decimal import Context, Decimal

import pytest

from shardforge.errors import QueryError
from shardforge.sql.functions.numbers import money, numeric, numeric_math, numeric_steps
from shardforge.sql.types.numeric import EXACT
from tests.yields import Counting


def number(seed: int, whole: int, scale: int = 0) -> Decimal:
    digits = random.Random(seed).choices("0123456789", k=whole + scale)
    return Decimal("".join(digits)).scaleb(-scale, EXACT)


@pytest.mark.parametrize(
    "divisor", [Decimal(-7), number(1, 2000, 30), Decimal("9" * 1500), Decimal("1e-1200")], ids=range(4)
)
def test_a_long_quotient(divisor: Decimal, pacer: Counting) -> None:
    for dividend in (number(2, 6000, 5), EXACT.multiply(divisor, number(3, 4000)).copy_negate(), Decimal(5)):
        assert numeric_steps.divided(dividend, divisor) == EXACT.divmod(dividend, divisor)
    assert pacer.yields >= 4


def test_a_long_quotient_is_rounded_once() -> None:
    odd = Decimal("1" * 3000)
    assert numeric.divide_to_scale(odd.copy_negate(), Decimal(2), 0) == Decimal("-" + "5" * 2998 + "6")


def test_common_divisors_and_multiples_of_long_numbers(pacer: Counting) -> None:
    common = number(4, 700)
    a, b = EXACT.multiply(common, number(5, 3000)), EXACT.multiply(common, number(6, 2000))
    assert numeric.numeric_gcd(a, b.copy_negate()) == math.gcd(int(a), int(b))
    assert pacer.yields >= 6
    assert numeric.numeric_lcm(a.copy_negate(), b) == math.lcm(int(a), int(b))


VALUES = {
    "short": Decimal("2.25"),
    "long": number(7, 3, 400),
    "one": Decimal(1),
    "above one": Decimal("1." + "0" * 150 + "37"),
    "below one": Decimal("0." + "9" * 150),
    "tiny": Decimal("3e-500"),
}


@pytest.mark.parametrize("name", ["sqrt", "exp", "ln"])
def test_roots_exponentials_and_logarithms(name: str, pacer: Counting) -> None:
    context = numeric_steps.precision(300)
    for value in VALUES.values():
        assert getattr(numeric_steps, name)(context, value) == getattr(context, name)(value)
    assert pacer.yields >= 50


@pytest.mark.parametrize("exponent", [-1001, -1, 3, 1000])
def test_whole_powers(exponent: int, pacer: Counting) -> None:
    context = numeric_steps.precision(1200)
    for base in (*VALUES.values(), Decimal("-0.7")):
        assert numeric_steps.power(context, base, exponent) == context.power(base, exponent)
    assert pacer.yields >= 7


def test_large_results_are_given_up_to_their_limits() -> None:
    assert numeric_math.numeric_exp(Decimal(6000)) == Context(prec=2606).exp(6000)
    assert numeric_math.numeric_power(Decimal("2.0"), Decimal("8660.5")).adjusted() == 2607
    assert numeric_math.numeric_exp(Decimal("5999.99")).adjusted() == 2605
    for refused in (
        lambda: numeric_math.numeric_exp(Decimal(400_000)),
        lambda: numeric_math.numeric_power(Decimal("2.0"), Decimal("8700.5")),
        lambda: money.from_numeric(Decimal("7" * 131_000)),
    ):
        with pytest.raises(QueryError) as error:
            refused()
        assert error.value.sqlstate == "22003"
