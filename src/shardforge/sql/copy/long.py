"""Text of a COPY FROM with lines of many megabytes: looked through in portions, with a yield after each. PURE.

No portion ends amid an escape, so what holds for all portions holds for the text.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import yield_point

_ESCAPE_MAX: Final = 4
"""Characters of the longest escape, which is an octal one."""


def portion_end(text: str, start: int, escape: str) -> int:
    """Where the portion ends that begins at `start`."""
    end = start + sliced.PIECE
    if end >= len(text):
        return len(text)
    last = text.rfind(escape, end - _ESCAPE_MAX, end)
    if last < 0:
        return end
    before = text[start : last + 1]
    return last if (len(before) - len(before.rstrip(escape))) % 2 else end


def stretch_end(pattern: re.Pattern[str], text: str, start: int, escape: str) -> int:
    """Where the longest match from `start` on ends, of a pattern that takes any number of characters and escapes."""
    while True:
        stop = portion_end(text, start, escape)
        found = pattern.match(text, start, stop)
        assert found is not None, "it may be empty"
        if found.end() < stop or stop == len(text):
            return found.end()
        start = stop
        yield_point()


def portions(text: str, start: int, end: int, escape: str) -> Iterator[str]:
    """The text between two places, in portions."""
    while start < end:
        stop = min(portion_end(text, start, escape), end)
        yield text[start:stop]
        start = stop
        yield_point()


def converted(text: str, start: int, end: int, escape: str, convert: Callable[[str], str]) -> str:
    """The converted portions between two places."""
    return sliced.grown(map(convert, portions(text, start, end, escape)))
