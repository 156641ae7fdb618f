"""Extension citext: case-insensitive comparison, matching and splitting.

Source: PostgreSQL 15, contrib/citext.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator
from itertools import chain, islice
from typing import Any

from shardforge.encoding.letters import lower, upper
from shardforge.scheduler import sliced
from shardforge.scheduler.yielding import each
from shardforge.sql.functions.regex import functions as regexp
from shardforge.sql.functions.registry import implements
from shardforge.sql.functions.strings.text import concatenate, position_of
from shardforge.sql.types.values import Array


def _without_case(compare: Callable[[Any, Any], Any]) -> Callable[[str, str], Any]:
    return lambda left, right: compare(lower(left), lower(right))


for _name in ("eq", "ne", "lt", "le", "gt", "ge"):
    implements(f"citext_{_name}")(_without_case(getattr(operator, _name)))
    if _name not in ("eq", "ne"):
        implements(f"citext_pattern_{_name}")(_without_case(getattr(operator, _name)))
implements("citext_cmp", "citext_pattern_cmp")(_without_case(lambda left, right: (left > right) - (left < right)))
implements("citext_larger")(lambda left, right: max(left, right, key=lower))
implements("citext_smaller")(lambda left, right: min(left, right, key=lower))


def _flags(flags: str) -> str:
    return flags if "c" in flags else concatenate(flags, "i")


@regexp.matching("regexp_match(citext,citext)", "regexp_match(citext,citext,text)")
def regexp_match(text: str, pattern: str, flags: str = "") -> Array | None:
    """The groups of the first match."""
    return regexp.regexp_match(text, pattern, _flags(flags))


@regexp.matching("regexp_matches(citext,citext)", "regexp_matches(citext,citext,text)")
def regexp_matches(text: str, pattern: str, flags: str = "") -> Iterator[Array]:
    """The groups of each match."""
    return regexp.regexp_matches(text, pattern, _flags(flags))


@regexp.matching("regexp_replace(citext,citext,text)", "regexp_replace(citext,citext,text,text)")
def regexp_replace(text: str, pattern: str, replacement: str, flags: str = "") -> str:
    """Text with its first match replaced, or all of them."""
    return regexp.textregexreplace(text, pattern, replacement, _flags(flags))


@regexp.matching("regexp_split_to_array(citext,citext)", "regexp_split_to_array(citext,citext,text)")
def regexp_split_to_array(text: str, pattern: str, flags: str = "") -> Array:
    """The parts between the matches."""
    return regexp.regexp_split_to_array(text, pattern, _flags(flags))


@regexp.matching("regexp_split_to_table(citext,citext)", "regexp_split_to_table(citext,citext,text)")
def regexp_split_to_table(text: str, pattern: str, flags: str = "") -> Iterator[str]:
    """The parts between the matches, as rows."""
    return regexp.regexp_split_to_table(text, pattern, _flags(flags))


@implements("strpos(citext,citext)")
def strpos(text: str, part: str) -> int:
    """The position of a substring, from 1; 0 when it is absent."""
    return position_of(lower(text), lower(part))


def _fields(text: str, delimiter: str) -> Iterator[str]:
    """Split text at a delimiter, ignoring case."""
    if not delimiter:
        yield from chain([""], each(text), [""])
        return
    start = 0
    for field in sliced.split(lower(text), lower(delimiter)):
        yield text[start : start + len(field)]
        start += len(field) + len(delimiter)


@implements("replace(citext,citext,citext)")
def replace(text: str, old: str, new: str) -> str:
    """Text with every `old` replaced."""
    if not old:
        return text
    return sliced.grown(sliced.between(_fields(text, old), new))


@implements("split_part(citext,citext,integer)")
def split_part(text: str, delimiter: str, number: int) -> str | None:
    """The n-th field between delimiters; NULL when there are fewer."""
    return next(islice(_fields(text, delimiter), number - 1, None), None) if number > 0 else None


@implements("translate(citext,citext,text)")
def translate(text: str, old: str, new: str) -> str:
    """Replace each character of `old`, in either case, by the character at the same position in `new`."""
    table: dict[str, str] = {}
    for position, char in enumerate(each(old)):
        for either in (lower(char), upper(char)):
            table.setdefault(either, new[position : position + 1])
    return sliced.changed(text, lambda piece: "".join([table.get(char, char) for char in piece]))
