"""Functions and operators of bit strings, which are represented as Python strings of "0" and "1".

Source: PostgreSQL 15, section 9.6, and src/backend/utils/adt/varbit.c.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.sliced import SMALL
from shardforge.sql.functions.registry import implements
from shardforge.sql.functions.strings.text import overlay, padded, position_of
from shardforge.sql.types.bits import LENGTH_MAX, bit_coercion, varbit_coercion

_OPPOSITE = str.maketrans("01", "10")

implements("bitlength")(len)
implements("bit_length(bit)")(len)
implements("bitoctetlength")(lambda value: (len(value) + 7) // 8)
implements("bit_bit_count")(lambda value: value.count("1"))
implements("bitposition")(lambda text, part: position_of(text, part) if text else 0)
implements("bitnot")(lambda value: sliced.translated(value, _OPPOSITE))
implements("bit")(lambda value, length, explicit: _coerced(bit_coercion, value, _checked_length(length), explicit))
implements("varbit")(lambda value, length, explicit: _coerced(varbit_coercion, value, length, explicit))


def _coerced(coercion: Callable[[int, bool], Callable[[str], str]], value: str, length: int, explicit: bool) -> str:
    return value if length <= 0 else coercion(length, explicit)(value)


def _checked_length(length: int) -> int:
    if length > LENGTH_MAX:
        raise QueryError(f"length for type bit cannot exceed {LENGTH_MAX}", "22023")
    return length


def _bitwise(word: str, combine: Callable[[int, int], int]) -> Callable[[str, str], str]:
    def apply(a: str, b: str) -> str:
        if len(a) != len(b):
            raise QueryError(f"cannot {word} bit strings of different sizes", "22026")
        if len(a) > SMALL:
            return sliced.grown(map(apply, sliced.slices(a, SMALL), sliced.slices(b, SMALL)))
        return f"{combine(int(a, 2), int(b, 2)):0{len(a)}b}" if a else ""

    return apply


bit_and = implements("bit_and")(_bitwise("AND", int.__and__))
bit_or = implements("bit_or")(_bitwise("OR", int.__or__))
bit_xor = implements("bitxor")(_bitwise("XOR", int.__xor__))


@implements("bitshiftleft")
def shifted_left(value: str, count: int) -> str:
    """Shift left, keeping the length and filling with zeros."""
    if count < 0:
        return shifted_right(value, -count)
    count = min(count, len(value))
    return padded(value[count:], count, "0", on_left=False)


@implements("bitshiftright")
def shifted_right(value: str, count: int) -> str:
    """Shift right, keeping the length and filling with zeros."""
    if count < 0:
        return shifted_left(value, -count)
    count = min(count, len(value))
    return padded(value[: len(value) - count], count, "0", on_left=True)


def _checked_index(value: str, index: int) -> int:
    if not 0 <= index < len(value):
        raise QueryError(f"bit index {index} out of valid range (0..{len(value) - 1})", "2202E")
    return index


implements("bitgetbit")(lambda value, index: int(value[_checked_index(value, index)]))


@implements("bitsetbit")
def set_bit(value: str, index: int, bit: int) -> Any:
    """Return the bit string with the bit at `index` set to `bit`."""
    _checked_index(value, index)
    if bit not in (0, 1):
        raise QueryError("new bit must be 0 or 1", "22023")
    return overlay(value, str(bit), index + 1, 1)


# ---------------------------------------------------------------- integers


@implements("bitfromint4", "bitfromint8")
def from_integer(number: int, length: int) -> str:
    """Return the low `length` bits of the two's complement, or one bit if no length is given."""
    length = _checked_length(max(length, 1))
    if length > SMALL:
        return padded(from_integer(number, 64), length - 64, "1" if number < 0 else "0", on_left=True)
    return f"{number & ((1 << length) - 1):0{length}b}"


def _to_integer(value: str, width: int, type_name: str) -> int:
    if len(value) > width:
        raise QueryError(f"{type_name} out of range", "22003")
    number = int(value or "0", 2)
    return number - (1 << width) if number >> (width - 1) else number


implements("bittoint4")(lambda value: _to_integer(value, 32, "integer"))
implements("bittoint8")(lambda value: _to_integer(value, 64, "bigint"))
