"""Double precision arithmetic that raises PostgreSQL's errors instead of returning infinity or zero.

Source: PostgreSQL 15, src/include/utils/float.h.
"""

from __future__ import annotations

import math

from shardforge.errors import QueryError


def overflow() -> QueryError:
    """Build the error (22003) for a result that is too large for the type."""
    return QueryError("value out of range: overflow", "22003")


def underflow() -> QueryError:
    """Build the error (22003) for a result that is too close to zero for the type."""
    return QueryError("value out of range: underflow", "22003")


def add(a: float, b: float) -> float:
    """a + b."""
    result = a + b
    if math.isinf(result) and not (math.isinf(a) or math.isinf(b)):
        raise overflow()
    return result


def subtract(a: float, b: float) -> float:
    """a - b."""
    result = a - b
    if math.isinf(result) and not (math.isinf(a) or math.isinf(b)):
        raise overflow()
    return result


def multiply(a: float, b: float) -> float:
    """a * b."""
    result = a * b
    if math.isinf(result) and not (math.isinf(a) or math.isinf(b)):
        raise overflow()
    if result == 0 and a != 0 and b != 0:
        raise underflow()
    return result


def divide(a: float, b: float) -> float:
    """a / b. Division by zero is an error unless the dividend is NaN."""
    if b == 0:
        if math.isnan(a):
            return a
        raise QueryError("division by zero", "22012")
    result = a / b
    if math.isinf(result) and not math.isinf(a):
        raise overflow()
    if result == 0 and a != 0 and not math.isinf(b):
        raise underflow()
    return result
