"""generate_series over integers and numerics. Source: PostgreSQL 15, src/backend/utils/adt/{int,int8,numeric}.c."""

from __future__ import annotations

from collections.abc import Iterator
from decimal import Decimal

from shardforge.errors import QueryError
from shardforge.sql.functions.numbers.numeric import ONE, numeric_add
from shardforge.sql.functions.registry import implements


def _zero_step() -> QueryError:
    return QueryError("step size cannot equal zero", "22023")


@implements("generate_series_step_int4", "generate_series_step_int8", "generate_series_int4", "generate_series_int8")
def generate_integers(start: int, stop: int, step: int = 1) -> range:
    """start, start + step, ... up to and including `stop`."""
    if step == 0:
        raise _zero_step()
    return range(start, stop + (1 if step > 0 else -1), step)


def _check_finite(value: Decimal, what: str) -> None:
    if value.is_nan():
        raise QueryError(f"{what} cannot be NaN", "22023")
    if value.is_infinite():
        raise QueryError(f"{what} cannot be infinity", "22023")


@implements("generate_series_step_numeric", "generate_series_numeric")
def generate_numerics(start: Decimal, stop: Decimal, step: Decimal = ONE) -> Iterator[Decimal]:
    """start, start + step, ... up to and including `stop`, with the larger scale of `start` and `step`."""
    _check_finite(start, "start value")
    _check_finite(stop, "stop value")
    _check_finite(step, "step size")
    if not step:
        raise _zero_step()
    return _numerics(start, stop, step)


def _numerics(start: Decimal, stop: Decimal, step: Decimal) -> Iterator[Decimal]:
    current = start
    while current <= stop if step > 0 else current >= stop:
        yield current
        if current == stop:  # another step could overflow
            return
        current = numeric_add(current, step)
