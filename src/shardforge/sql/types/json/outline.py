"""Finds the spans of the top-level values of a JSON text, like `text.scan` but much faster.

Nested content is skipped using Python's own parser. The text must be valid JSON, as a value of the json type always is.
"""

from __future__ import annotations

import json
import re
from typing import Final

import msgspec

from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.types.json.text import Node, new_member_list, scan, too_deep
from shardforge.sql.types.json.windows import SPACE, Reader, reader

_SCALAR: Final = re.compile(r"[^\s,\]}]*+", re.ASCII)
_KINDS: Final = {"{": "object", "[": "array", "t": "boolean", "f": "boolean", "n": "null"}


def _nothing(_: object) -> None:
    """Discard a value that is only skipped."""


_SKIPPING: Final = json.JSONDecoder(parse_int=str, parse_float=str)
_SKIPPING_LARGE: Final = json.JSONDecoder(object_pairs_hook=_nothing, parse_int=_nothing, parse_float=_nothing)
"""A slower decoder that discards values as it parses, so that little is left to free."""
_members: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def may_have_unsafe_escape(text: str) -> bool:
    """Whether the text may have a NUL or surrogate escape, which an SQL string might not be able to hold."""
    return "\\" in text and any(text.find(escape) >= 0 for escape in ("\\u0000", "\\ud", "\\uD"))


def outline(text: str, start: int = 0, *, strict: bool = True) -> Node:
    """Return the node for the value at `start`. Its `items` and `fields` are not expanded further.

    Raises: if `strict`, the errors of `scan` for escapes that SQL text cannot hold, anywhere in the text.
    """
    if not start and may_have_unsafe_escape(text):
        return scan(text, strict=strict)
    at = _space(text, start)
    skip = reader(_SKIPPING if len(text) <= sliced.PIECE else _SKIPPING_LARGE, text)
    try:
        if text[at] == "{":
            return _object(text, at, skip)
        if text[at] == "[":
            return _array(text, at, skip)
        return _value(text, at, skip)
    except RecursionError:
        raise too_deep() from None


def member(text: str, key: str) -> str | None:
    """Return the text of the last member with this key, or None. Raises the same errors as `outline`.

    It also returns None if the value is not an object.
    """
    if len(text) <= sliced.STRETCH and text.startswith("{") and not may_have_unsafe_escape(text):
        try:
            raw = _members(text).get(key)
        except RecursionError, msgspec.DecodeError:
            pass  # let `outline` decide whether this is an error, and produce the message
        else:
            return None if raw is None else bytes(raw).decode()
    node = member_of(outline(text), key)
    return None if node is None else text[node.start : node.end]


def member_of(node: Node, key: str) -> Node | None:
    """The last member with this key."""
    found = None
    for name, item in node.fields:
        if name == key:
            found = item
    return found


def _space(text: str, at: int) -> int:
    """The position after the white space that begins at `at`."""
    return sliced.run_end(SPACE, text, at)


def _value(text: str, at: int, skip: Reader) -> Node:
    first = text[at]
    if first == '"':
        value, end = skip(at)
        return Node("string", at, end, text=value)
    if first in "{[":
        return Node(_KINDS[first], at, skip(at)[1])
    return Node(_KINDS.get(first, "number"), at, sliced.run_end(_SCALAR, text, at))


def _object(text: str, start: int, skip: Reader) -> Node:
    fields: list[tuple[str, Node]] = new_member_list(text)
    at = _space(text, start + 1)
    while text[at] != "}":
        yield_point()
        name, end = skip(at)
        value = _value(text, _space(text, _space(text, end) + 1), skip)
        fields.append((name, value))
        at = _space(text, value.end)
        if text[at] == ",":
            at = _space(text, at + 1)
    return Node("object", start, at + 1, fields=fields or ())


def _array(text: str, start: int, skip: Reader) -> Node:
    items: list[Node] = new_member_list(text)
    at = _space(text, start + 1)
    while text[at] != "]":
        yield_point()
        items.append(_value(text, at, skip))
        at = _space(text, items[-1].end)
        if text[at] == ",":
            at = _space(text, at + 1)
    return Node("array", start, at + 1, items=items or ())
