"""Modification of jsonb: || - #-, jsonb_set, jsonb_insert, jsonb_strip_nulls, jsonb_pretty, subscripts.

Every function copies the nodes along the modified path and shares the rest of the tree. Source: PostgreSQL 15, section
9.16, and setPath, setPathObject, setPathArray of src/backend/utils/adt/jsonfuncs.c.
"""

from __future__ import annotations

import enum
from collections.abc import Container, Iterable, Sequence
from itertools import chain, repeat
from typing import Any

from shardforge.errors import QueryError, abridged
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.functions.json.binary import array_index, bad_parameter, is_scalar
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.json.codecs import ordered_object, quote
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.json.long_trees import LongList, LongObject, is_long, like, list_of, object_of, spliced
from shardforge.sql.types.json.tree_text import format_tree
from shardforge.sql.types.json.trees import JsonTree
from shardforge.sql.types.values import Array

_INDENT = "    "


@implements("jsonb_concat")
def concat(a: Jsonb, b: Jsonb) -> Jsonb:
    """a || b: objects merge, anything else becomes one array."""
    left, right = a.value, b.value
    if isinstance(left, dict) and isinstance(right, dict):
        return Jsonb(ordered_object(_merged_list(left, right, chain(left.items(), right.items()))))
    return Jsonb(_merged_list(left, right, chain(_as_list(left), _as_list(right))))


def _merged_list(left: JsonTree, right: JsonTree, items: Iterable[Any]) -> list[Any]:
    return LongList(items) if is_long(left) or is_long(right) else list_of(items)


def _as_list(tree: JsonTree) -> list[JsonTree]:
    return tree if isinstance(tree, list) else [tree]


def _refuse_scalar(value: Jsonb, message: str) -> None:
    if is_scalar(value.value):
        raise bad_parameter(message)


@implements("jsonb_delete")
def delete(value: Jsonb, key: str) -> Jsonb:
    """value - 'key': a key of an object, or equal strings of an array."""
    return _delete_all(value, (key,))


@implements("jsonb_delete_array")
def delete_array(value: Jsonb, keys: Array) -> Jsonb:
    """value - keys."""
    if len(keys.dims) > 1:
        raise QueryError("wrong number of array subscripts", "2202E")
    return _delete_all(value, keys.members(None))


def _delete_all(value: Jsonb, keys: Container[str]) -> Jsonb:
    _refuse_scalar(value, "cannot delete from scalar")
    tree = value.value
    if isinstance(tree, dict):
        return Jsonb(_without(tree, keys))
    assert isinstance(tree, list), "scalars were refused"
    return Jsonb(like(tree, (item for item in tree if not (isinstance(item, str) and item in keys))))


def _without(tree: dict[str, JsonTree], keys: Container[str]) -> JsonTree:
    if not is_long(tree):
        return {key: item for key, item in tree.items() if key not in keys}
    return object_of(LongList(member for member in tree.items() if member[0] not in keys))


def _with_member(tree: dict[str, JsonTree], key: str, item: JsonTree) -> JsonTree:
    if isinstance(tree, LongObject):
        return tree.with_member(key, item)
    return {**tree, key: item} if key in tree else ordered_object([*tree.items(), (key, item)])


@implements("jsonb_delete_idx")
def delete_index(value: Jsonb, index: int) -> Jsonb:
    """value - index."""
    _refuse_scalar(value, "cannot delete from scalar")
    tree = value.value
    if isinstance(tree, dict):
        raise bad_parameter("cannot delete from object using integer index")
    assert isinstance(tree, list), "scalars were refused"
    if not -len(tree) <= index < len(tree):
        return value
    index %= len(tree)
    return Jsonb(spliced(tree, index, index + 1))


class _Change(enum.Enum):
    REPLACE = 1
    CREATE = 2
    DELETE = 3
    INSERT_BEFORE = 4
    INSERT_AFTER = 5
    ASSIGN = 6
    """Subscript assignment, which creates missing intermediate containers."""

    @property
    def creates(self) -> bool:
        """Whether a missing last element is added."""
        return self not in (_Change.REPLACE, _Change.DELETE)

    @property
    def inserts(self) -> bool:
        """Whether an existing element is preserved instead of replaced."""
        return self in (_Change.INSERT_BEFORE, _Change.INSERT_AFTER)


class _Setter:
    """Follows a path into a tree, and returns a copy with one change applied where the path ends.

    `level` is the index of the path element that a method handles.
    """

    def __init__(self, path: Sequence[str | None], new: JsonTree, change: _Change) -> None:
        self.path = path
        self.new = new
        self.change = change

    def key(self, level: int) -> str:
        key = self.path[level]
        if key is None:
            raise QueryError(f"path element at position {level + 1} is null", "22004")
        return key

    def apply(self, tree: JsonTree, level: int) -> JsonTree:
        if isinstance(tree, dict):
            return self.in_object(tree, level)
        if isinstance(tree, list):
            return self.in_array(tree, level)
        self.key(level)
        if self.change is _Change.ASSIGN:
            raise QueryError(
                "cannot replace existing key",
                "22023",
                detail="The path assumes key is a composite object, but it is a scalar value.",
            )
        return tree

    def in_object(self, tree: dict[str, JsonTree], level: int) -> JsonTree:
        key = self.key(level)
        last = level == len(self.path) - 1
        if key in tree:
            if not last:
                return _with_member(tree, key, self.apply(tree[key], level + 1))
            if self.change is _Change.DELETE:
                return _without(tree, (key,))
            if self.change.inserts:
                raise QueryError(
                    "cannot replace existing key",
                    "22023",
                    hint="Try using the function jsonb_set to replace key value.",
                )
            return _with_member(tree, key, self.new)
        if last and self.change.creates:
            return _with_member(tree, key, self.new)
        if not last and self.change is _Change.ASSIGN:
            return _with_member(tree, key, self.missing(level + 1))
        return tree

    def in_array(self, tree: list[JsonTree], level: int) -> JsonTree:
        text = self.key(level)
        found = array_index(text)
        if found is None:
            raise QueryError(f'path element at position {level + 1} is not an integer: "{abridged(text)}"', "22P02")
        last = level == len(self.path) - 1
        index = found + len(tree) if found < 0 else found
        if 0 <= index < len(tree):
            return self.at_index(tree, index, level)
        if self.change is _Change.ASSIGN:
            return self.beyond(tree, found, index, level)
        if not last or not self.change.creates:
            return tree
        position = 0 if index < 0 else len(tree)
        return spliced(tree, position, position, self.new)

    def at_index(self, tree: list[JsonTree], index: int, level: int) -> JsonTree:
        if level < len(self.path) - 1:
            return spliced(tree, index, index + 1, self.apply(tree[index], level + 1))
        if self.change is _Change.DELETE:
            return spliced(tree, index, index + 1)
        if self.change.inserts:
            position = index + (self.change is _Change.INSERT_AFTER)
            return spliced(tree, position, position, self.new)
        return spliced(tree, index, index + 1, self.new)

    def beyond(self, tree: list[JsonTree], found: int, index: int, level: int) -> JsonTree:
        """Assign to an index outside the array.

        Past the end, the gap is filled with nulls. Before the start is an error.
        """
        if index < 0:
            raise QueryError(f"path element at position {level + 1} is out of range: {found}", "22023")
        item = self.new if level == len(self.path) - 1 else self.missing(level + 1)
        return _merged_list(tree, item, chain(tree, repeat(None, index - len(tree)), (item,)))

    def missing(self, level: int) -> JsonTree:
        """Wrap the new value in the containers that the rest of the path requires."""
        if level == len(self.path):
            return self.new
        key = self.key(level)
        index = array_index(key)
        if index is None:
            return {key: self.missing(level + 1)}
        return list_of(chain(repeat(None, index), (self.missing(level + 1),)))


def _change(value: Jsonb, path: Array, new: JsonTree, change: _Change) -> Jsonb:
    if len(path.dims) > 1:
        raise QueryError("wrong number of array subscripts", "2202E")
    verb = "delete" if change is _Change.DELETE else "set"
    _refuse_scalar(value, f"cannot {verb} path in scalar")
    tree = value.value
    if not path.elements or (not tree and not change.creates):
        return value
    return Jsonb(_Setter(path.elements, new, change).apply(tree, 0))


@implements("jsonb_delete_path")
def delete_path(value: Jsonb, path: Array) -> Jsonb:
    """value #- path."""
    return _change(value, path, None, _Change.DELETE)


@implements("jsonb_set")
def jsonb_set(value: Jsonb, path: Array, new: Jsonb, create: bool) -> Jsonb:
    """Replace the item at a path, or add it if it is missing and `create` is set."""
    return _change(value, path, new.value, _Change.CREATE if create else _Change.REPLACE)


@implements("jsonb_insert")
def jsonb_insert(value: Jsonb, path: Array, new: Jsonb, after: bool) -> Jsonb:
    """Insert an item at a path."""
    change = _Change.INSERT_AFTER if after else _Change.INSERT_BEFORE
    return _change(value, path, new.value, change)


_TREATMENTS = 'null_value_treatment must be "delete_key", "return_target", "use_json_null", or "raise_exception"'


@implements("jsonb_set_lax")
def jsonb_set_lax(
    value: Jsonb | None,
    path: Array | None,
    new: Jsonb | None,
    create: bool | None,
    treatment: str | None,
) -> Jsonb | None:
    """Like jsonb_set, but `treatment` specifies how a NULL new value is handled."""
    if value is None or path is None or create is None:
        return None
    if treatment is None:
        raise QueryError(_TREATMENTS, "22023")
    if new is not None:
        return jsonb_set(value, path, new, create)
    if treatment == "raise_exception":
        raise QueryError(
            "JSON value must not be null",
            "22004",
            detail='Exception was raised because null_value_treatment is "raise_exception".',
            hint="To avoid, either change the null_value_treatment argument or ensure that an SQL NULL is not passed.",
        )
    if treatment == "use_json_null":
        return jsonb_set(value, path, Jsonb(None), create)
    if treatment == "delete_key":
        return delete_path(value, path)
    if treatment == "return_target":
        return value
    raise QueryError(_TREATMENTS, "22023")


def assign_subscript(
    value: Jsonb | None, keys: Sequence[str | None], new: Jsonb | None, *, in_array: bool = False
) -> Jsonb:
    """Return the value after value[key]... = new, creating any missing intermediate containers.

    `in_array` means that the first key is an integer, so a NULL value becomes an array instead of an object.
    """
    if any(key is None for key in keys):
        raise QueryError("jsonb subscript in assignment must not be null", "22004")
    item = None if new is None else new.value
    setter = _Setter(keys, item, _Change.ASSIGN)
    if value is None:
        empty: JsonTree = [] if in_array else {}
        return Jsonb(setter.apply(empty, 0))
    return Jsonb(setter.apply(value.value, 0))


def _without_nulls(tree: JsonTree, in_arrays: bool) -> JsonTree:
    yield_point()
    if isinstance(tree, dict):
        fields = ((key, _without_nulls(item, in_arrays)) for key, item in tree.items() if item is not None)
        return object_of(LongList(fields)) if isinstance(tree, LongObject) else dict(fields)
    if isinstance(tree, list):
        return like(tree, (_without_nulls(item, in_arrays) for item in each(tree) if item is not None or not in_arrays))
    return tree


@implements("jsonb_strip_nulls", "jsonb_strip_nulls_18")
def strip_nulls(value: Jsonb, in_arrays: bool = False) -> Jsonb:
    """Remove null object fields. With `in_arrays`, also remove null array elements."""
    return Jsonb(_without_nulls(value.value, in_arrays))


def _pretty(tree: JsonTree, indent: str) -> str:
    yield_point()
    inner = indent + _INDENT
    if isinstance(tree, dict):
        lines = frozen(f"{inner}{quote(key)}: {_pretty(item, inner)}" for key, item in tree.items())
        opening, closing = "{", "}"
    elif isinstance(tree, list):
        lines = frozen(inner + _pretty(item, inner) for item in tree)
        opening, closing = "[", "]"
    else:
        return format_tree(tree)
    return sliced.enclosed(opening + "\n" if lines else opening, lines, ",\n", f"\n{indent}{closing}")


@implements("jsonb_pretty")
def jsonb_pretty(value: Jsonb) -> str:
    """Format the value with line breaks and indentation."""
    return _pretty(value.value, "")
