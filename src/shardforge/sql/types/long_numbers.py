"""Shortens numeric literals with megabytes of digits or blanks to equivalent short ones. PURE.

Every number type parses the short text to the same result. This is needed because Python parses a number in a single
call, which never yields.
"""

from __future__ import annotations

import re
from typing import Final

from shardforge.scheduler import sliced
from shardforge.sql.types.boolean import WHITESPACE

DIGITS_MAX: Final = 200_000
"""More digits than a numeric can hold, and more than can affect the rounding of a float."""
_EXPONENT_DIGITS: Final = 10
"""An exponent with more digits than this is out of range, regardless of the length of the mantissa."""

_DIGITS: Final = re.compile(r"[0-9]*+")
_ZEROS: Final = re.compile(r"[0.]*+")
_SIGN: Final = re.compile(r"[+-]?")


def shortened(text: str) -> str:
    """Return a short text that parses to the same number or error. A non-number keeps its start and end."""
    if len(text) <= DIGITS_MAX:
        return text
    text = str(sliced.stripped(text, WHITESPACE))
    if len(text) <= DIGITS_MAX:
        return text
    start = sliced.run_end(_SIGN, text, 0)
    point = sliced.run_end(_DIGITS, text, start)
    end = sliced.run_end(_DIGITS, text, point + 1) if text.startswith(".", point) else point
    exponent = _exponent(text, end)
    if exponent is None or end - start == (end > point):
        return f"{text[:100]}...{text[-100:]}"
    first = min(sliced.run_end(_ZEROS, text, start), end)
    cut = min(first + DIGITS_MAX, end)
    digits = text[first:cut].replace(".", "") or "0"
    if point == len(text):
        return text[:start] + digits  # if truncated, it is still out of range for numeric and the floats
    exponent += point - cut + (cut > point)
    if sliced.run_end(_ZEROS, text, cut) < end:
        digits, exponent = digits + "1", exponent - 1  # a sticky digit, so that a float does not appear to be a tie
    return f"{text[:start]}{digits}e{exponent}"


def _exponent(text: str, at: int) -> int | None:
    """Parse the exponent from `at` to the end of the text. Returns 0 if absent, and None if it is invalid."""
    if at == len(text):
        return 0
    start = sliced.run_end(_SIGN, text, at + 1)
    if text[at] not in "eE" or start == len(text) or sliced.run_end(_DIGITS, text, start) < len(text):
        return None
    first = sliced.run_end(_ZEROS, text, start)
    return int(text[at + 1 : start] + (text[first : first + _EXPONENT_DIGITS + 1] or "0"))
