"""Accessors for json, which stores its input text verbatim. Results are slices of that text.

If a key is duplicated, a lookup returns its last value, whereas json_each and json_object_keys return every occurrence.
Source: PostgreSQL 15, section 9.16, and src/backend/utils/adt/jsonfuncs.c.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from shardforge.scheduler import sliced, yielding
from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.functions.json.binary import array_index, bad_parameter
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.json.codecs import quote
from shardforge.sql.types.json.outline import member, member_of, outline
from shardforge.sql.types.json.text import Node, scan
from shardforge.sql.types.values import Array


def _slice(text: str, node: Node | None) -> str | None:
    return None if node is None else text[node.start : node.end]


def _as_text(text: str, node: Node | None) -> str | None:
    if node is None or node.kind == "null":
        return None
    return node.text if node.kind == "string" else text[node.start : node.end]


def _item(node: Node, index: int) -> Node | None:
    return node.items[index] if -len(node.items) <= index < len(node.items) else None


def _path(text: str, path: Sequence[str | None]) -> Node | None:
    node: Node | None = outline(text)
    for position, key in enumerate(path):
        if key is None or node is None:
            return None
        if position and not (node.items or node.fields):
            node = outline(text, node.start)
        if node.kind == "array":
            index = array_index(key)
            node = None if index is None else _item(node, index)
        else:
            node = member_of(node, key)
    return node


implements("json_object_field")(member)


@implements("json_object_field_text")
def object_field_text(text: str, key: str) -> str | None:
    """value ->> 'key'."""
    found = member(text, key)
    if found is None or found == "null":
        return None
    if found[0] != '"':
        return found
    return outline(found).text if "\\" in found else found[1:-1]


@implements("json_array_element")
def array_element(text: str, index: int) -> str | None:
    """value -> index."""
    return _slice(text, _item(outline(text), index))


@implements("json_array_element_text")
def array_element_text(text: str, index: int) -> str | None:
    """value ->> index."""
    return _as_text(text, _item(outline(text), index))


@implements("json_extract_path")
def extract_path(text: str, path: Array) -> str | None:
    """value #> path."""
    return _slice(text, _path(text, path.elements))


@implements("json_extract_path_text")
def extract_path_text(text: str, path: Array) -> str | None:
    """value #>> path."""
    return _as_text(text, _path(text, path.elements))


@implements("json_typeof")
def json_typeof(text: str) -> str:
    """The kind of value."""
    return outline(text, strict=False).kind


@implements("json_array_length")
def array_length(text: str) -> int:
    """The number of elements."""
    node = outline(text, strict=False)
    if node.kind == "array":
        return len(node.items)
    what = "a non-array" if node.kind == "object" else "a scalar"
    raise bad_parameter(f"cannot get array length of {what}")


def _elements(text: str, function: str) -> Sequence[Node]:
    node = outline(text)
    if node.kind == "array":
        return node.items
    what = "a non-array" if node.kind == "object" else "a scalar"
    raise bad_parameter(f"cannot call {function} on {what}")


@implements("json_array_elements")
def array_elements(text: str) -> Iterator[str]:
    """The elements of an array."""
    return (text[n.start : n.end] for n in _elements(text, "json_array_elements"))


@implements("json_array_elements_text")
def array_elements_text(text: str) -> Iterator[str | None]:
    """The elements of an array, as text."""
    return (_as_text(text, n) for n in _elements(text, "json_array_elements_text"))


def _fields(text: str) -> Sequence[tuple[str, Node]]:
    node = outline(text)
    if node.kind == "object":
        return node.fields
    if node.kind == "array":
        raise bad_parameter("cannot deconstruct an array as an object")
    raise bad_parameter("cannot deconstruct a scalar")


@implements("json_each")
def each(text: str) -> Iterator[tuple[str, str]]:
    """The keys and values of an object."""
    return ((name, text[n.start : n.end]) for name, n in _fields(text))


@implements("json_each_text")
def each_text(text: str) -> Iterator[tuple[str, str | None]]:
    """The keys of an object, with their values as text."""
    return ((name, _as_text(text, n)) for name, n in _fields(text))


@implements("json_object_keys")
def object_keys(text: str) -> Iterator[str]:
    """The keys of an object."""
    node = outline(text)
    if node.kind != "object":
        what = "an array" if node.kind == "array" else "a scalar"
        raise bad_parameter(f"cannot call json_object_keys on {what}")
    return (name for name, _ in node.fields)


def _stripped(text: str, node: Node, in_arrays: bool) -> str:
    yield_point()
    if node.kind == "object":
        fields = ((name, item) for name, item in yielding.each(node.fields) if item.kind != "null")
        parts = frozen(f"{quote(name)}:{_stripped(text, item, in_arrays)}" for name, item in fields)
        return sliced.enclosed("{", parts, ",", "}")
    if node.kind == "array":
        items = (item for item in yielding.each(node.items) if item.kind != "null" or not in_arrays)
        return sliced.enclosed("[", frozen(_stripped(text, item, in_arrays) for item in items), ",", "]")
    return quote(node.text) if node.kind == "string" else text[node.start : node.end]


@implements("json_strip_nulls", "json_strip_nulls_18")
def strip_nulls(text: str, in_arrays: bool = False) -> str:
    """Remove white space and null object fields. With `in_arrays`, also remove null array elements."""
    return _stripped(text, scan(text, strict=True), in_arrays)
