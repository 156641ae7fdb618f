"""Random numbers, from the session's generator. Source: PostgreSQL 18, section 9.3."""

from __future__ import annotations

from decimal import Decimal
from random import Random
from typing import Final

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.numeric import EXACT

_DIGITS_AT_ONCE: Final = 500
"""Long random numbers are generated in chunks of this many digits, because converting between int and Decimal takes
quadratic time.
"""


@implements("drandom", context=True)
def drandom(context: EvalContext) -> float:
    """A number in [0, 1)."""
    return context.random.random()


@implements("setseed", context=True)
def setseed(context: EvalContext, seed: float) -> str:
    """Make subsequent random() calls repeatable. The sequence is that of our generator, not PostgreSQL's."""
    if not -1 <= seed <= 1:
        raise QueryError(f"setseed parameter {seed:g} is out of allowed range [-1,1]", "22023")
    context.random = Random(seed)  # do not reseed the old generator: it is the node's, shared with other sessions
    return ""


@implements("drandom_normal", context=True)
def random_normal(context: EvalContext, mean: float, deviation: float) -> float:
    """A number from a normal distribution."""
    return context.random.normalvariate(mean, deviation)


def _check_order(low: int | Decimal, high: int | Decimal) -> None:
    if low > high:
        raise QueryError("lower bound must be less than or equal to upper bound", "22023")


@implements("int4random", "int8random", context=True)
def random_integer(context: EvalContext, low: int, high: int) -> int:
    """An integer in [low, high]."""
    _check_order(low, high)
    return context.random.randint(low, high)


@implements("numeric_random", context=True)
def random_numeric(context: EvalContext, low: Decimal, high: Decimal) -> Decimal:
    """A number in [low, high], with the larger of their scales."""
    for name, bound in (("lower", low), ("upper", high)):
        if not bound.is_finite():
            raise QueryError(f"{name} bound cannot be {'NaN' if bound.is_nan() else 'infinity'}", "22023")
    _check_order(low, high)
    whole, _, fraction = f"{EXACT.subtract(high, low):f}".partition(".")
    steps = _digits_up_to(context.random, (whole + fraction).lstrip("0") or "0")
    return EXACT.add(low, Decimal(f"{steps}E-{len(fraction)}"))


def _digits_up_to(random: Random, maximum: str) -> str:
    """Return the digits of a uniformly distributed integer from 0 to `maximum`."""
    head = maximum[:_DIGITS_AT_ONCE]
    while True:
        drawn = str(random.randint(0, int(head))).zfill(len(head))
        while count := min(len(maximum) - len(drawn), _DIGITS_AT_ONCE):
            drawn += str(random.randrange(10**count)).zfill(count)
            yield_point()
        if drawn <= maximum:
            return drawn
