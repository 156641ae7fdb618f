"""Lazy tsvector concatenation (`||`) and setweight.

A search looks up only a few lexemes. For stored vectors, these operations therefore return a view (a `LazyVector`) that
concatenates or reweights only the entries that are looked up. A result larger than `LAZY_BYTES_MAX` is computed at
once.

Source: PostgreSQL 15, tsvector_concat in src/backend/utils/adt/tsvector_op.c.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.yielding import each
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.textsearch import POSITION_MAX, TsVector, distinct_places, within_limit
from shardforge.storage.rows.lexemes import LAZY_BYTES_MAX, Entry, LazyVector, StoredVector

_LAZY_NODE_BYTES: Final = LAZY_BYTES_MAX // 16
"""The size charged for each lazy `||` or setweight, so that a loop cannot build a deep chain of them."""


@implements("tsvector_concat")
def concat(left: TsVector, right: TsVector) -> TsVector:
    """Concatenate two tsvectors, shifting the second's positions to follow the first's. Raises: 54000."""
    if isinstance(left, LazyVector) and isinstance(right, LazyVector):
        joined = _Joined(left, right)
        if joined.size <= LAZY_BYTES_MAX:
            return joined
    return within_limit(frozen(_merged(left, right, _last_position(left))))


class _Joined(LazyVector):
    """The lazy concatenation of two vectors."""

    __slots__ = ("_shift", "left", "right")

    def __init__(self, left: LazyVector, right: LazyVector) -> None:
        self.left, self.right = left, right
        self.size, self._entries = left.size + right.size + _LAZY_NODE_BYTES, None
        self._shift: int | None = None

    def __bool__(self) -> bool:
        return bool(self.left or self.right)

    def _made(self) -> TsVector:
        return self._joined(self.left.entries, self.right.entries)

    def find(self, lexeme: str, prefix: bool) -> TsVector:
        return self._joined(self.left.find(lexeme, prefix), self.right.find(lexeme, prefix))

    def _joined(self, of_left: TsVector, of_right: TsVector) -> TsVector:
        if not of_right:
            return of_left
        if self._shift is None:
            self._shift = _last_position(self.left.entries)
        return tuple(_merged(of_left, of_right, self._shift))


def weighted(vector: TsVector, weight: int) -> TsVector:
    """Set the weight of all positions in a vector."""
    if isinstance(vector, LazyVector) and vector.size + _LAZY_NODE_BYTES <= LAZY_BYTES_MAX:
        return _Weighted(vector, weight)
    return _with_weight(vector, weight)


class _Weighted(LazyVector):
    """A lazy view of a vector with the same weight at all positions."""

    __slots__ = ("_weight", "vector")

    def __init__(self, vector: LazyVector, weight: int) -> None:
        self.vector, self._weight = vector, weight
        self.size, self._entries = vector.size + _LAZY_NODE_BYTES, None

    def __bool__(self) -> bool:
        return bool(self.vector)

    def _made(self) -> TsVector:
        return _with_weight(self.vector.entries, self._weight)

    def find(self, lexeme: str, prefix: bool) -> TsVector:
        found = self.vector.find(lexeme, prefix)
        return found and _with_weight(found, self._weight)


def _with_weight(vector: TsVector, weight: int) -> TsVector:
    return frozen(
        (lexeme, (places[0] & ~3 | weight,) if len(places) == 1 else tuple([place & ~3 | weight for place in places]))
        for lexeme, places in each(vector)
    )


@implements("tsvector_length")
def length(vector: TsVector) -> int:
    """The number of lexemes."""
    return len(set(_lexemes(vector))) if isinstance(vector, LazyVector) else len(vector)


def _lexemes(vector: LazyVector) -> list[bytes]:
    """Return the lexemes of all parts of a lazy vector. Stored text without escapes is simply split at quotes."""
    if type(vector) is _Joined:
        return _lexemes(vector.left) + _lexemes(vector.right)
    if type(vector) is _Weighted:
        return _lexemes(vector.vector)
    if type(vector) is StoredVector and b"\\" not in vector.stored:
        return vector.stored.split(b'"')[1::2]
    return [lexeme.encode() for lexeme, _ in each(vector.entries)]


def _last_position(vector: TsVector) -> int:
    return max((places[-1] for _, places in each(vector) if places), default=0) >> 2


def _merged(left: TsVector, right: TsVector, shift: int) -> Iterator[Entry]:
    """Merge the entries of two vectors in order, adding `shift` to the positions of the right one."""
    step, overflow_at = shift << 2, (POSITION_MAX + 1 - shift) << 2
    others = iter(each(left))
    other = next(others, None)
    for lexeme, places in each(right):
        if places and places[-1] >= overflow_at:
            shifted = distinct_places(min(place + step, POSITION_MAX << 2 | place & 3) for place in places)
        else:
            shifted = (places[0] + step,) if len(places) == 1 else tuple([place + step for place in places])
        while other is not None and other[0] <= lexeme:
            if other[0] == lexeme:
                shifted = distinct_places(other[1] + shifted)
            else:
                yield other
            other = next(others, None)
        yield lexeme, shifted
    if other is not None:
        yield other
        yield from others
