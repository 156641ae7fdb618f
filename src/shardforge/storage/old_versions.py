"""Scans that seek past the versions of a row which their reader does not need. PURE.

A row that is changed under an old snapshot keeps every version. To step over each would take a microsecond.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardforge.storage.engine import Pair, Reader

STEPS: Final = 8
"""Where so many pairs in a row are versions of one key, a seek is quicker than more steps."""
_SUFFIX: Final = 8
_AFTER_OLDEST: Final = b"\xff" * (_SUFFIX + 1)


def needed_pairs(reader: Reader, start: bytes, end: bytes, seen: bytes, *, reverse: bool) -> Iterator[Pair]:
    """The pairs of an engine's span of versions, of which some may be left out.

    Each key's newest version is there, and the newest one whose suffix is at least `seen`.
    """
    state = reader.pinned()
    pairs = reader.scan(start, end, reverse=reverse)
    while True:
        row = key = b""
        left = STEPS
        for pair in pairs:
            yield pair
            left -= 1
            if not left:
                key, left = pair[0], STEPS
                if key[:-_SUFFIX] == row and state is not None:
                    break
                row = key[:-_SUFFIX]
        else:
            return
        assert state is not None, "the loop was left to seek on it"
        if reverse:
            yield from _newer(state, key, seen)
            end = row
        else:
            start = row + (seen if key[-_SUFFIX:] < seen else _AFTER_OLDEST)
        pairs = state.scan(start, end, reverse=reverse)


def _newer(state: Reader, key: bytes, seen: bytes) -> Iterator[Pair]:
    """The needed versions that are newer than the one under `key`, the oldest first."""
    row = key[:-_SUFFIX]
    visible = state.first(row + seen, key) if row + seen < key else None
    if visible is not None:
        yield visible
    newest = state.first(row, key if visible is None else visible[0])
    if newest is not None:
        yield newest
