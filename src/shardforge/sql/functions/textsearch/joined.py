"""`||` of tsvectors. A search asks for few lexemes, so stored vectors are merged only as far as they are looked at.

Source: PostgreSQL 15, tsvector_concat in src/backend/utils/adt/tsvector_op.c.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.yielding import each
from shardforge.sql.functions.registry import implements
from shardforge.sql.types.textsearch import POSITION_MAX, TsVector, distinct_places, within_limit
from shardforge.storage.rows.lexemes import LAZY_BYTES_MAX, Entry, LazyVector

_JOINT_BYTES: Final = LAZY_BYTES_MAX // 16
"""Each `||` counts as so much text, so that a loop builds no deep chain."""


@implements("tsvector_concat")
def concat(left: TsVector, right: TsVector) -> TsVector:
    """Concatenate two tsvectors, shifting the second's positions behind the first's. Raises: 54000."""
    if isinstance(left, LazyVector) and isinstance(right, LazyVector):
        joined = _Joined(left, right)
        if joined.size <= LAZY_BYTES_MAX:
            return joined
    return within_limit(frozen(_merged(left, right, _last_position(left))))


class _Joined(LazyVector):
    """Two vectors, one behind the other."""

    __slots__ = ("_left", "_right", "_shift")

    def __init__(self, left: LazyVector, right: LazyVector) -> None:
        self._left, self._right = left, right
        self.size, self._entries = left.size + right.size + _JOINT_BYTES, None
        self._shift: int | None = None

    def __bool__(self) -> bool:
        return bool(self._left or self._right)

    def _made(self) -> TsVector:
        return self._joined(self._left.entries, self._right.entries)

    def find(self, lexeme: str, prefix: bool) -> TsVector:
        return self._joined(self._left.find(lexeme, prefix), self._right.find(lexeme, prefix))

    def _joined(self, of_left: TsVector, of_right: TsVector) -> TsVector:
        if not of_right:
            return of_left
        if self._shift is None:
            self._shift = _last_position(self._left.entries)
        return tuple(_merged(of_left, of_right, self._shift))


def _last_position(vector: TsVector) -> int:
    return max((places[-1] for _, places in each(vector) if places), default=0) >> 2


def _merged(left: TsVector, right: TsVector, shift: int) -> Iterator[Entry]:
    """The entries of both in order, with the positions on the right moved by `shift`."""
    step, beyond = shift << 2, (POSITION_MAX + 1 - shift) << 2
    others = iter(each(left))
    other = next(others, None)
    for lexeme, places in each(right):
        if places and places[-1] >= beyond:
            moved = distinct_places(min(place + step, POSITION_MAX << 2 | place & 3) for place in places)
        else:
            moved = (places[0] + step,) if len(places) == 1 else tuple([place + step for place in places])
        while other is not None and other[0] <= lexeme:
            if other[0] == lexeme:
                moved = distinct_places(other[1] + moved)
            else:
                yield other
            other = next(others, None)
        yield lexeme, moved
    if other is not None:
        yield other
        yield from others
