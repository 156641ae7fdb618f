"""Defines collation-specific variants of the functions that classify characters or change their case. PURE.

A *ctype* is a set of character rules: `ASCII` or `TURKISH`. If a call needs such rules, the binder replaces its
function by the variant for that ctype. Code that knows only the original function, such as the columnar engine or an
expression index, then cannot mistake the call for a call of the original. Variants have negative oids, which are never
stored.
"""

from __future__ import annotations

import re
from functools import cache
from typing import Final

ASCII: Final = "ascii"
"""Only ASCII characters count as letters, as under COLLATE "C"."""
TURKISH: Final = "turkish"
"""The lower case of I is dotless."""
_CTYPES: Final = (ASCII, TURKISH)
_SPAN: Final = 1 << 14
"""The size of each ctype's range of variant oids. It exceeds the oid of every built-in function."""

ILIKE: Final = re.compile(r"(text|name)icn?like")
"""The internal names of the functions with a variant for `TURKISH`."""
_CLASSIFYING: Final = re.compile(
    rf"lower|upper|initcap|casefold|{ILIKE.pattern}|(text|name)(ic)?regex(eq|ne)|textregex(substr|replace\w*)"
    r"|regexp_\w+| SELECT pg_catalog\.regexp_\w+\( \$1::pg_catalog.text, \$2:.*"
)
"""The functions with a variant for `ASCII`, by pg_proc.prosrc. The last pattern matches those of citext."""
FINDING_WORDS: Final = re.compile(
    r"(jsonb?_)?to_tsvector|\w*to_tsquery|ts_(match_t[tq]|headline)|(strict_)?(word_)?similarity\w*|show_trgm"
    r"|text2ltree|ltree_(addtext|textadd)"
)
"""The names of the functions whose variant for `ASCII` is chosen by the database's LC_CTYPE."""
INSPECTING_WORDS: Final = ("ts_debug", "ts_lexize", "ts_parse")
"""Functions that also follow LC_CTYPE, but have no variant."""
_SUBSTRING_SIMILAR: Final = 2074
"""substring(text, text, text), which also has a variant for `ASCII` but has no prosrc."""


@cache
def classifies(oid: int, prosrc: str) -> bool:
    """Whether a built-in function has a variant for `ASCII`."""
    return oid == _SUBSTRING_SIMILAR or _CLASSIFYING.fullmatch(prosrc) is not None


def with_ctype(oid: int, ctype: str) -> int:
    """The oid of a function's variant."""
    return -oid - _SPAN * _CTYPES.index(ctype)


def without_ctype(oid: int) -> int:
    """Return the oid of a variant's original function. Any other oid is returned unchanged."""
    return oid if oid >= 0 else -oid % _SPAN


def ctype_of(variant: int) -> str:
    """The rules that a variant follows."""
    return _CTYPES[-variant // _SPAN]
