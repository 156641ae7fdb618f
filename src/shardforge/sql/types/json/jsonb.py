"""The jsonb value class. A value read from a stored row keeps its text and is parsed lazily. PURE.

Invariant: every method returns the same result whether it works on the text or on the tree.
"""

from __future__ import annotations

from json.encoder import encode_basestring
from typing import Any, Final, final

import msgspec

from shardforge.sql.types.json import stored_text
from shardforge.sql.types.json.patterns import Pattern, pattern_of
from shardforge.sql.types.json.tree_text import format_tree
from shardforge.sql.types.json.trees import JsonTree, order_key
from shardforge.storage.rows.fields import unreadable
from shardforge.storage.rows.valuecodec import json_tree
from shardforge.telemetry.counters import COMPILED

_UNPARSED: Final = object()
_MISSING: Final = object()
_members: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def plain_member(text: bytes, key: str) -> bytes | None:
    """The equivalent of `stored_text.member` for the plain (uncompiled) build."""
    try:
        found = _members(text).get(key)
    except msgspec.DecodeError as error:
        raise unreadable(error) from error
    return None if found is None else bytes(found)


@final
class Jsonb:
    """A jsonb value, constructed from either a tree or its stored text."""

    __slots__ = ("_key", "_pattern", "_tree", "stored")

    def __init__(self, value: Any, stored: bytes = b"") -> None:
        self.stored = stored
        """The text as it is stored in rows. Empty if the value was constructed from a tree."""
        self._tree: Any = _UNPARSED if stored else value
        self._key: Any = None
        self._pattern: Pattern | None = None

    @property
    def value(self) -> JsonTree:
        """The tree, whose objects have unique keys in `json_key_order`. It is never modified."""
        if self._tree is _UNPARSED:
            try:
                self._tree = json_tree(self.stored)
            except ValueError as error:
                raise unreadable(error) from error
        tree: JsonTree = self._tree
        return tree

    def forms(self) -> list[Any]:
        """Return everything held in memory: the text, the tree and the sort key, if they have been computed."""
        return [self.stored, None if self._tree is _UNPARSED else self._tree, self._key]

    def is_object(self) -> bool:
        """Whether the value is an object."""
        return self.stored[0] == 123 if self.stored else isinstance(self._tree, dict)

    def member(self, key: str) -> Jsonb | None:
        """Return the value of a key, or None if the key is missing or this is not an object."""
        if not self.is_object():
            return None
        if self._tree is not _UNPARSED:
            found = self._tree.get(key, _MISSING)  # not typed as dict, because a LongObject does not use dict's storage
            return None if found is _MISSING else Jsonb(found)
        if len(key) > len(self.stored):
            return None
        if COMPILED:
            text = stored_text.member(self.stored, encode_basestring(key).encode())
        else:
            text = plain_member(self.stored, key)
        return None if text is None else Jsonb(None, text)

    def member_text(self, key: str) -> str | None:
        """Return the value of a key as `->>` does."""
        found = self.member(key)
        return None if found is None else found.unquoted()

    def unquoted(self) -> str | None:
        """Return the text that `->>` produces: a string without its quotes, and NULL for null."""
        stored = self.stored
        if stored and stored[0] == 34 and stored.find(b"\\") < 0:
            return stored[1:-1].decode()
        if stored and stored[0] != 34:
            return None if stored == b"null" else self.text()
        tree: Any = self.value
        return tree if tree is None or isinstance(tree, str) else format_tree(tree)

    def contains_by_text(self, part: Jsonb) -> bool | None:
        """Test containment using only the stored text. Returns None if the trees must be compared."""
        pattern = part._pattern
        if pattern is None:
            pattern = part._pattern = pattern_of(part.value)
        stored = self.stored
        for needle in pattern.needles:
            if stored.find(needle) < 0:
                return False
        if pattern.members is None:
            return None
        for key, text in pattern.members:
            found = self.member(key)
            if found is None:
                return False
            if found.stored != text:  # inconclusive: 1 equals 1.0, and an array contains its subsets
                return None
        return True

    def text(self) -> str:
        """The value as jsonb's output function writes it."""
        found = stored_text.output(self.stored) if COMPILED and self.stored else None
        return format_tree(self.value) if found is None else found

    def sort_key(self) -> Any:
        """A hashable key in jsonb's order."""
        if self._key is None:
            self._key = order_key(self.value)
        return self._key

    def __reduce__(self) -> tuple[Any, ...]:
        return Jsonb, (None, self.stored) if self.stored else (self._tree,)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Jsonb) and bool(self.sort_key() == other.sort_key())

    def __lt__(self, other: Jsonb) -> bool:
        return bool(self.sort_key() < other.sort_key())

    def __le__(self, other: Jsonb) -> bool:
        return not other < self

    def __gt__(self, other: Jsonb) -> bool:
        return other < self

    def __ge__(self, other: Jsonb) -> bool:
        return not self < other

    def __hash__(self) -> int:
        return hash(self.sort_key())

    def __repr__(self) -> str:
        return f"Jsonb({self.value!r})"
