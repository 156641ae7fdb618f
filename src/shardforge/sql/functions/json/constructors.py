"""JSON_OBJECT, JSON_ARRAY and IS JSON.

Source: PostgreSQL 18, section 9.16.1.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from shardforge.errors import QueryError, abridged
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.functions.json.binary import type_name
from shardforge.sql.functions.json.build import json_writer, jsonb_builder, key_text
from shardforge.sql.types import oids
from shardforge.sql.types.base import TypeSettings
from shardforge.sql.types.json.codecs import ordered_object, parse_json, quote
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.json.text import SPACE, Node, scan

type Constructor = Callable[[TypeSettings, Sequence[Any]], str | Jsonb]


def member_maker(oid: int, result: int) -> Callable[[TypeSettings, Any], Any]:
    """Return the function that converts a value or NULL to a member: text for json, or a tree for jsonb."""
    if result == oids.JSON:
        return json_writer(oid)
    build = jsonb_builder(oid)
    return lambda settings, value: None if value is None else build(settings, value)


def add_unique_key(keys: set[str], key: str, result: int) -> None:
    """Record a key of an object built WITH UNIQUE KEYS. Raises: 22030 if it is a duplicate."""
    if key in keys:
        shown = f": {quote(abridged(key))}" if result == oids.JSON else ""
        raise QueryError(f"duplicate JSON object key value{shown}", "22030")
    keys.add(key)


def null_key() -> QueryError:
    """Build the error for a NULL key in a json object."""
    return QueryError("null value not allowed for object key", "22004")


def array_constructor(types: Sequence[int], result: int, *, skips_nulls: bool) -> Constructor:
    """JSON_ARRAY for values of these types."""
    makers = [member_maker(oid, result) for oid in each(types)]

    def construct(settings: TypeSettings, values: Sequence[Any]) -> str | Jsonb:
        pairs = zip(makers, each(values), strict=True)
        parts = [make(settings, value) for make, value in pairs if value is not None or not skips_nulls]
        return sliced.enclosed("[", parts, ", ", "]") if result == oids.JSON else Jsonb(parts)

    return construct


def object_constructor(types: Sequence[int], result: int, *, skips_nulls: bool, unique: bool) -> Constructor:
    """JSON_OBJECT for alternating keys and values of these types."""
    makers = [member_maker(oid, result) for oid in each(types[1::2])]

    def members(settings: TypeSettings, values: Sequence[Any]) -> Iterator[tuple[str, Any]]:
        keys: set[str] = set()
        for at in each(range(0, len(values), 2)):
            key, value = values[at], values[at + 1]
            if key is None and result == oids.JSONB:
                raise QueryError(f"argument {at + 1}: key must not be null", "22023")
            is_absent = skips_nulls and value is None
            if is_absent and not unique:
                continue
            if key is None:
                raise null_key()
            name = key_text(settings, types[at], key)
            if unique:
                add_unique_key(keys, name, result)
            if not is_absent:
                yield name, makers[at // 2](settings, value)

    def construct(settings: TypeSettings, values: Sequence[Any]) -> str | Jsonb:
        if result == oids.JSONB:
            return Jsonb(ordered_object(list(members(settings, values))))
        return sliced.enclosed("{", [f"{quote(key)} : {text}" for key, text in members(settings, values)], ", ", "}")

    return construct


def kind_of_document(value: str | Jsonb, *, unique: bool) -> str | None:
    """Return OBJECT, ARRAY or SCALAR, or None for invalid JSON and, with `unique`, for duplicate keys."""
    if isinstance(value, Jsonb):
        return "OBJECT" if value.is_object() else "ARRAY" if type_name(value.value) == "array" else "SCALAR"
    try:
        if not unique:
            parse_json(value)
        elif _has_duplicate_key(scan(value, strict=True)):
            return None
    except QueryError as error:
        if not error.sqlstate.startswith("22"):
            raise
        return None
    return {"{": "OBJECT", "[": "ARRAY"}.get(value[sliced.run_end(SPACE, value, 0)], "SCALAR")


def _has_duplicate_key(node: Node) -> bool:
    yield_point()
    keys = set()
    for key, value in node.fields:
        if key in keys or _has_duplicate_key(value):
            return True
        keys.add(key)
    return any(map(_has_duplicate_key, node.items))
