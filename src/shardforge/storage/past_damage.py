"""Reads around corrupt blocks when no other replica has the data: returns the rows before them, and where to resume.

The end of a corrupt block is unknown. So the search probes keys at exponentially growing distances until one is
readable, and then bisects between the last two probes. If two corrupt blocks are close together, the readable rows
between them may be skipped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice
from typing import NamedTuple

from shardforge.storage.damage import DamageError

type Row = tuple[bytes, bytes]
type Rows = Callable[[bytes], Iterator[Row]]
"""Returns the rows from a key onward."""

EXTRA_BYTES = 4
"""Probe keys are this many bytes longer than the bounds of the search."""


class Gap(NamedTuple):
    """An unreadable range between two rows. `before` or `after` is None if the range extends to the span's edge."""

    start: bytes
    before: Row | None
    after: Row | None


def read_past(rows: Rows, start: bytes, end: bytes, rows_max: int) -> tuple[list[Row], Gap | None, bytes]:
    """Return the rows from `start` up to the first corruption, the gap there if any, and the key to resume from."""
    found: list[Row] = []
    try:
        for row in islice(rows(start), rows_max):
            found.append(row)  # noqa: PERF402 - keep the rows read before an error
    except DamageError:
        at = found[-1][0] + b"\x00" if found else start
        resume, after = _find_readable(rows, at, end)
        return found, Gap(at, found[-1] if found else None, after), resume
    return found, None, found[-1][0] + b"\x00" if len(found) == rows_max else end


def _find_readable(rows: Rows, start: bytes, end: bytes) -> tuple[bytes, Row | None]:
    """Return a key after `start` from which rows are readable, and the first such row. The key is `end` if none is."""
    width = max(len(start), len(end)) + EXTRA_BYTES
    bad, last = _number(start, width), _number(end, width)
    first, step = bad, 1
    good, row = last, None
    while first + step < last:
        found = _probe(rows, _key(first + step, width))
        if found is not None:
            good, row = first + step, next(iter(found), None)
            break
        bad = first + step
        step *= 2
    while good - bad > 1:
        middle = (good + bad) // 2
        found = _probe(rows, _key(middle, width))
        if found is None:
            bad = middle
        else:
            good, row = middle, next(iter(found), None)
    return (end if good == last else _key(good, width)), row


def _probe(rows: Rows, start: bytes) -> list[Row] | None:
    """Return a list with the first row from `start`, if there is one. Return None if it cannot be read."""
    try:
        return list(islice(rows(start), 1))
    except DamageError:
        return None


def _number(key: bytes, width: int) -> int:
    return int.from_bytes(key.ljust(width, b"\x00"))


def _key(number: int, width: int) -> bytes:
    return number.to_bytes(width)
