"""float4 and float8 arithmetic and math, with PostgreSQL's overflow, underflow and domain errors.

float4 results are rounded to single precision and then range-checked. Python's math functions call the same C library
functions as PostgreSQL. The variants that take degrees are exact at the same angles as in PostgreSQL.

Source: PostgreSQL 15, src/backend/utils/adt/float.c, src/include/utils/float.h.
"""

from __future__ import annotations

import ctypes
import math
import operator
import sys
from collections.abc import Callable
from decimal import Decimal
from functools import cache

from shardforge.errors import QueryError
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.float_arithmetic import add, divide, multiply, overflow, subtract, underflow
from shardforge.sql.types.floats import single


def out_of_domain() -> QueryError:
    """Build the error (22003) for an argument outside a function's domain."""
    return QueryError("input is out of range", "22003")


# ---------------------------------------------------------------- arithmetic


implements("float8pl", "float48pl", "float84pl")(add)
implements("float8mi", "float48mi", "float84mi")(subtract)
implements("float8mul", "float48mul", "float84mul")(multiply)
implements("float8div", "float48div", "float84div")(divide)


@implements("dtof")
def dtof(value: float) -> float:
    """double precision to real."""
    result = single(value)
    if math.isinf(result) and not math.isinf(value):
        raise overflow()
    if result == 0 and value != 0:
        raise underflow()
    return result


def _single_result(function: Callable[[float, float], float]) -> Callable[[float, float], float]:
    return lambda a, b: dtof(function(a, b))


float4pl = implements("float4pl")(_single_result(add))
implements("float4mi")(_single_result(subtract))
implements("float4mul")(_single_result(multiply))
implements("float4div")(_single_result(divide))
implements("float4um", "float8um")(operator.neg)
implements("float4abs", "float8abs")(abs)
implements("float4up", "float8up", "ftod")(operator.pos)


@implements("i2tof", "i4tof", "i8tof")
def integer_to_single(value: int) -> float:
    """Convert an integer to real with a single rounding. Converting a bigint through double could round twice."""
    result = single(float(value))
    if float(value) != value and abs(value) < 2**63:
        below, above = (
            single(math.nextafter(float(value), -math.inf)),
            single(math.nextafter(float(value), math.inf)),
        )
        result = min((result, below, above), key=lambda candidate: abs(int(candidate) - value))
    return result


# ---------------------------------------------------------------- rounding and roots

_BIG = 2.0**52


@implements("dround")
def dround(value: float) -> float:
    """Round to the nearest integer, with ties to even, like rint."""
    return math.copysign(float(round(value)), value) if abs(value) < _BIG else value


@implements("dceil")
def dceil(value: float) -> float:
    """Round up to an integer."""
    return math.copysign(float(math.ceil(value)), value) if abs(value) < _BIG else value


@implements("dfloor")
def dfloor(value: float) -> float:
    """Round down to an integer."""
    return float(math.floor(value)) if abs(value) < _BIG and value != 0 else value


@implements("dtrunc")
def dtrunc(value: float) -> float:
    """Round toward zero to an integer."""
    return math.copysign(float(math.trunc(value)), value) if abs(value) < _BIG else value


@implements("dsign")
def dsign(value: float) -> float:
    """Return -1, 0 or 1. NaN returns 0, as in PostgreSQL."""
    return 1.0 if value > 0 else -1.0 if value < 0 else 0.0


@implements("dsqrt")
def dsqrt(value: float) -> float:
    """Square root."""
    if value < 0:
        raise QueryError("cannot take square root of a negative number", "2201F")
    return math.sqrt(value)


implements("dcbrt")(math.cbrt)


@implements("dpow")
def dpow(a: float, b: float) -> float:
    """a to the power of b, POSIX's special cases included."""
    if math.isnan(a):
        return 1.0 if b == 0 else a
    if math.isnan(b):
        return 1.0 if a == 1 else b
    if a == 0 and b < 0:
        raise QueryError("zero raised to a negative power is undefined", "2201F")
    if a < 0 and math.isfinite(b) and math.floor(b) != b:
        raise QueryError("a negative number raised to a non-integer power yields a complex result", "2201F")
    try:
        result = math.pow(a, b)
    except OverflowError:
        raise overflow() from None
    if math.isfinite(a) and math.isfinite(b):
        if math.isinf(result):
            raise overflow()
        if result == 0 and a != 0:
            raise underflow()
    return result


@implements("dexp")
def dexp(value: float) -> float:
    """e to the power of the value."""
    try:
        result = math.exp(value)
    except OverflowError:
        raise overflow() from None
    if result == 0 and not math.isinf(value):
        raise underflow()
    return result


def check_logarithm_argument(value: float | Decimal) -> None:
    """Raise 2201E if `value` is zero or negative."""
    if value == 0:
        raise QueryError("cannot take logarithm of zero", "2201E")
    if value < 0:
        raise QueryError("cannot take logarithm of a negative number", "2201E")


def _logarithm(function: Callable[[float], float]) -> Callable[[float], float]:
    def compute(value: float) -> float:
        check_logarithm_argument(value)
        return function(value)

    return compute


implements("dlog1")(_logarithm(math.log))
implements("dlog10")(_logarithm(math.log10))


# ---------------------------------------------------------------- trigonometry in radians


def _on_finite(function: Callable[[float], float]) -> Callable[[float], float]:
    """Wrap a function so that NaN is returned unchanged and infinity raises a domain error."""
    return _with_domain(function, -sys.float_info.max, sys.float_info.max)


def _with_domain(function: Callable[[float], float], low: float, high: float) -> Callable[[float], float]:
    def compute(value: float) -> float:
        if math.isnan(value):
            return value
        if not low <= value <= high:
            raise out_of_domain()
        return function(value)

    return compute


def _saturating(function: Callable[[float], float], at_overflow: Callable[[float], float]) -> Callable[[float], float]:
    def compute(value: float) -> float:
        try:
            return function(value)
        except OverflowError:
            return at_overflow(value)

    return compute


def _cotangent(value: float) -> float:
    tangent = math.tan(value)
    return 1.0 / tangent if tangent else math.copysign(math.inf, tangent)


implements("dsin")(_on_finite(math.sin))
implements("dcos")(_on_finite(math.cos))
implements("dtan")(_on_finite(math.tan))
implements("dcot")(_on_finite(_cotangent))
implements("dasin")(_with_domain(math.asin, -1, 1))
implements("dacos")(_with_domain(math.acos, -1, 1))
implements("datan")(math.atan)
implements("datan2")(math.atan2)
implements("dsinh")(_saturating(math.sinh, lambda value: math.copysign(math.inf, value)))
implements("dcosh")(_saturating(math.cosh, lambda value: math.inf))
implements("dtanh")(math.tanh)
implements("dasinh")(math.asinh)


@implements("dacosh")
def dacosh(value: float) -> float:
    """Inverse hyperbolic cosine, defined for values of at least 1."""
    if value < 1:
        raise out_of_domain()
    return math.acosh(value)


@implements("datanh")
def datanh(value: float) -> float:
    """Inverse hyperbolic tangent; infinite at -1 and 1."""
    if value < -1 or value > 1:
        raise out_of_domain()
    if abs(value) == 1:
        return math.copysign(math.inf, value)
    return math.atanh(value)


_RADIANS_PER_DEGREE = 0.0174532925199432957692


@implements("degrees")
def degrees(value: float) -> float:
    """Radians to degrees."""
    return divide(value, _RADIANS_PER_DEGREE)


@implements("radians")
def radians(value: float) -> float:
    """Degrees to radians."""
    return multiply(value, _RADIANS_PER_DEGREE)


implements("dpi")(lambda: math.pi)

# ---------------------------------------------------------------- trigonometry in degrees

_SIN_30 = math.sin(30.0 * _RADIANS_PER_DEGREE)
_ONE_MINUS_COS_60 = 1.0 - math.cos(60.0 * _RADIANS_PER_DEGREE)
_ASIN_HALF = math.asin(0.5)
_ACOS_HALF = math.acos(0.5)
_ATAN_1 = math.atan(1.0)


def _sind_0_to_30(x: float) -> float:
    return (math.sin(x * _RADIANS_PER_DEGREE) / _SIN_30) / 2.0


def _cosd_0_to_60(x: float) -> float:
    return 1.0 - ((1.0 - math.cos(x * _RADIANS_PER_DEGREE)) / _ONE_MINUS_COS_60) / 2.0


def _sind_first_quadrant(x: float) -> float:
    return _sind_0_to_30(x) if x <= 30.0 else _cosd_0_to_60(90.0 - x)


def _cosd_first_quadrant(x: float) -> float:
    return _cosd_0_to_60(x) if x <= 60.0 else _sind_0_to_30(90.0 - x)


_TAN_45 = _sind_first_quadrant(45.0) / _cosd_first_quadrant(45.0)
_COT_45 = _cosd_first_quadrant(45.0) / _sind_first_quadrant(45.0)


def _to_first_quadrant(value: float) -> tuple[float, int, int]:
    """Reduce an angle to the first quadrant, and return it with the signs of its sine and cosine."""
    angle = math.fmod(value, 360.0)
    sine = cosine = 1
    if angle < 0:
        angle, sine = -angle, -sine
    if angle > 180:
        angle, sine = 360.0 - angle, -sine
    if angle > 90:
        angle, cosine = 180.0 - angle, -cosine
    return angle, sine, cosine


@implements("dsind")
@_on_finite
def dsind(value: float) -> float:
    """Sine of degrees."""
    angle, sine, _ = _to_first_quadrant(value)
    return sine * _sind_first_quadrant(angle)


@implements("dcosd")
@_on_finite
def dcosd(value: float) -> float:
    """Cosine of degrees."""
    angle, _, cosine = _to_first_quadrant(value)
    return cosine * _cosd_first_quadrant(angle)


def _ratio(numerator: float, denominator: float) -> float:
    if denominator == 0:
        return math.copysign(math.inf, numerator)
    return numerator / denominator


@implements("dtand")
@_on_finite
def dtand(value: float) -> float:
    """Tangent of degrees; a zero is never negative."""
    angle, sine, cosine = _to_first_quadrant(value)
    result = sine * cosine * (_ratio(_sind_first_quadrant(angle), _cosd_first_quadrant(angle)) / _TAN_45)
    return result or 0.0


@implements("dcotd")
@_on_finite
def dcotd(value: float) -> float:
    """Cotangent of degrees; a zero is never negative."""
    angle, sine, cosine = _to_first_quadrant(value)
    result = sine * cosine * (_ratio(_cosd_first_quadrant(angle), _sind_first_quadrant(angle)) / _COT_45)
    return result or 0.0


def _asind_quadrant(x: float) -> float:
    if x <= 0.5:
        return (math.asin(x) / _ASIN_HALF) * 30.0
    return 90.0 - (math.acos(x) / _ACOS_HALF) * 60.0


def _acosd_quadrant(x: float) -> float:
    if x <= 0.5:
        return 90.0 - (math.asin(x) / _ASIN_HALF) * 30.0
    return (math.acos(x) / _ACOS_HALF) * 60.0


implements("dasind")(_with_domain(lambda x: _asind_quadrant(x) if x >= 0 else -_asind_quadrant(-x), -1, 1))
implements("dacosd")(_with_domain(lambda x: _acosd_quadrant(x) if x >= 0 else 90.0 + _asind_quadrant(-x), -1, 1))
implements("datand")(lambda x: (math.atan(x) / _ATAN_1) * 45.0)
implements("datan2d")(lambda y, x: (math.atan2(y, x) / _ATAN_1) * 45.0)

# ---------------------------------------------------------------- other


@implements("width_bucket_float8")
def width_bucket_float8(operand: float, low: float, high: float, count: int) -> int:
    """The bucket of `operand` among `count` equal ones between the bounds; 0 or count + 1 outside."""
    if count <= 0:
        raise QueryError("count must be greater than zero", "2201G")
    if math.isnan(operand) or math.isnan(low) or math.isnan(high):
        raise QueryError("operand, lower bound, and upper bound cannot be NaN", "2201G")
    if math.isinf(low) or math.isinf(high):
        raise QueryError("lower and upper bounds must be finite", "2201G")
    if low == high:
        raise QueryError("lower bound cannot equal upper bound", "2201G")
    if low < high:
        if operand < low:
            return 0
        if operand >= high:
            return _bucket_above(count)
        fraction = (
            operand / (high - low) - low / (high - low) if math.isinf(high - low) else ((operand - low) / (high - low))
        )
    else:
        if operand > low:
            return 0
        if operand <= high:
            return _bucket_above(count)
        fraction = (low - operand) / (low - high)
    return min(int(count * fraction), count - 1) + 1


def _bucket_above(count: int) -> int:
    if count >= 2**31 - 1:
        raise QueryError("integer out of range", "22003")
    return count + 1


implements("derf")(math.erf)
implements("derfc")(math.erfc)


@cache
def _c_library_function(name: str) -> Callable[[float], float]:
    """Load a function from the C library. Python's own gamma functions differ in the last digits."""
    return ctypes.PYFUNCTYPE(ctypes.c_double, ctypes.c_double)((name, ctypes.CDLL(getattr(math, "__file__", None))))


@implements("dgamma")
def gamma(x: float) -> float:
    """The gamma function. Its poles count as overflows."""
    result = _c_library_function("tgamma")(x)
    if x < math.inf and not math.isfinite(result):
        raise overflow()
    if result == 0:
        raise underflow()
    return result


@implements("dlgamma")
def lgamma(x: float) -> float:
    """The logarithm of the gamma function's absolute value."""
    result = _c_library_function("lgamma")(x)
    if math.isfinite(x) and math.isinf(result):
        raise overflow()
    return result
