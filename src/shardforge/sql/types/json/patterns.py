"""Precompiles the right operand of `@>`, the *pattern*, for matching against many documents. PURE.

`Jsonb.contains_by_text` uses the result to decide containment from a document's stored text, without building its tree.
"""

from __future__ import annotations

from itertools import islice
from json.encoder import encode_basestring
from typing import Final, NamedTuple

from shardforge.sql.types.json.trees import JsonTree

_PARTS_MAX: Final = 16
"""The maximum number of a pattern's keys and values that are examined."""
_TEXT_MAX: Final = 1000


class Pattern(NamedTuple):
    """Cheap tests on a document's stored text that can show whether it contains the pattern."""

    needles: list[bytes]
    """Substrings that must all occur in the text of a document that contains the pattern."""
    members: list[tuple[str, bytes]] | None
    """The pattern's keys and stored values if it is a small object of scalars, or else None.

    A document that has all of these members contains the pattern.
    """


def pattern_of(tree: JsonTree) -> Pattern:
    """Compile a tree into a `Pattern`."""
    needles: list[bytes] = []
    queue: list[tuple[bytes, JsonTree]] = [(b"", tree)]
    for key_prefix, value in queue:
        remaining = _PARTS_MAX - min(len(queue), _PARTS_MAX)
        if isinstance(value, dict):
            queue += [(_name(key), item) for key, item in islice(value.items(), remaining)]
        elif isinstance(value, list):
            queue += [(b"", item) for item in islice(value, remaining)]
        # Numbers are not used as needles, because equal numbers may be written differently.
        needle = key_prefix + (_text(value) or b"") if value is None or isinstance(value, str | bool) else key_prefix
        if needle:
            needles.append(needle)
    return Pattern(needles, _members(tree))


def _members(tree: JsonTree) -> list[tuple[str, bytes]] | None:
    if not isinstance(tree, dict) or not 0 < len(tree) <= _PARTS_MAX:
        return None
    members = [(key, text) for key, item in tree.items() if (text := _text(item)) is not None]
    return members if len(members) == len(tree) else None


def _name(key: str) -> bytes:
    text = _text(key)
    return b"" if text is None else text + b":"


def _text(value: JsonTree) -> bytes | None:
    """The stored text of a scalar; None for a long string, an array or an object."""
    if isinstance(value, str):
        return encode_basestring(value).encode() if len(value) <= _TEXT_MAX else None
    if value is None:
        return b"null"
    if isinstance(value, bool):
        return b"true" if value else b"false"
    return None if isinstance(value, dict | list) else str(value).encode()
