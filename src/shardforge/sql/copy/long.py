"""Scans multi-megabyte COPY lines in portions, yielding to other statements after each portion. PURE.

A single regular expression match over such a line would block the event loop. A portion never ends in the middle of an
escape, so processing the portions is equivalent to processing the whole text.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point

_ESCAPE_MAX: Final = 4
"""The length of the longest escape, which is an octal one."""


def portion_end(text: str, start: int, escape: str) -> int:
    """Return the end of the portion that begins at `start`."""
    end = start + sliced.PIECE
    if end >= len(text):
        return len(text)
    last = text.rfind(escape, end - _ESCAPE_MAX, end)
    if last < 0:
        return end
    before = text[start : last + 1]
    return last if (len(before) - len(before.rstrip(escape))) % 2 else end


def match_end(pattern: re.Pattern[str], text: str, start: int, escape: str) -> int:
    """Return the end of the longest match at `start`. The pattern must match a run of characters and escapes."""
    while True:
        stop = portion_end(text, start, escape)
        found = pattern.match(text, start, stop)
        assert found is not None, "it may be empty"
        if found.end() < stop or stop == len(text):
            return found.end()
        start = stop
        yield_point()


def portions(text: str, start: int, end: int, escape: str) -> Iterator[str]:
    """Yield the text between two offsets, in portions."""
    while start < end:
        stop = min(portion_end(text, start, escape), end)
        yield text[start:stop]
        start = stop
        yield_point()


def converted(text: str, start: int, end: int, escape: str, convert: Callable[[str], str]) -> str:
    """Convert the text between two offsets one portion at a time, and return the joined result."""
    return sliced.grown(map(convert, portions(text, start, end, escape)))
