"""Reading past damaged files where nobody else has the data: the rows before them, and where rows can be read again.

Nothing says where a damaged block ends. So keys are tried at growing distances until one can be read, and then between
the last two. Where two damaged blocks are close to each other, what lies between them may be passed over.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice
from typing import NamedTuple

from shardforge.storage.damage import DamageError

type Row = tuple[bytes, bytes]
type Rows = Callable[[bytes], Iterator[Row]]
"""The rows from a key on."""

EXTRA_BYTES = 4
"""Keys differ in this many bytes more than the one after which the damage begins has."""


class Gap(NamedTuple):
    """An unreadable stretch: everything between two rows. None: from the beginning of a span, or up to its end."""

    start: bytes
    before: Row | None
    after: Row | None


def read_past(rows: Rows, start: bytes, end: bytes, rows_max: int) -> tuple[list[Row], Gap | None, bytes]:
    """Rows from `start` on, up to the first damage; the gap there, if any; where to go on."""
    found: list[Row] = []
    try:
        for row in islice(rows(start), rows_max):
            found.append(row)  # noqa: PERF402 - those before the damage are wanted
    except DamageError:
        at = found[-1][0] + b"\x00" if found else start
        resume, after = _readable_from(rows, at, end)
        return found, Gap(at, found[-1] if found else None, after), resume
    return found, None, found[-1][0] + b"\x00" if len(found) == rows_max else end


def _readable_from(rows: Rows, start: bytes, end: bytes) -> tuple[bytes, Row | None]:
    """A key after `start` from which rows can be read, and the first of them; `end` where there is none."""
    width = max(len(start), len(end)) + EXTRA_BYTES
    bad, last = _number(start, width), _number(end, width)
    first, step = bad, 1
    good, row = last, None
    while first + step < last:
        found = _readable(rows, _key(first + step, width))
        if found is not None:
            good, row = first + step, next(iter(found), None)
            break
        bad = first + step
        step *= 2
    while good - bad > 1:
        middle = (good + bad) // 2
        found = _readable(rows, _key(middle, width))
        if found is None:
            bad = middle
        else:
            good, row = middle, next(iter(found), None)
    return (end if good == last else _key(good, width)), row


def _readable(rows: Rows, start: bytes) -> list[Row] | None:
    """The first row from a key on, if any; None: it cannot be read."""
    try:
        return list(islice(rows(start), 1))
    except DamageError:
        return None


def _number(key: bytes, width: int) -> int:
    return int.from_bytes(key.ljust(width, b"\x00"))


def _key(number: int, width: int) -> bytes:
    return number.to_bytes(width)
