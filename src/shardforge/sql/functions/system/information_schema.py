"""Helper functions of `information_schema`, which drivers use to read keys and type lengths.

This module also has varchartypmodin and similar functions, which convert such a length to a typmod.

Source: PostgreSQL 15, src/backend/catalog/information_schema.sql.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Any, Final

from shardforge.sql import pgdata
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.integers import parse_int4
from shardforge.sql.types.registry import format_type, typmod_in
from shardforge.sql.types.values import Array

_BITS: Final = {21: 16, 23: 32, 20: 64, 700: 24, 701: 53}
_NUMERIC, _DATE, _INTERVAL = 1700, 1082, 1186
_TIMES: Final = (1083, 1114, 1184, 1266)
_LENGTHS: Final = {1042: 4, 1043: 4, 1560: 0, 1562: 0}
"""The amount by which a typmod exceeds the length, by type."""


@implements("_pg_expandarray")
def expand_array(array: Array) -> Iterator[tuple[Any, int]]:
    """Yield the elements of an array with their 1-based positions."""
    return ((value, number) for number, value in enumerate(array.elements, start=1))


@implements("_pg_index_position", context=True)
def index_position(context: EvalContext, oid: int, attnum: int) -> int | None:
    """The position of a table column in an index."""
    index = context.catalog.index_by_id(oid)
    columns = [] if index is None else [*(part.column_id for part in index.columns), *index.include]
    return columns.index(attnum) + 1 if attnum in columns else None


def _field(row: Any, name: str) -> Any:
    return row[row.names.index(name)]


@implements("_pg_truetypid")
def true_type(attribute: Any, of: Any) -> int:
    """The type of a column, or the base type if that is a domain."""
    found: int = _field(of, "typbasetype") if _field(of, "typtype") == "d" else _field(attribute, "atttypid")
    return found


@implements("_pg_truetypmod")
def true_typmod(attribute: Any, of: Any) -> int:
    """The typmod of a column, or the domain's typmod if its type is a domain."""
    found: int = _field(of, "typtypmod") if _field(of, "typtype") == "d" else _field(attribute, "atttypmod")
    return found


@implements("_pg_char_max_length")
def char_max_length(oid: int, typmod: int) -> int | None:
    """The declared length of a string or bit string."""
    return None if typmod == -1 or oid not in _LENGTHS else typmod - _LENGTHS[oid]


@implements("_pg_char_octet_length")
def char_octet_length(oid: int, typmod: int) -> int | None:
    """The maximum length of a string in bytes."""
    if oid not in (25, 1042, 1043):
        return None
    return 2**30 if typmod == -1 else (char_max_length(oid, typmod) or 0) * 4


@implements("_pg_numeric_precision")
def numeric_precision(oid: int, typmod: int) -> int | None:
    """The precision of a number type: in decimal digits for numeric, and in bits for the others."""
    if oid == _NUMERIC:
        return None if typmod == -1 else (typmod - 4) >> 16 & 65535
    return _BITS.get(oid)


@implements("_pg_numeric_precision_radix")
def numeric_precision_radix(oid: int, typmod: int) -> int | None:
    """The radix in which a type's precision is expressed."""
    return 10 if oid == _NUMERIC else 2 if oid in _BITS else None


@implements("_pg_numeric_scale")
def numeric_scale(oid: int, typmod: int) -> int | None:
    """The number of digits after the decimal point."""
    if oid == _NUMERIC:
        return None if typmod == -1 else typmod - 4 & 65535
    return 0 if oid in (20, 21, 23) else None


@implements("_pg_datetime_precision")
def datetime_precision(oid: int, typmod: int) -> int | None:
    """The number of fractional digits of the seconds."""
    if oid == _DATE:
        return 0
    if oid == _INTERVAL:
        return 6 if typmod < 0 or typmod & 65535 == 65535 else typmod & 65535
    if oid in _TIMES:
        return 6 if typmod < 0 else typmod
    return None


@implements("_pg_interval_type")
def interval_type(oid: int, typmod: int) -> str | None:
    """The fields of an interval, such as DAY TO SECOND."""
    if oid != _INTERVAL:
        return None
    return re.sub(r"^interval[()0-9]* ?", "", format_type(oid, typmod)).upper()


def _modifier_reader(oid: int) -> Callable[[Array], int]:
    return lambda given: typmod_in(oid, [parse_int4(item or "") for item in given.elements])


for _type in pgdata.types():
    if _type.typmodin != "-" and not _type.typelem:
        implements(_type.typmodin)(_modifier_reader(_type.oid))
