"""Miscellaneous functions: pg_typeof, NULL counting, human-readable sizes, type and function names.

Source: PostgreSQL 15, src/backend/utils/adt/{misc,dbsize,format_type,ruleutils}.c.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from decimal import Decimal
from typing import Any, Final

from shardforge.encoding.letters import ascii_lower
from shardforge.errors import QueryError, abridged
from shardforge.sql import pgdata
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.numbers.integers import out_of_range
from shardforge.sql.functions.numbers.numeric import numeric_add, numeric_div_trunc
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids
from shardforge.sql.types.datetime.interval_text import truncated
from shardforge.sql.types.numeric import EXACT, parse_numeric
from shardforge.sql.types.registry import format_type, send_function, type_by_oid
from shardforge.sql.types.tokens import TokenPattern, group_of
from shardforge.sql.types.values import Array, Record

_ROW_HEAD: Final = 24
_SHORT_MAX: Final = 126
"""The size in bytes of the longest value with a one-byte length header. Longer values have a four-byte header."""


@implements("pg_typeof", typed=True)
def pg_typeof(arg_types: tuple[int, ...], result_type: int) -> Callable[[Any], int]:
    """The type that the binder gave the argument."""
    del result_type
    return lambda value: arg_types[0]


implements("pg_collation_for")(lambda name: name)  # the binder has replaced the argument with the result


@implements("pg_column_size", context=True, typed=True)
def pg_column_size(arg_types: tuple[int, ...], result_type: int) -> Callable[[EvalContext, Any], int]:
    """The uncompressed size that PostgreSQL stores for a value; approximate for arrays, jsonb and the like."""
    del result_type
    return lambda context, value: _stored_size(context, arg_types[0], value)


def _stored_size(context: EvalContext, oid: int, value: Any) -> int:
    if isinstance(value, Record):
        sizes = (_stored_size(context, kind, v) for v, kind in zip(value, value.types, strict=True) if v is not None)
        return _ROW_HEAD + sum(sizes)
    fixed = type_by_oid(oid).length
    if fixed > 0:
        return fixed
    if oid == oids.NUMERIC:
        size = _numeric_size(value)
    else:
        size = len(send_function(oid, context.settings)(value))
    return size + (1 if size <= _SHORT_MAX else 4)


def _numeric_size(value: Decimal) -> int:
    """Return a numeric's size: two bytes, plus two per base-10000 digit without leading and trailing zeros."""
    if not value.is_finite() or not value:
        return 2
    first, last = value.adjusted() // 4, int(value.normalize(EXACT).as_tuple().exponent) // 4
    return 2 + 2 * (first - last + 1)


implements("pg_num_nulls")(lambda *args: sum(arg is None for arg in args))
implements("pg_num_nonnulls")(lambda *args: sum(arg is not None for arg in args))


# ---------------------------------------------------------------- sizes

_UNITS = (("bytes", 0), ("kB", 10), ("MB", 20), ("GB", 30), ("TB", 40), ("PB", 50))


def _unit_limit(index: int) -> int:
    return 10 * 1024 if index == 0 else 20 * 1024 - 1


def _shift(index: int) -> int:
    """Return the bit shift to the next unit. From kB upwards, one extra bit is retained for rounding."""
    return _UNITS[index + 1][1] - _UNITS[index][1] - (index == 0)


@implements("pg_size_pretty")
def pg_size_pretty(size: int) -> str:
    """Format a byte count in the largest unit in which it is at least 10."""
    index = 0
    while index < len(_UNITS) - 1 and abs(size) >= _unit_limit(index):
        size = int(truncated(size, 1 << _shift(index)))
        index += 1
    if index:
        size = truncated(size + (1 if size >= 0 else -1), 2)
    return f"{size} {_UNITS[index][0]}"


@implements("pg_size_pretty_numeric")
def pg_size_pretty_numeric(size: Decimal) -> str:
    """Format a byte count in the largest unit in which it is at least 10."""
    index = 0
    while index < len(_UNITS) - 1 and not size.is_nan() and size.copy_abs() >= _unit_limit(index):
        if size.is_infinite():
            break
        size = numeric_div_trunc(size, Decimal(1 << _shift(index)))
        index += 1
    if index:
        size = numeric_div_trunc(numeric_add(size, Decimal(1 if size >= 0 else -1)), Decimal(2))
    return f"{size:f} {_UNITS[index][0]}"


_SIZE = TokenPattern(r"(?a)\s*+([+-]?(?:[0-9]++\.?+[0-9]*+|\.[0-9]++)(?:[eE][+-]?[0-9]+)?)\s*+(\S*+)\s*+\Z")


@implements("pg_size_bytes")
def pg_size_bytes(text: str) -> int:
    """Parse a human-readable size into a byte count."""
    match = _SIZE.match(text)
    if match is None:
        raise QueryError(f'invalid size: "{abridged(text)}"', "22023")
    number = parse_numeric(group_of(match, 1))
    written = abridged(group_of(match, 2))
    unit = ascii_lower(written)
    bits = {name.lower(): bits for name, bits in _UNITS}.get(unit, 0 if unit in ("", "b") else None)
    if bits is None:
        raise QueryError(
            f'invalid size: "{abridged(text)}"',
            "22023",
            detail=f'Invalid size unit: "{written}".',
            hint='Valid units are "bytes", "kB", "MB", "GB", "TB", and "PB".',
        )
    size = EXACT.multiply(number, Decimal(1 << bits)).to_integral_value(rounding="ROUND_HALF_UP")
    if not -(2**63) <= size < 2**63:
        raise out_of_range("bigint")
    return int(size)


# ---------------------------------------------------------------- types and functions by oid


@implements("format_type", context=True)
def format_type_of(context: EvalContext, oid: int | None, typmod: int | None) -> str | None:
    """Return a type's SQL name. The catalog supplies the names of enums and row types."""
    if oid is None:
        return None
    return context.catalog.format_type(oid, typmod)


@implements("oidvectortypes")
def oidvectortypes(types: Array) -> str:
    """Return the type names, separated by commas."""
    return ", ".join(format_type(oid, None) for oid in types)


@implements("pg_get_keywords")
def pg_get_keywords() -> Iterator[tuple[str, str, bool, str, str]]:
    """Yield each keyword of the grammar with its category, its bare-label flag and descriptions of both."""
    return iter(pgdata.keywords())
