"""Integer arithmetic, bit operators and conversions between integers, with PostgreSQL's overflow errors.

Division truncates toward zero, a remainder has the dividend's sign, and shift counts wrap at the type's width,
as in C. Source: PostgreSQL 15, src/backend/utils/adt/{int,int8,float,char}.c.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Callable
from decimal import Decimal

from shardforge.errors import QueryError
from shardforge.sql.functions.registry import implements

INT2_MIN, INT2_MAX = -(2**15), 2**15 - 1
INT4_MIN, INT4_MAX = -(2**31), 2**31 - 1
INT8_MIN, INT8_MAX = -(2**63), 2**63 - 1


def out_of_range(type_name: str) -> QueryError:
    """Build the overflow error (22003) for arithmetic."""
    return QueryError(f"{type_name} out of range", "22003")


def division_by_zero() -> QueryError:
    """Build the division-by-zero error (22012)."""
    return QueryError("division by zero", "22012")


# ---------------------------------------------------------------- hot paths, written out by hand


@implements("int4pl", "int24pl", "int42pl")
def int4pl(a: int, b: int) -> int:
    """Add, as integer."""
    result = a + b
    if -2147483648 <= result <= 2147483647:
        return result
    raise out_of_range("integer")


@implements("int4mi", "int24mi", "int42mi")
def int4mi(a: int, b: int) -> int:
    """Subtract, as integer."""
    result = a - b
    if -2147483648 <= result <= 2147483647:
        return result
    raise out_of_range("integer")


@implements("int4mul", "int24mul", "int42mul")
def int4mul(a: int, b: int) -> int:
    """Multiply, as integer."""
    result = a * b
    if -2147483648 <= result <= 2147483647:
        return result
    raise out_of_range("integer")


@implements("int8pl", "int28pl", "int82pl", "int48pl", "int84pl")
def int8pl(a: int, b: int) -> int:
    """Add, as bigint."""
    result = a + b
    if -9223372036854775808 <= result <= 9223372036854775807:
        return result
    raise out_of_range("bigint")


@implements("int8mi", "int28mi", "int82mi", "int48mi", "int84mi")
def int8mi(a: int, b: int) -> int:
    """Subtract, as bigint."""
    result = a - b
    if -9223372036854775808 <= result <= 9223372036854775807:
        return result
    raise out_of_range("bigint")


@implements("int8mul", "int28mul", "int82mul", "int48mul", "int84mul")
def int8mul(a: int, b: int) -> int:
    """Multiply, as bigint."""
    result = a * b
    if -9223372036854775808 <= result <= 9223372036854775807:
        return result
    raise out_of_range("bigint")


# ---------------------------------------------------------------- other operators, generated for each width


def range_check(low: int, high: int, name: str) -> Callable[[int], int]:
    """Return a function that passes on a value in [low, high], and raises 22003 for any other."""

    def convert(value: int) -> int:
        if low <= value <= high:
            return value
        raise out_of_range(name)

    return convert


def _register_width(prefix: str, low: int, high: int, name: str) -> None:
    """Register the arithmetic of one integer type under its pg_proc names."""
    bits = high.bit_length() + 1
    wrap = 1 << bits
    check_range = range_check(low, high, name)

    def wrapped(value: int) -> int:
        value %= wrap
        return value if value <= high else value - wrap

    def divide(a: int, b: int) -> int:
        if b == 0:
            raise division_by_zero()
        return check_range(a // b if (a >= 0) == (b > 0) else -(-a // b))

    def modulo(a: int, b: int) -> int:
        if b == 0:
            raise division_by_zero()
        result = abs(a) % abs(b)
        return result if a >= 0 else -result

    def greatest_common_divisor(a: int, b: int) -> int:
        return check_range(math.gcd(a, b))

    def least_common_multiple(a: int, b: int) -> int:
        return check_range(math.lcm(a, b))

    shift_mask = 63 if bits == 64 else 31
    if prefix == "int2":
        implements("int2pl")(lambda a, b: check_range(a + b))
        implements("int2mi")(lambda a, b: check_range(a - b))
        implements("int2mul")(lambda a, b: check_range(a * b))
    implements(f"{prefix}div")(divide)
    implements(f"{prefix}mod")(modulo)
    implements(f"{prefix}um")(lambda a: check_range(-a))
    implements(f"{prefix}abs")(lambda a: check_range(abs(a)))
    implements(f"{prefix}up")(operator.pos)
    implements(f"{prefix}and")(operator.and_)
    implements(f"{prefix}or")(operator.or_)
    implements(f"{prefix}xor")(operator.xor)
    implements(f"{prefix}not")(operator.invert)
    implements(f"{prefix}shl")(lambda a, count: wrapped(a << (count & shift_mask)))
    implements(f"{prefix}shr")(lambda a, count: wrapped(a >> (count & shift_mask)))
    if prefix != "int2":
        implements(f"{prefix}gcd")(greatest_common_divisor)
        implements(f"{prefix}lcm")(least_common_multiple)
        implements(f"{prefix}inc")(lambda a: check_range(a + 1))
    for mixed in {
        "int2": (),
        "int4": ("int24", "int42"),
        "int8": ("int28", "int82", "int48", "int84"),
    }[prefix]:
        implements(f"{mixed}div")(divide)


_register_width("int2", INT2_MIN, INT2_MAX, "smallint")
_register_width("int4", INT4_MIN, INT4_MAX, "integer")
_register_width("int8", INT8_MIN, INT8_MAX, "bigint")


@implements("int8dec")
def int8dec(a: int) -> int:
    """Subtract one."""
    return int8mi(a, 1)


# ---------------------------------------------------------------- conversions


implements("i4toi2", "int82")(range_check(INT2_MIN, INT2_MAX, "smallint"))
implements("int84")(range_check(INT4_MIN, INT4_MAX, "integer"))
implements("i8tooid")(range_check(0, 2**32 - 1, "OID"))
implements("xid8toxid", "wrap_to_oid")(lambda value: value % 2**32)
implements("wrap_to_int4")(lambda value: value - 2**32 if value >= 2**31 else value)
implements("i2toi4", "int28", "int48", "oidtoi8")(int)


def _from_float(low: int, high: int, name: str) -> Callable[[float], int]:
    def convert(value: float) -> int:
        if not math.isfinite(value):
            raise out_of_range(name)
        rounded = round(value)
        # Check the bound on the exact integer: as a double, the largest bigint rounds up to 2^63.
        if not low <= rounded <= high:
            raise out_of_range(name)
        return rounded

    return convert


implements("dtoi2", "ftoi2")(_from_float(INT2_MIN, INT2_MAX, "smallint"))
dtoi4 = implements("dtoi4", "ftoi4")(_from_float(INT4_MIN, INT4_MAX, "integer"))
implements("dtoi8", "ftoi8")(_from_float(INT8_MIN, INT8_MAX, "bigint"))


def _from_numeric(low: int, high: int, name: str) -> Callable[[Decimal], int]:
    def convert(value: Decimal) -> int:
        if not value.is_finite():
            what = "NaN" if value.is_nan() else "infinity"
            raise QueryError(f"cannot convert {what} to {name}", "0A000")
        if value.adjusted() > 20:
            raise out_of_range(name)
        rounded = int(value.to_integral_value(rounding="ROUND_HALF_UP"))
        if not low <= rounded <= high:
            raise out_of_range(name)
        return rounded

    return convert


implements("numeric_int2")(_from_numeric(INT2_MIN, INT2_MAX, "smallint"))
numeric_int4 = implements("numeric_int4")(_from_numeric(INT4_MIN, INT4_MAX, "integer"))
implements("numeric_int8")(_from_numeric(INT8_MIN, INT8_MAX, "bigint"))
implements("int2_numeric", "int4_numeric", "int8_numeric")(Decimal)
implements("i2tod", "i4tod", "i8tod")(float)


@implements("int4_bool")
def int4_bool(value: int) -> bool:
    """Anything but zero is true."""
    return value != 0


implements("bool_int4")(int)


@implements("chartoi4")
def chartoi4(value: str) -> int:
    """The byte as a signed number."""
    byte = ord(value) if value else 0
    return byte - 256 if byte > 127 else byte


@implements("i4tochar")
def i4tochar(value: int) -> str:
    """The "char" with this signed code."""
    if not -128 <= value <= 127:
        raise QueryError('"char" out of range', "22003")
    return chr(value % 256) if value else ""


@implements("to_hex64")
def to_hex64(value: int) -> str:
    """Hexadecimal of the two's complement, 64 bits."""
    return f"{value % 2**64:x}"


@implements("to_hex32")
def to_hex32(value: int) -> str:
    """Hexadecimal of the two's complement, 32 bits."""
    return f"{value % 2**32:x}"


implements("to_bin32")(lambda value: f"{value % 2**32:b}")
implements("to_bin64")(lambda value: f"{value % 2**64:b}")
implements("to_oct32")(lambda value: f"{value % 2**32:o}")
implements("to_oct64")(lambda value: f"{value % 2**64:o}")


def _register_bytea_casts(size: int, type_name: str) -> None:
    """Register casts to and from big-endian two's complement bytes. Missing leading bytes are zero."""

    def from_bytes(data: bytes) -> int:
        if len(data) > size:
            raise out_of_range(type_name)
        return int.from_bytes(data, signed=len(data) == size)

    implements(f"bytea_int{size}")(from_bytes)
    implements(f"int{size}_bytea")(lambda value: value.to_bytes(size, signed=True))


_register_bytea_casts(2, "smallint")
_register_bytea_casts(4, "integer")
_register_bytea_casts(8, "bigint")
