"""Extension citext: comparison, matching and taking apart without regard to case.

Source: PostgreSQL 15, contrib/citext.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Iterator
from itertools import chain, islice
from typing import Any, Final

from shardforge import copies
from shardforge.keys import folded
from shardforge.sql.functions import regexp
from shardforge.sql.functions.matching import LONG_SOURCE
from shardforge.sql.functions.registry import implements
from shardforge.sql.functions.text import concatenate, position_of, upper
from shardforge.sql.types.values import Array
from shardforge.turns import each

_TWINS: Final = str.maketrans("\u0130\u1fd3\u1fe3\ufb05", "i\u0390\u03b0\ufb06")
"""Equal without case, though the other case of each has several characters."""


def _without_case(compare: Callable[[Any, Any], Any]) -> Callable[[str, str], Any]:
    return lambda left, right: compare(folded(left), folded(right))


for _name in ("eq", "ne", "lt", "le", "gt", "ge"):
    implements(f"citext_{_name}")(_without_case(getattr(operator, _name)))
    if _name not in ("eq", "ne"):
        implements(f"citext_pattern_{_name}")(_without_case(getattr(operator, _name)))
implements("citext_cmp", "citext_pattern_cmp")(_without_case(lambda left, right: (left > right) - (left < right)))
implements("citext_larger")(lambda left, right: max(left, right, key=folded))
implements("citext_smaller")(lambda left, right: min(left, right, key=folded))


def _flags(flags: str) -> str:
    return flags if "c" in flags else concatenate(flags, "i")


@implements("regexp_match(citext,citext)", "regexp_match(citext,citext,text)")
def regexp_match(text: str, pattern: str, flags: str = "") -> Array | None:
    """The groups of the first match."""
    return regexp.regexp_match(text, pattern, _flags(flags))


@implements("regexp_matches(citext,citext)", "regexp_matches(citext,citext,text)")
def regexp_matches(text: str, pattern: str, flags: str = "") -> Iterator[Array]:
    """The groups of each match."""
    return regexp.regexp_matches(text, pattern, _flags(flags))


@implements("regexp_replace(citext,citext,text)", "regexp_replace(citext,citext,text,text)")
def regexp_replace(text: str, pattern: str, replacement: str, flags: str = "") -> str:
    """Text with its first match replaced, or all of them."""
    return regexp.textregexreplace(text, pattern, replacement, _flags(flags))


@implements("regexp_split_to_array(citext,citext)", "regexp_split_to_array(citext,citext,text)")
def regexp_split_to_array(text: str, pattern: str, flags: str = "") -> Array:
    """What is between the matches."""
    return regexp.regexp_split_to_array(text, pattern, _flags(flags))


@implements("regexp_split_to_table(citext,citext)", "regexp_split_to_table(citext,citext,text)")
def regexp_split_to_table(text: str, pattern: str, flags: str = "") -> Iterator[str]:
    """What is between the matches, as rows."""
    return regexp.regexp_split_to_table(text, pattern, _flags(flags))


@implements("strpos(citext,citext)")
def strpos(text: str, part: str) -> int:
    """Where a part begins, from 1; 0 when it is not there."""
    return position_of(folded(text), folded(part))


def _caseless(text: str) -> str:
    """As many characters, which are equal where `re.IGNORECASE` takes them for equal."""
    return folded(upper(text)).translate(_TWINS)


def _fields(text: str, delimiter: str) -> Iterator[str]:
    """`re.split` at a delimiter in any case, for long texts."""
    if not delimiter:
        yield from chain([""], each(text), [""])
        return
    start = 0
    for field in copies.split(copies.changed(text, _caseless), copies.changed(delimiter, _caseless)):
        yield copies.cut(text, start, start + len(field))
        start += len(field) + len(delimiter)


@implements("replace(citext,citext,citext)")
def replace(text: str, old: str, new: str) -> str:
    """Text with every `old` replaced."""
    if not old:
        return text
    if len(text) + len(new) > copies.STRETCH or len(old) > LONG_SOURCE:
        return copies.grown(copies.between(_fields(text, old), new))
    return re.sub(re.escape(old), lambda _: new, text, flags=re.IGNORECASE)


@implements("split_part(citext,citext,integer)")
def split_part(text: str, delimiter: str, number: int) -> str | None:
    """One of the parts between delimiters; NULL when there are fewer."""
    if len(text) > copies.STRETCH or len(delimiter) > LONG_SOURCE:
        return next(islice(_fields(text, delimiter), number - 1, None), None) if number > 0 else None
    parts = re.split(re.escape(delimiter), text, flags=re.IGNORECASE)
    return parts[number - 1] if 1 <= number <= len(parts) else None


@implements("translate(citext,citext,text)")
def translate(text: str, old: str, new: str) -> str:
    """Text with characters of `old`, in both cases, replaced by those of `new` at the same place."""
    table: dict[str, str] = {}
    for place, char in enumerate(each(old)):
        for either in (char.lower(), char.upper()):
            table.setdefault(either, new[place : place + 1])
    return copies.changed(text, lambda piece: "".join([table.get(char, char) for char in piece]))
