"""Defines character classes and case mappings as in PostgreSQL 15 under C.UTF-8.

They come from a Unicode 14 table (`letters.tsv`, written by `scripts/tables/letters.sql`) rather than from the Python
interpreter, because keys and index entries depend on them and must be the same on every node. Only ASCII digits are
digits. The digits of other scripts count as letters.

Source: PostgreSQL 15, src/backend/regex/regc_pg_locale.c.
"""

from __future__ import annotations

import re
import string
from array import array
from collections.abc import Iterable
from functools import cache
from importlib.resources import files
from typing import Final

from shardforge.scheduler import sliced

type Ranges = tuple[tuple[int, int], ...]
"""A set of characters: the first and last code point of each run, in order."""

BLANKS: Final = " \t\n\r\v\f"
"""Whitespace in SQL and in the text form of values. Python's `strip`, `split` and `\\s` accept many more."""
WIDE_BLANKS: Final = (
    BLANKS + "\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2008\u2009\u200a\u2028\u2029\u205f\u3000"
)
"""The class `space`, as used by text search and regular expressions. It excludes non-breaking spaces."""
_ASCII_LOWER: Final = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)
_ASCII_UPPER: Final = str.maketrans(string.ascii_lowercase, string.ascii_uppercase)

CODE_MAX: Final = 0x10FFFF
UNICODE_VERSION: Final = "14.0.0"
CLASSES: Final = frozenset(
    {"alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space", "upper"}
    | {"word", "xdigit"}
)
NEWER: Final = "\uffff"
"""A noncharacter that represents any character from a later Unicode version."""
_DOTTED_I: Final = "\u0130"


@cache
def _table() -> dict[str, Ranges]:
    table = {}
    for line in files("shardforge.encoding").joinpath("letters.tsv").read_text("ascii").splitlines():
        name, pairs = line.split("\t")
        codes = [int(code, 16) for code in pairs.replace("-", " ").split()]
        table[name] = tuple(zip(codes[::2], codes[1::2], strict=True))
    return table


# ---------------------------------------------------------------- classes


def union(runs: Iterable[tuple[int, int]]) -> Ranges:
    """Sort and merge runs into a set."""
    merged: list[tuple[int, int]] = []
    for low, high in sorted(runs):
        if merged and low <= merged[-1][1] + 1:
            merged[-1] = (merged[-1][0], max(high, merged[-1][1]))
        else:
            merged.append((low, high))
    return tuple(merged)


def complement(members: Ranges) -> Ranges:
    """All characters that are not in a set."""
    lows = [0, *(high + 1 for _, high in members)]
    highs = [*(low - 1 for low, _ in members), CODE_MAX]
    return tuple((low, high) for low, high in zip(lows, highs, strict=True) if low <= high)


@cache
def members_of(name: str) -> Ranges:
    """The characters of one of `CLASSES`."""
    match name:
        case "ascii":
            return ((0, 0x7F),)
        case "blank":
            return ((0x09, 0x09), (0x20, 0x20))
        case "cntrl":
            return ((0, 0x1F), (0x7F, 0x9F))
        case "digit":
            return ((0x30, 0x39),)
        case "xdigit":
            return ((0x30, 0x39), (0x41, 0x46), (0x61, 0x66))
        case "alnum":
            return union(members_of("alpha") + members_of("digit"))
        case "word":
            return union((*members_of("alnum"), (0x5F, 0x5F)))
    return _table()[name]


def spelled(code: int) -> str:
    """Escape a character so that `re`, `regex` and RE2 all accept it, inside and outside brackets."""
    char = chr(code)
    return char if code > 0x7F or char.isalnum() else f"\\x{code:02x}"


def bracketed(members: Ranges) -> str:
    """A regular expression for one character of a set."""
    # UTF-8 has no surrogates, so they cannot be written.
    runs = [
        (0xE000 if 0xD800 <= low < 0xE000 else low, 0xD7FF if 0xD800 <= high < 0xE000 else high)
        for low, high in members
    ]
    inside = [spelled(low) if low == high else f"{spelled(low)}-{spelled(high)}" for low, high in runs if low <= high]
    return f"[{''.join(inside)}]" if inside else f"[^\\x00-{chr(CODE_MAX)}]"


@cache
def runs_of(name: str) -> re.Pattern[str]:
    """A pattern that matches runs of characters of a class."""
    return re.compile(bracketed(members_of(name)) + "+")


# ---------------------------------------------------------------- cases


def case_pairs() -> Ranges:
    """Each character that has a case mapping, paired with the mapped character."""
    return _table()["to lower"] + _table()["to upper"]


@cache
def _translation(name: str, unchanged: str = "") -> array[int]:
    """A table for `str.translate`, which is faster with an array than with a dictionary."""
    pairs = _table()[name]
    table = array("I", range(pairs[-1][0] + 1))
    for code, other in pairs:
        if chr(code) != unchanged:
            table[code] = other
    return table


def lower(text: str) -> str:
    """Lower case, character by character."""
    if len(text) > sliced.STRETCH:
        return sliced.changed(text, lower)
    return text.lower() if text.isascii() else text.translate(_translation("to lower"))


def upper(text: str) -> str:
    """Upper case, character by character."""
    if len(text) > sliced.STRETCH:
        return sliced.changed(text, upper)
    return text.upper() if text.isascii() else text.translate(_translation("to upper"))


def replace_non_ascii(text: str, replacement: str) -> str:
    """Replace each non-ASCII character by `replacement`."""
    return text if text.isascii() else sliced.changed(text, lambda piece: re.sub(r"[^\0-\x7f]", replacement, piece))


def ascii_lower(text: str) -> str:
    """Lower-case only ASCII letters, as for names, keywords and units, and under COLLATE "C"."""
    if len(text) > sliced.STRETCH:
        return sliced.changed(text, ascii_lower)
    return text.lower() if text.isascii() else text.translate(_ASCII_LOWER)


def ascii_upper(text: str) -> str:
    """Upper case under COLLATE "C"."""
    if len(text) > sliced.STRETCH:
        return sliced.changed(text, ascii_upper)
    return text.upper() if text.isascii() else text.translate(_ASCII_UPPER)


def lower_keeping_dotted_i(text: str) -> str:
    """Lower case as in the citext, trigram and lexeme keys of releases up to 0.6.0. FROZEN: it keeps U+0130."""
    if len(text) > sliced.STRETCH:
        return sliced.changed(text, lower_keeping_dotted_i)
    return text.lower() if text.isascii() else text.translate(_translation("to lower", _DOTTED_I))


# ---------------------------------------------------------------- the interpreter's own tables


@cache
def _unassigned() -> re.Pattern[str]:
    """A pattern that matches runs of characters that are unassigned in Unicode 14."""
    known = union(members_of("print") + members_of("cntrl") + members_of("space"))
    return re.compile(f"[^{bracketed(known)[1:-1]}]+")


def are_assigned(text: str) -> bool:
    """Whether all characters of a text are assigned in Unicode 14."""
    return text.isascii() or not any(map(_unassigned().search, sliced.slices(text, 1000)))


def mask_unassigned(text: str) -> str:
    """Replace characters from later Unicode versions by `NEWER`, so that `\\w` matches the same on every node."""
    if text.isascii():
        return text
    return sliced.changed(text, lambda piece: _unassigned().sub(lambda run: NEWER * len(run[0]), piece))
