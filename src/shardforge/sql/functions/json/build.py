"""Converts SQL values to json and jsonb: to_json, row_to_json, json_build_object and similar functions.

`json_writer(oid)` returns the function that converts a value to JSON text, and `jsonb_builder(oid)` the one that
converts it to a jsonb tree. Both are cached per type and shared with the aggregates. Dates use ISO 8601 with a T,
regardless of DateStyle. Numbers are unquoted unless they are NaN or infinite. A record becomes an object keyed by its
field names. Source: PostgreSQL 15, section 9.16.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from decimal import Decimal
from functools import lru_cache
from typing import Any

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.yielding import ROWS, each
from shardforge.sql.functions.context import EvalContext
from shardforge.sql.functions.contrib import hstore
from shardforge.sql.functions.json.writers import RecordWriter, ValueWriter, Writer, members_text
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import oids
from shardforge.sql.types import registry as types
from shardforge.sql.types.base import TypeSettings
from shardforge.sql.types.cells import json_timestamp, offsets_of
from shardforge.sql.types.datetime.text import format_date, format_timestamp, format_timestamptz
from shardforge.sql.types.datetime.timezone import session_zone
from shardforge.sql.types.json.codecs import json_number, ordered_object, parse_tree, quote
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.json.long_trees import json_key_order, list_of
from shardforge.sql.types.json.trees import JsonTree
from shardforge.sql.types.values import Array, Record
from shardforge.telemetry.counters import COMPILED

Builder = Callable[[TypeSettings, Any], JsonTree]

_NUMBERS = frozenset((oids.INT2, oids.INT4, oids.INT8, oids.FLOAT4, oids.FLOAT8, oids.NUMERIC))
_INTEGERS = frozenset((oids.INT2, oids.INT4, oids.INT8))
_TEXTS = frozenset((oids.TEXT, oids.VARCHAR, oids.BPCHAR, oids.UNKNOWN, oids.NAME))
_NOT_KEYS = frozenset((oids.JSON, oids.JSONB, oids.RECORD))


def _timestamp_text(_settings: TypeSettings, value: int) -> str:
    return (json_timestamp(value, None) if COMPILED else None) or format_timestamp(value, "T")


def _timestamptz_text(settings: TypeSettings, value: int) -> str:
    found = json_timestamp(value, offsets_of(settings.timezone)) if COMPILED else None
    return found or format_timestamptz(value, session_zone(settings.timezone), "T")


@lru_cache(maxsize=512)
def plain_text(oid: int) -> Writer:
    """Return the function that formats a value as the contents of a JSON string."""
    if oid == oids.DATE:
        return lambda _settings, value: format_date(value)
    if oid == oids.TIMESTAMP:
        return _timestamp_text
    if oid == oids.TIMESTAMPTZ:
        return _timestamptz_text
    if oid in _TEXTS:
        return lambda _settings, value: str(value)
    return lambda settings, value: types.output_function(oid, settings)(value)


def json_writer(oid: int) -> Writer:
    """The function that writes a value of a type, or NULL, as JSON text."""
    return _value_writer(oid).text


@lru_cache(maxsize=512)
def _value_writer(oid: int) -> ValueWriter:
    return ValueWriter(oid, _general_writer(oid))


def _general_writer(oid: int) -> Writer:
    if oid in _NUMBERS:
        return _number_writer(oid)
    if oid == oids.JSON:
        return lambda _settings, value: str(value)
    if oid == oids.HSTORE:  # same result as hstore's cast to json
        return lambda _settings, value: hstore.as_json(value)
    if _is_record(oid):
        return _record_text
    if is_list(oid):
        write = json_writer(types.type_by_oid(oid).element)
        return lambda settings, value: _write_array(write, settings, value, ",")
    text = plain_text(oid)
    return lambda settings, value: quote(text(settings, value))


def _is_record(oid: int) -> bool:
    return oid == oids.RECORD or types.is_row_type(oid)


def _number_writer(oid: int) -> Writer:
    output = types.codec(oid).output

    def write(settings: TypeSettings, value: Any) -> str:
        text = output(settings)(value)
        return text if text[-1].isdigit() else quote(text)

    return write


def is_list(oid: int) -> bool:
    """Whether values of a type become JSON arrays. This includes int2vector and oidvector."""
    return types.is_array(oid) or oid in (oids.INT2VECTOR, oids.OIDVECTOR)


def _write_array(write: Writer, settings: TypeSettings, value: Array, separator: str) -> str:
    if not value.dims:
        return "[]"
    texts = frozen(write(settings, item) for item in each(value.elements))
    return sliced.enclosed(
        "[", _folded(texts, value.dims, lambda some: sliced.enclosed("[", some, ",", "]")), separator, "]"
    )


def _folded(items: Sequence[Any], dims: Sequence[int], join: Callable[[Sequence[Any]], Any]) -> Sequence[Any]:
    """Group row-major elements with `join`, and return the items of the array's first dimension."""
    for size in reversed(dims[1:]):
        items = frozen(map(join, sliced.slices(items, size)))
    return items


@lru_cache(maxsize=256)
def _record_writer(names: tuple[str, ...], field_types: tuple[int, ...]) -> RecordWriter:
    return RecordWriter(names, [_value_writer(oid) for oid in field_types])


def _record_text(settings: TypeSettings, value: Any, separator: str = ",") -> str:
    assert isinstance(value, Record), "rows converted to JSON carry their field names"
    return _record_writer(value.names, value.types).text(settings, value, separator)


@lru_cache(maxsize=512)
def jsonb_builder(oid: int) -> Builder:
    """Return the function that converts a non-null value of a type to a jsonb tree."""
    if oid == oids.BOOL:
        return lambda _settings, value: bool(value)
    if oid in _INTEGERS:
        return lambda _settings, value: Decimal(value)
    if oid in _NUMBERS:
        return _number_builder(oid)
    if oid == oids.JSON:
        return lambda _settings, value: parse_tree(value)
    if oid == oids.JSONB:
        return lambda _settings, value: value.value
    if oid == oids.HSTORE:
        return lambda _settings, value: hstore.as_jsonb(value).value
    if _is_record(oid):
        return _build_record
    if is_list(oid):
        return _array_builder(jsonb_builder(types.type_by_oid(oid).element))
    return plain_text(oid)


def _number_builder(oid: int) -> Builder:
    def build(settings: TypeSettings, value: Any) -> JsonTree:
        text = types.output_function(oid, settings)(value)
        return json_number(text) if text[-1].isdigit() else text

    return build


def _array_builder(build: Builder) -> Builder:
    def make(settings: TypeSettings, value: Array) -> JsonTree:
        items = frozen(None if item is None else build(settings, item) for item in each(value.elements))
        return list_of(_folded(items, value.dims, list_of))

    return make


def _build_record(settings: TypeSettings, value: Any) -> JsonTree:
    assert isinstance(value, Record), "rows converted to JSON carry their field names"
    return {
        name: None if (item := value[position]) is None else build(settings, item)
        for name, position, build in _field_builders(value.names, value.types)
    }


@lru_cache(maxsize=256)
def _field_builders(names: tuple[str, ...], field_types: tuple[int, ...]) -> list[tuple[str, int, Builder]]:
    """Return each field's name, position and builder in jsonb key order. The last duplicate name wins."""
    positions = sorted(range(len(names)), key=lambda position: json_key_order(names[position]))
    return [(names[position], position, jsonb_builder(field_types[position])) for position in positions]


# Functions of one value -----------------------------------------------------------------------------


@implements("to_json", "array_to_json", context=True, typed=True)
def to_json(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., str]:
    """Convert any value to json."""
    write = json_writer(arg_types[0])
    return lambda ctx, value: write(ctx.settings, value)


@implements("to_jsonb", context=True, typed=True)
def to_jsonb(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., Jsonb]:
    """Convert any value to jsonb."""
    build = jsonb_builder(arg_types[0])
    return lambda ctx, value: Jsonb(build(ctx.settings, value))


@implements("row_to_json", context=True)
def row_to_json(ctx: EvalContext, value: Any) -> str:
    """A row as a json object."""
    return _record_text(ctx.settings, value)


@implements("row_to_json_pretty", context=True)
def row_to_json_pretty(ctx: EvalContext, value: Any, pretty: bool) -> str:
    """Convert a row to a json object, with one field per line if `pretty` is set."""
    return _record_text(ctx.settings, value, ",\n " if pretty else ",")


@implements("array_to_json_pretty", context=True, typed=True)
def array_to_json_pretty(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., str]:
    """Convert an array to json, optionally with one element of the first dimension per line."""
    write = json_writer(types.type_by_oid(arg_types[0]).element)

    def call(ctx: EvalContext, value: Array, pretty: bool) -> str:
        return _write_array(write, ctx.settings, value, ",\n " if pretty else ",")

    return call


# Building from arguments ------------------------------------------------------------------------------


def key_text(settings: TypeSettings, oid: int, value: Any) -> str:
    """An object key's text; only scalars can be keys."""
    if oid in _TEXTS:
        return str(value)
    if oid in _NOT_KEYS or _is_record(oid) or is_list(oid):
        raise QueryError("key value must be scalar, not array, composite, or json", "22023")
    if oid == oids.BOOL:
        return "true" if value else "false"
    return plain_text(oid)(settings, value)


def _require_even(name: str, count: int) -> None:
    if count % 2:
        raise QueryError(
            "argument list must have even number of elements",
            "22023",
            hint=f"The arguments of {name}() must consist of alternating keys and values.",
        )


@implements("json_build_object", context=True, typed=True)
def json_build_object(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., str]:
    """A json object of alternating keys and values."""
    writers = [_value_writer(oid) for oid in each(arg_types)]

    def call(ctx: EvalContext, *values: Any) -> str:
        _require_even("json_build_object", len(values))
        settings, parts = ctx.settings, []
        if len(values) <= ROWS and (text := members_text(writers, settings, values)) is not None:
            return text
        for at in each(range(0, len(values), 2)):
            if values[at] is None:
                raise QueryError(
                    f"argument {at + 1} cannot be null",
                    "22023",
                    hint="Object keys should be text.",
                )
            key, item = quote(key_text(settings, arg_types[at], values[at])), values[at + 1]
            parts.append(f"{key} : {writers[at + 1].text(settings, item)}")
        return sliced.enclosed("{", parts, ", ", "}")

    return call


@implements("jsonb_build_object", context=True, typed=True)
def jsonb_build_object(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., Jsonb]:
    """A jsonb object of alternating keys and values."""
    builders = [jsonb_builder(oid) for oid in each(arg_types)]

    def call(ctx: EvalContext, *values: Any) -> Jsonb:
        _require_even("jsonb_build_object", len(values))
        pairs: list[tuple[str, JsonTree]] = []
        for at in each(range(0, len(values), 2)):
            if values[at] is None:
                raise QueryError(f"argument {at + 1}: key must not be null", "22023")
            item = values[at + 1]
            pairs.append(
                (
                    key_text(ctx.settings, arg_types[at], values[at]),
                    None if item is None else builders[at + 1](ctx.settings, item),
                )
            )
        return Jsonb(ordered_object(pairs))

    return call


@implements("json_build_array", context=True, typed=True)
def json_build_array(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., str]:
    """A json array of the arguments."""
    writers = [json_writer(oid) for oid in each(arg_types)]

    def call(ctx: EvalContext, *values: Any) -> str:
        parts = [write(ctx.settings, value) for write, value in zip(writers, each(values), strict=True)]
        return sliced.enclosed("[", parts, ", ", "]")

    return call


@implements("jsonb_build_array", context=True, typed=True)
def jsonb_build_array(arg_types: tuple[int, ...], _result_type: int) -> Callable[..., Jsonb]:
    """A jsonb array of the arguments."""
    builders = [jsonb_builder(oid) for oid in each(arg_types)]

    def call(ctx: EvalContext, *values: Any) -> Jsonb:
        return Jsonb(
            [
                None if value is None else build(ctx.settings, value)
                for build, value in zip(builders, each(values), strict=True)
            ]
        )

    return call


@implements("json_build_object_noargs")
def empty_json_object() -> str:
    """{}."""
    return "{}"


@implements("json_build_array_noargs")
def empty_json_array() -> str:
    """[]."""
    return "[]"


@implements("jsonb_build_object_noargs")
def empty_jsonb_object() -> Jsonb:
    """{}."""
    return Jsonb({})


@implements("jsonb_build_array_noargs")
def empty_jsonb_array() -> Jsonb:
    """[]."""
    return Jsonb([])


# Objects of text arrays -------------------------------------------------------------------------------


def _pairs(array: Array) -> Iterator[tuple[str, str | None]]:
    items = array.elements
    if len(array.dims) > 2:
        raise QueryError("wrong number of array subscripts", "2202E")
    if len(array.dims) == 2 and array.dims[1] != 2:
        raise QueryError("array must have two columns", "2202E")
    if len(items) % 2:
        raise QueryError("array must have even number of elements", "2202E")
    flat = iter(each(items))
    return _checked_keys(zip(flat, flat, strict=True))


def _two_arrays(keys: Array, values: Array) -> Iterator[tuple[str, str | None]]:
    if len(keys.dims) > 1 or len(keys.dims) != len(values.dims):
        raise QueryError("wrong number of array subscripts", "2202E")
    if len(keys.elements) != len(values.elements):
        raise QueryError("mismatched array dimensions", "2202E")
    return _checked_keys(zip(each(keys.elements), values.elements, strict=True))


def _checked_keys(pairs: Iterable[tuple[Any, Any]]) -> Iterator[tuple[str, str | None]]:
    for pair in pairs:
        if pair[0] is None:
            raise QueryError("null value not allowed for object key", "22004")
        yield pair


def _json_of_pairs(pairs: Iterator[tuple[str, str | None]]) -> str:
    parts = frozen(f"{quote(k)} : {'null' if v is None else quote(v)}" for k, v in pairs)
    return sliced.enclosed("{", parts, ", ", "}")


@implements("json_object")
def json_object(array: Array) -> str:
    """Build a json object from a text array of alternating keys and values, or of key/value pairs."""
    return _json_of_pairs(_pairs(array))


@implements("json_object_two_arg")
def json_object_two_arg(keys: Array, values: Array) -> str:
    """Build a json object from text arrays of keys and values."""
    return _json_of_pairs(_two_arrays(keys, values))


@implements("jsonb_object")
def jsonb_object(array: Array) -> Jsonb:
    """Build a jsonb object from a text array of alternating keys and values, or of key/value pairs."""
    return Jsonb(ordered_object(list_of(_pairs(array))))


@implements("jsonb_object_two_arg")
def jsonb_object_two_arg(keys: Array, values: Array) -> Jsonb:
    """Build a jsonb object from text arrays of keys and values."""
    return Jsonb(ordered_object(list_of(_two_arrays(keys, values))))
