"""Estimates the memory of rows and values, including their contents. A shared value is counted for each row."""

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
"""The fixed overhead of a string or a container."""
POINTER_BYTES: Final = 8
MEMBER_BYTES: Final = 40
"""The overhead of one dictionary entry."""
SHORT: Final = 64
"""A string up to this length is assumed to use one byte per character, which saves calling `getsizeof`."""
SAMPLE: Final = 256
"""The approximate number of items sampled from a longer array or object."""
VALUES_PER_YIELD: Final = 4096


def size_of_rows(rows: Sequence[Any]) -> int:
    """Return the size of a batch in bytes. Every row is measured, because sizes can differ a thousandfold."""
    size = values = 0
    for row in rows:
        size += POINTER_BYTES + size_of(row)
        values += len(row) if isinstance(row, tuple) else 1
        if values > VALUES_PER_YIELD:
            values = 0
            yield_point()
    return size


def size_of(value: Any) -> int:
    """Return the size of a row or a value in bytes."""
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
    """Return the size of a scalar, or -1 if the value can contain other values."""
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
    """Measure a nested value iteratively, because documents can be nested deeper than the recursion limit."""
    size = visited = 0
    stack: list[tuple[Any, int]] = [(outermost, 1)]  # (value, number of values that this sample represents)
    while stack:
        value, weight = stack.pop()
        own_size, children, step = _size_and_sample(value)
        size += weight * own_size
        for item in children:
            found = _size_of_scalar(item)
            if found < 0:
                stack.append((item, weight * step))
            else:
                size += weight * step * found
        visited += len(children)
        if visited > VALUES_PER_YIELD:
            visited = 0
            yield_point()
    return size


def _size_and_sample(value: Any) -> tuple[int, list[Any], int]:
    """Return a value's own size, a sample of the values inside it, and how many values each sample represents."""
    if isinstance(value, Jsonb):
        return 2 * HEADER_BYTES, value.forms(), 1
    if isinstance(value, Array):
        return 3 * HEADER_BYTES, [value.elements], 1
    kind = type(value)  # compiled `isinstance` would bypass the overrides of list and dict subclasses
    if issubclass(kind, dict):
        count = len(value)
        step = count // SAMPLE + 1
        members = [part for member in islice(value.items(), count // step + 1) for part in member]
        return 3 * HEADER_BYTES + MEMBER_BYTES * count, members, step
    if issubclass(kind, (tuple, list, Chunks)):
        count = len(value)
        step = count // SAMPLE | 1  # odd, so as not to sample only the NULLs of a regular pattern
        return HEADER_BYTES + POINTER_BYTES * count, [value[place] for place in range(0, count, step)], step
    return getsizeof(value), [value.key] if hasattr(kind, "key") else [], 1  # `key`: a wrapping sort key
