"""Searches a stored tsvector for a lexeme without parsing all of it. PURE.

A tsvector is normally a tuple of *entries*, each a lexeme with its positions. It is stored as JSON without whitespace,
with the lexemes in order: `[["cat",[4,12]],["dog",[]]]`. A `LazyVector` finds a lexeme by a substring search in that
text, and builds the whole tuple only when something else needs it.

Invariant: a lazy vector equals the tuple of its entries, and has the same ordering and hash as that tuple.
"""

from __future__ import annotations

import re
from abc import abstractmethod
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from functools import total_ordering
from json.encoder import encode_basestring
from typing import Any, Final

import msgspec

from shardforge.errors import StorageError
from shardforge.scheduler.chunks import SHORT

type Entry = tuple[str, tuple[int, ...]]

LAZY_BYTES_MAX: Final = SHORT * len('["",[]],')
"""A text up to this size has few enough entries for one tuple, and is far below the size limit of a tsvector."""
_decode: Final = msgspec.json.Decoder(tuple[Entry, ...]).decode
_ENTRY: Final = re.compile(rb'\["(?:[^"\\]++|\\.)*+",\[[\d,]*+\]\]')


def entries_of(vector: Sequence[Entry], lexeme: str, prefix: bool) -> Sequence[Entry]:
    """Return the entry for a lexeme, if there is one. With `prefix`, return all entries that start with it."""
    if type(vector) is not tuple and isinstance(vector, LazyVector):
        return vector.find(lexeme, prefix)
    at = bisect_left(vector, (lexeme,))
    if prefix:
        return vector[at : bisect_left(vector, True, at, key=lambda entry: not entry[0].startswith(lexeme))]
    return (vector[at],) if at < len(vector) and vector[at][0] == lexeme else ()


@total_ordering
class LazyVector(Sequence[Entry]):
    """A tsvector whose entries are built on first use. `size` is the approximate size of its stored text."""

    __slots__ = ("_entries", "size")
    _entries: Sequence[Entry] | None
    size: int

    @abstractmethod
    def find(self, lexeme: str, prefix: bool) -> Sequence[Entry]:
        """Return the result of `entries_of`, without building the other entries."""

    @abstractmethod
    def _made(self) -> Sequence[Entry]:
        """Build the tuple of all entries."""

    @property
    def entries(self) -> Sequence[Entry]:
        """The tuple of entries that this vector represents."""
        if self._entries is None:
            self._entries = self._made()
        return self._entries

    def __len__(self) -> int:
        return len(self.entries)

    def __iter__(self) -> Iterator[Entry]:
        return iter(self.entries)

    def __getitem__(self, at: Any) -> Any:
        return self.entries[at]

    def __eq__(self, other: object) -> bool:
        return other is not None and self.entries == other  # `None in arguments` must not build the entries

    def __lt__(self, other: Any) -> bool:
        return bool(self.entries < other)

    def __hash__(self) -> int:
        return hash(self.entries)

    def __sizeof__(self) -> int:
        return object.__sizeof__(self) + self.size

    def __reduce__(self) -> tuple[Any, ...]:
        return tuple, (self.entries,)

    def __repr__(self) -> str:
        return repr(self.entries)


class StoredVector(LazyVector):
    """A tsvector in its stored form, of at most `LAZY_BYTES_MAX` bytes."""

    __slots__ = ("stored",)

    def __init__(self, stored: bytes) -> None:
        self.stored, self.size, self._entries = stored, len(stored), None

    def __bool__(self) -> bool:
        return self.stored != b"[]"

    def _made(self) -> Sequence[Entry]:
        return parse_entries(self.stored)

    def find(self, lexeme: str, prefix: bool) -> Sequence[Entry]:
        """Return the result of `entries_of`, by searching the stored text for `["` followed by the lexeme.

        Inner quotes are escaped, so `["` either starts an entry, or ends a lexeme and precedes a comma. Only a search
        for an empty lexeme or one that starts with a comma is therefore ambiguous, and it parses the whole text.
        """
        if lexeme[:1] in ("", ",") or len(lexeme) > self.size:
            return entries_of(self.entries, lexeme, prefix)
        stored, name = self.stored, encode_basestring(lexeme).encode()
        needle = b"[" + (name[:-1] if prefix else name)
        start = stored.find(needle)
        if start < 0:
            return ()
        last = _ENTRY.match(stored, stored.rfind(needle) if prefix else start)
        if last is None:  # it is corrupt, and parsing reports the error
            return entries_of(self.entries, lexeme, prefix)
        return parse_entries(b"[%b]" % stored[start : last.end()])


def parse_entries(text: bytes) -> Sequence[Entry]:
    """Parse the entries of a stored text. Raises XX001."""
    try:
        return _decode(text)
    except (msgspec.DecodeError, ValueError) as error:
        raise StorageError(f"row cannot be read: {error}", "XX001") from error
