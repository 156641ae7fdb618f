"""The memory that rows and values take, with all that is inside them. A value that rows share counts for each."""

from __future__ import annotations

from collections.abc import Sequence
from decimal import Decimal
from itertools import islice
from sys import getsizeof
from typing import Any, Final

from shardforge.scheduler.chunks import Chunks
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.types.json.jsonb import Jsonb
from shardforge.sql.types.values import Array

NUMBER_BYTES: Final = 32
HEADER_BYTES: Final = 56
"""Of a text, or of a container."""
POINTER_BYTES: Final = 8
MEMBER_BYTES: Final = 40
"""The place of a key in a dictionary."""
SHORT: Final = 64
"""A text up to this length counts as if it were ASCII, which spares it a call."""
SAMPLE: Final = 256
"""Of a longer array or object, about this many items are looked at."""
VALUES_A_TURN: Final = 4096


def size_of_rows(rows: Sequence[Any]) -> int:
    """The bytes of a batch. Each row is looked at, because one may be a thousand times as large as the next."""
    size = values = 0
    for row in rows:
        size += POINTER_BYTES + size_of(row)
        values += len(row) if isinstance(row, tuple) else 1
        if values > VALUES_A_TURN:
            values = 0
            yield_point()
    return size


def size_of(value: Any) -> int:
    """The bytes of a row or of a value."""
    if not isinstance(value, tuple):
        return _size_of_value(value)
    size = HEADER_BYTES
    for field in value:
        size += POINTER_BYTES + _size_of_value(field)
    return size


def _size_of_value(value: Any) -> int:
    size = _size_of_scalar(value)
    return size if size >= 0 else _size_of_nested(value)


def _size_of_scalar(value: Any) -> int:
    """-1: the value may have others inside it."""
    if value is None:
        return 0
    if isinstance(value, str):
        return HEADER_BYTES + len(value) if len(value) <= SHORT else getsizeof(value)
    if isinstance(value, (int, float)):
        return NUMBER_BYTES
    if isinstance(value, bytes):
        return HEADER_BYTES + len(value)
    return getsizeof(value) if type(value) is Decimal else -1


def _size_of_nested(outermost: Any) -> int:
    """It does without recursion, since documents may be nested more deeply than calls."""
    size = looked = 0
    left: list[tuple[Any, int]] = [(outermost, 1)]  # each value with the number of those that it stands for
    while left:
        value, weight = left.pop()
        own, inside, step = _opened(value)
        size += weight * own
        for item in inside:
            found = _size_of_scalar(item)
            if found < 0:
                left.append((item, weight * step))
            else:
                size += weight * step * found
        looked += len(inside)
        if looked > VALUES_A_TURN:
            looked = 0
            yield_point()
    return size


def _opened(value: Any) -> tuple[int, list[Any], int]:
    """A value's own bytes, a sample of the values inside it, and for how many each of these stands."""
    if isinstance(value, Jsonb):
        return 2 * HEADER_BYTES, value.forms(), 1
    if isinstance(value, Array):
        return 3 * HEADER_BYTES, [value.elements], 1
    kind = type(value)  # long lists and objects override methods, which compiled code would pass by after `isinstance`
    if issubclass(kind, dict):
        count = len(value)
        step = count // SAMPLE + 1
        members = [part for member in islice(value.items(), count // step + 1) for part in member]
        return 3 * HEADER_BYTES + MEMBER_BYTES * count, members, step
    if issubclass(kind, (tuple, list, Chunks)):
        count = len(value)
        step = count // SAMPLE | 1  # odd, or it could meet only the NULLs of a regular pattern
        return HEADER_BYTES + POINTER_BYTES * count, [value[place] for place in range(0, count, step)], step
    return getsizeof(value), [value.key] if hasattr(kind, "key") else [], 1  # a sort key that wraps another
