"""Converts Arrow columns to the text input format of SQL types, for COPY FROM and `shardforge import`.

Only the Arrow types that `sql_type_of` knows are accepted. Arrow can format others too, but SQL would not always parse
them correctly.
"""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from shardforge.encoding.storedtypes import element_of
from shardforge.errors import QueryError
from shardforge.sql.columnar.batches import LISTS, VIEWS
from shardforge.sql.types import oids
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.registry import format_type, output_function, type_by_oid
from shardforge.storage.rows.rowcolumns import DAYS_TO_2000, MICROS_TO_2000

TextsOf = Callable[[pa.Array], pa.Array]
"""Turns an array into an array of strings."""

_SQL_TYPES: Final = (
    (oids.BOOL, (types.is_boolean,)),
    (oids.INT2, (types.is_int8, types.is_int16, types.is_uint8)),
    (oids.INT4, (types.is_int32, types.is_uint16)),
    (oids.INT8, (types.is_int64, types.is_uint32)),
    (oids.NUMERIC, (types.is_uint64, types.is_decimal)),
    (oids.FLOAT4, (types.is_float16, types.is_float32)),
    (oids.FLOAT8, (types.is_float64,)),
    (oids.DATE, (types.is_date,)),
    (oids.TIME, (types.is_time,)),
    (oids.INTERVAL, (types.is_duration, pa.month_day_nano_interval().equals)),
    (oids.TEXT, (types.is_string, types.is_large_string, types.is_string_view, types.is_null)),
    (oids.BYTEA, (types.is_binary, types.is_large_binary, types.is_binary_view, types.is_fixed_size_binary)),
    (oids.UUID, (pa.uuid().equals,)),
    (oids.JSON, (lambda found: isinstance(found, pa.JsonType),)),
)
_INTEGERS: Final = (oids.INT2, oids.INT4, oids.INT8, oids.OID)
_NUMBERS: Final = (*_INTEGERS, oids.NUMERIC, oids.FLOAT4, oids.FLOAT8)
_UNITS: Final = {"s": "seconds", "ms": "milliseconds", "us": "microseconds", "ns": "microseconds"}
_PRINTED_DAYS: Final = range(-719_162, 2_932_897)
"""The years 1 to 9999, in days since 1970. Arrow formats other years in a way that SQL cannot parse."""
_MICROS_PER_DAY: Final = 86_400_000_000


def sql_type_of(arrow_type: pa.DataType) -> int:
    """Return the SQL type that can hold the values of an Arrow type, or 0 if there is none."""
    for oid, tests in _SQL_TYPES:
        if any(test(arrow_type) for test in tests):
            return oid
    if types.is_timestamp(arrow_type):
        return oids.TIMESTAMP if arrow_type.tz is None else oids.TIMESTAMPTZ
    if isinstance(arrow_type, pa.BaseExtensionType):
        return sql_type_of(arrow_type.storage_type)
    if types.is_dictionary(arrow_type) or types.is_run_end_encoded(arrow_type):
        return sql_type_of(arrow_type.value_type)
    element = sql_type_of(arrow_type.value_type) if isinstance(arrow_type, LISTS) else 0
    return type_by_oid(element).array if element else 0


def texts_of(arrow_type: pa.DataType, type_oid: int) -> TextsOf:
    """Return a function that converts an Arrow column to input texts for a SQL type, or raise QueryError 42804.

    The returned function raises QueryError 22003 for a value that it cannot convert.
    """
    convert = _converter(arrow_type, type_oid) if sql_type_of(arrow_type) else None
    if convert is None:
        raise QueryError(f"Arrow's {arrow_type} cannot be read as {format_type(type_oid)}", "42804")

    def texts(array: pa.Array) -> pa.Array:
        try:
            return convert(array)
        except (pa.ArrowException, OverflowError) as error:
            message = f"a value of Arrow's {arrow_type} cannot be read as {format_type(type_oid)}"
            raise QueryError(message, "22003", detail=str(error)) from error

    return texts


def _converter(arrow_type: pa.DataType, target: int) -> TextsOf | None:
    source = sql_type_of(arrow_type)
    if arrow_type == pa.uuid() and target != oids.BYTEA:
        return lambda array: _uuids(array.storage)
    if isinstance(arrow_type, pa.BaseExtensionType):
        return _compose(lambda array: array.storage, _converter(arrow_type.storage_type, target))
    if types.is_dictionary(arrow_type):
        values = _converter(arrow_type.value_type, target)
        return values and partial(_dictionary_texts, values)
    if types.is_run_end_encoded(arrow_type):
        return _compose(pc.run_end_decode, _converter(arrow_type.value_type, target))
    if isinstance(arrow_type, LISTS):
        elements = _converter(arrow_type.value_type, element_of(target)) if element_of(target) else None
        return elements and partial(_arrays, elements, ";" if element_of(target) == oids.BOX else ",")
    if source == oids.BYTEA:
        return {oids.BYTEA: partial(_hexadecimal, "\\x"), oids.UUID: partial(_hexadecimal, "")}.get(target)
    if source == oids.TIMESTAMPTZ and target in (oids.TIMESTAMP, oids.DATE):  # the zone would be lost
        return None
    if source == oids.TIMESTAMPTZ and target == oids.TIMESTAMPTZ:  # Arrow drops the seconds of a zone's offset
        return lambda array: _datetime_texts(source, array.cast(pa.timestamp(arrow_type.unit, "UTC")))
    if source in (oids.DATE, oids.TIMESTAMP, oids.TIMESTAMPTZ):
        return partial(_datetime_texts, source)
    if types.is_duration(arrow_type):
        return _printed if target in _NUMBERS else _durations
    if source == oids.INTERVAL:
        return _intervals
    if types.is_floating(arrow_type) and target in _INTEGERS:
        return _whole_floats
    if types.is_decimal(arrow_type) and target in _INTEGERS:
        return _whole_decimals
    return _printed


def _compose(first: Callable[[pa.Array], pa.Array], then: TextsOf | None) -> TextsOf | None:
    return then and (lambda array: then(first(array)))


def _dictionary_texts(values: TextsOf, array: pa.DictionaryArray) -> pa.Array:
    """Convert a dictionary array to texts, by decoding it first or by converting its dictionary, whichever is smaller.

    A slice still carries the whole dictionary. Arrow cannot decode view types, so their dictionary is always converted.
    """
    if len(array.dictionary) > len(array) and array.type.value_type not in VIEWS:
        return values(array.dictionary_decode())
    return values(array.dictionary).take(array.indices)


def _printed(array: pa.Array) -> pa.Array:
    return array.cast(pa.string())


def _each(array: pa.Array, text_of: Callable[..., str]) -> pa.Array:
    return pa.array([None if value is None else text_of(value) for value in array.to_pylist()], pa.string())


def _hexadecimal(prefix: str, array: pa.Array) -> pa.Array:
    return _each(array, lambda value: prefix + value.hex())


def _uuids(array: pa.Array) -> pa.Array:
    return _each(array, output_function(oids.UUID, STORED_TEXT))


def _whole_floats(array: pa.Array) -> pa.Array:
    """Format whole floats as integers, without Arrow's exponent. pandas stores nullable integers as floats."""
    numbers = array.cast(pa.float64())
    whole = pc.and_(pc.equal(pc.floor(numbers), numbers), pc.less(pc.abs(numbers), 2.0**63))
    return pc.if_else(whole, _printed(pc.if_else(whole, numbers, 0.0).cast(pa.int64())), _printed(numbers))


def _whole_decimals(array: pa.Array) -> pa.Array:
    return _each(array, lambda value: str(int(value)) if value == int(value) else str(value))


def _datetime_texts(source: int, array: pa.Array) -> pa.Array:
    """Format dates and timestamps of any year."""
    if types.is_timestamp(array.type) and array.type.unit == "ns":  # these only range from 1677 to 2262
        return _printed(array)
    if source == oids.DATE:
        numbers, units_per_day, shift = array.cast(pa.date32()).cast(pa.int32()), 1, DAYS_TO_2000
    else:
        micros = array.cast(pa.timestamp("us", array.type.tz))
        numbers, units_per_day, shift = micros.cast(pa.int64()), _MICROS_PER_DAY, MICROS_TO_2000
    if all(bound is None or bound // units_per_day in _PRINTED_DAYS for bound in pc.min_max(numbers).as_py().values()):
        return _printed(array)
    write = output_function(source, STORED_TEXT)
    return _each(numbers, lambda number: write(number - shift))


def _durations(array: pa.Array) -> pa.Array:
    counts = array.cast(pa.int64())
    if array.type.unit == "ns":
        counts = counts.cast(pa.decimal128(19, 0)).view(pa.decimal128(19, 3))
    return pc.binary_join_element_wise(_printed(counts), _UNITS[array.type.unit], " ")


def _intervals(array: pa.Array) -> pa.Array:
    """Format intervals with a sign on each field: under IntervalStyle sql_standard, a lone minus negates them all."""
    return _each(array, lambda v: f"{v.months:+} mons {v.days:+} days {Decimal(v.nanoseconds).scaleb(-3):+f} us")


def _arrays(texts: TextsOf, delimiter: str, array: pa.Array) -> pa.Array:
    escaped = pc.replace_substring_regex(texts(array.flatten()), r'["\\]', r"\\\0")
    elements = pc.binary_join_element_wise('"', escaped, '"', "").fill_null("NULL")
    ends = pc.cumulative_sum(pc.list_value_length(array).fill_null(0).cast(pa.int32()))
    lists = pa.ListArray.from_arrays(
        pa.concat_arrays([pa.array([0], pa.int32()), ends]), elements, mask=array.is_null()
    )
    return pc.binary_join_element_wise("{", pc.binary_join(lists, delimiter), "}", "")
