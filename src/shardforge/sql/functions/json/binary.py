"""Accessors for jsonb: -> ->> #> #>>, containment, existence, elements, keys and casts to scalars.

A *tree* is the parsed form of a `Jsonb` value: nested dicts, lists and scalars. Trees are shared between values and
never modified.

Source: PostgreSQL 15, section 9.16, and src/backend/utils/adt/jsonb_op.c, jsonb_util.c (JsonbDeepContains).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from decimal import ROUND_HALF_UP, Decimal
from typing import Any

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import parts, yield_point
from shardforge.sql.functions.comparison import COMPARISONS
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import registry as types
from shardforge.sql.types.base import STORED_TEXT
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.json.tree_text import format_tree
from shardforge.sql.types.json.trees import JsonTree
from shardforge.sql.types.long_numbers import shortened
from shardforge.sql.types.values import Array

_MISSING: Any = object()
_INTEGER = re.compile(r"\s*[+-]?\d+", re.ASCII)


def bad_parameter(message: str) -> QueryError:
    """Build the error (22023) for a value that has the wrong shape for a function."""
    return QueryError(message, "22023")


def is_scalar(tree: JsonTree) -> bool:
    """Whether a tree is neither object nor array."""
    return not isinstance(tree, dict | list)


def type_name(tree: JsonTree) -> str:
    """The type name that jsonb_typeof returns."""
    if tree is None:
        return "null"
    if isinstance(tree, bool):
        return "boolean"
    if isinstance(tree, str):
        return "string"
    if isinstance(tree, dict):
        return "object"
    return "array" if isinstance(tree, list) else "number"


def as_text(tree: JsonTree) -> str | None:
    """The text that ->> returns: a string without quotes, and NULL for null."""
    if tree is None or isinstance(tree, str):
        return tree
    return format_tree(tree)


def _jsonb(found: Any) -> Jsonb | None:
    return None if found is _MISSING else Jsonb(found)


def _text(found: Any) -> str | None:
    return None if found is _MISSING else as_text(found)


def _element(value: Jsonb, index: int) -> Any:
    tree = value.value
    if isinstance(tree, list) and -len(tree) <= index < len(tree):
        return tree[index]
    if is_scalar(tree) and index in (0, -1):
        return tree  # PostgreSQL stores a bare scalar as a one-element array, so it can be subscripted.
    return _MISSING


def array_index(text: str) -> int | None:
    """Parse a path element as an array index. Returns None if it is not one."""
    text = shortened(text)
    match = _INTEGER.fullmatch(text)
    index = int(text) if match else None
    return index if index is not None and -(2**31) <= index < 2**31 else None


def step_into(tree: Any, key: str) -> Any:
    """Return the child for one path element, or `_MISSING`."""
    if isinstance(tree, dict):
        return tree.get(key, _MISSING)
    if isinstance(tree, list):
        index = array_index(key)
        if index is not None and -len(tree) <= index < len(tree):
            return tree[index]
    return _MISSING


def _path(value: Jsonb, path: Sequence[str | None]) -> Jsonb | None:
    for key in path:
        if key is None:
            return None
        found = value.member(key) if value.is_object() else _jsonb(step_into(value.value, key))
        if found is None:
            return None
        value = found
    return value


implements("jsonb_object_field")(Jsonb.member)
implements("jsonb_object_field_text")(Jsonb.member_text)


@implements("jsonb_array_element")
def array_element(value: Jsonb, index: int) -> Jsonb | None:
    """value -> index."""
    return _jsonb(_element(value, index))


@implements("jsonb_array_element_text")
def array_element_text(value: Jsonb, index: int) -> str | None:
    """value ->> index."""
    return _text(_element(value, index))


@implements("jsonb_extract_path")
def extract_path(value: Jsonb, path: Array) -> Jsonb | None:
    """value #> path."""
    return _path(value, path.elements)


@implements("jsonb_extract_path_text")
def extract_path_text(value: Jsonb, path: Array) -> str | None:
    """value #>> path."""
    found = _path(value, path.elements)
    return None if found is None else found.unquoted()


# Comparison, containment, existence -------------------------------------------------------------------


for _name, _operator in COMPARISONS.items():
    implements(f"jsonb_{_name}")(lambda a, b, compare=_operator: compare(a.sort_key(), b.sort_key()))


@implements("jsonb_cmp")
def jsonb_cmp(a: Jsonb, b: Jsonb) -> int:
    """-1, 0 or 1."""
    return (b < a) - (a < b)


def _same_scalar(a: JsonTree, b: JsonTree) -> bool:
    return type(a) is type(b) and a == b


def _contains(whole: JsonTree, part: JsonTree) -> bool:
    """Test containment below the root, where both values must be of the same kind."""
    yield_point()
    if isinstance(part, dict):
        return isinstance(whole, dict) and all(
            key in whole and _contains(whole[key], item) for key, item in part.items()
        )
    if isinstance(part, list):
        return isinstance(whole, list) and all(any(_contains(candidate, item) for candidate in whole) for item in part)
    return _same_scalar(whole, part)


@implements("jsonb_contains")
def contains(whole: Jsonb, part: Jsonb) -> bool:
    """whole @> part. At the root an array may contain a bare scalar."""
    if whole.stored:
        verdict = whole.contains_by_text(part)
        if verdict is not None:
            return verdict
    a, b = whole.value, part.value
    if isinstance(a, list) and is_scalar(b):
        return any(_same_scalar(item, b) for chunk in parts(a) for item in chunk)
    return _contains(a, b)


@implements("jsonb_contained")
def contained(part: Jsonb, whole: Jsonb) -> bool:
    """part <@ whole."""
    return contains(whole, part)


def _exists(tree: JsonTree, key: str | None) -> bool:
    if isinstance(tree, dict | list):
        return key is not None and key in tree
    return isinstance(tree, str) and tree == key


@implements("jsonb_exists")
def exists(value: Jsonb, key: str) -> bool:
    """value ? key: a key of an object, or a string in an array."""
    return value.member(key) is not None if value.is_object() else _exists(value.value, key)


@implements("jsonb_exists_any")
def exists_any(value: Jsonb, keys: Array) -> bool:
    """value ?| keys."""
    return any(_exists(value.value, key) for part in parts(keys.elements) for key in part if key is not None)


@implements("jsonb_exists_all")
def exists_all(value: Jsonb, keys: Array) -> bool:
    """value ?& keys."""
    return all(_exists(value.value, key) for part in parts(keys.elements) for key in part if key is not None)


# Decomposition -----------------------------------------------------------------------------------------


@implements("jsonb_typeof")
def jsonb_typeof(value: Jsonb) -> str:
    """The kind of value."""
    return type_name(value.value)


@implements("jsonb_array_length")
def array_length(value: Jsonb) -> int:
    """The number of elements."""
    if isinstance(value.value, list):
        return len(value.value)
    what = "a scalar" if is_scalar(value.value) else "a non-array"
    raise bad_parameter(f"cannot get array length of {what}")


def _elements(value: Jsonb) -> list[JsonTree]:
    if isinstance(value.value, list):
        return value.value
    what = "a scalar" if is_scalar(value.value) else "an object"
    raise bad_parameter(f"cannot extract elements from {what}")


@implements("jsonb_array_elements")
def array_elements(value: Jsonb) -> Iterator[Jsonb]:
    """The elements of an array."""
    return map(Jsonb, _elements(value))


@implements("jsonb_array_elements_text")
def array_elements_text(value: Jsonb) -> Iterator[str | None]:
    """The elements of an array, as text."""
    return map(as_text, _elements(value))


def _members(value: Jsonb, function: str) -> dict[str, JsonTree]:
    if isinstance(value.value, dict):
        return value.value
    raise bad_parameter(f"cannot call {function} on a non-object")


@implements("jsonb_each")
def each(value: Jsonb) -> Iterator[tuple[str, Jsonb]]:
    """The keys and values of an object."""
    return ((key, Jsonb(item)) for key, item in _members(value, "jsonb_each").items())


@implements("jsonb_each_text")
def each_text(value: Jsonb) -> Iterator[tuple[str, str | None]]:
    """The keys of an object, with their values as text."""
    return ((key, as_text(item)) for key, item in _members(value, "jsonb_each_text").items())


@implements("jsonb_object_keys")
def object_keys(value: Jsonb) -> Iterator[str]:
    """The keys of an object."""
    if not isinstance(value.value, dict):
        what = "an array" if isinstance(value.value, list) else "a scalar"
        raise bad_parameter(f"cannot call jsonb_object_keys on {what}")
    return iter(value.value)


# Casts ---------------------------------------------------------------------------------------------------


def _cast_error(tree: JsonTree, type_text: str) -> QueryError:
    name = type_name(tree)
    what = "numeric" if name == "number" else name
    return bad_parameter(f"cannot cast jsonb {what} to type {type_text}")


def _number(value: Jsonb, type_text: str) -> Decimal:
    tree = value.value
    if isinstance(tree, Decimal):
        return tree
    raise _cast_error(tree, type_text)


def jsonb_bool(value: Jsonb) -> bool:
    """jsonb to boolean."""
    if isinstance(value.value, bool):
        return value.value
    raise _cast_error(value.value, "boolean")


def jsonb_numeric(value: Jsonb) -> Decimal:
    """jsonb to numeric."""
    return _number(value, "numeric")


def _through_text(type_oid_name: str, type_text: str) -> Callable[[Jsonb], Any]:
    """Build a cast from jsonb to a float type that converts through the number's text."""
    sql_type = types.type_named(type_oid_name)
    assert sql_type is not None, "the type is built in"

    def call(value: Jsonb) -> Any:
        number = _number(value, type_text)
        return types.input_function(sql_type.oid, STORED_TEXT)(format(number, "f"))

    return call


def _to_integer(bits: int, type_text: str) -> Callable[[Jsonb], int]:
    limit = 2 ** (bits - 1)

    def call(value: Jsonb) -> int:
        found = _number(value, type_text).to_integral_value(ROUND_HALF_UP)
        if not -limit <= found < limit:
            raise QueryError(f"{type_text} out of range", "22003")
        return int(found)

    return call


def _register_cast(name: str, convert: Callable[[Jsonb], Any]) -> None:
    """Register a cast and its PostgreSQL 18 variant, which converts JSON null to NULL."""
    implements(name)(convert)
    implements(f"{name}_18")(lambda value: None if value.value is None else convert(value))


_register_cast("jsonb_bool", jsonb_bool)
_register_cast("jsonb_numeric", jsonb_numeric)
_register_cast("jsonb_float4", _through_text("float4", "real"))
_register_cast("jsonb_float8", _through_text("float8", "double precision"))
_register_cast("jsonb_int2", _to_integer(16, "smallint"))
_register_cast("jsonb_int4", _to_integer(32, "integer"))
_register_cast("jsonb_int8", _to_integer(64, "bigint"))
