"""Numbers that are written with megabytes of digits or blanks, as short texts that every type reads alike. PURE.

Python reads a number in one call, which never yields.
"""

from __future__ import annotations

import re
from typing import Final

from shardforge.scheduler import sliced
from shardforge.sql.types.boolean import WHITESPACE

DIGITS_MAX: Final = 200_000
"""This is more digits than a numeric has, and more than decide how a float is rounded."""
_EXPONENT_DIGITS: Final = 10
"""An exponent with more digits than this outweighs the digits of any text."""

_DIGITS: Final = re.compile(r"[0-9]*+")
_ZEROS: Final = re.compile(r"[0.]*+")
_SIGN: Final = re.compile(r"[+-]?")


def shortened(text: str) -> str:
    """A short text for the same number, or with the same error. Of a non-number, the beginning and end remain."""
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
        return text[:start] + digits  # out of the range of numeric and of the floats too, if it was cut
    exponent += point - cut + (cut > point)
    if sliced.run_end(_ZEROS, text, cut) < end:
        digits, exponent = digits + "1", exponent - 1  # for a float that would lie halfway between two
    return f"{text[:start]}{digits}e{exponent}"


def _exponent(text: str, at: int) -> int | None:
    """The exponent that stands from a place to the end, 0 for nothing; None for anything else."""
    if at == len(text):
        return 0
    start = sliced.run_end(_SIGN, text, at + 1)
    if text[at] not in "eE" or start == len(text) or sliced.run_end(_DIGITS, text, start) < len(text):
        return None
    first = sliced.run_end(_ZEROS, text, start)
    return int(text[at + 1 : start] + (text[first : first + _EXPONENT_DIGITS + 1] or "0"))
