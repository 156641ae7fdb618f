"""The regular expression operators (~, ~*, !~, !~*) and functions (regexp_match, regexp_replace ...).

`translate` finds the matches, and this module turns them into SQL results. Positions count characters from 1.

Source: PostgreSQL 15, src/backend/utils/adt/regexp.c and replace_text_regexp in varlena.c.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from typing import Any, Final

from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import frozen
from shardforge.scheduler.yielding import yield_point
from shardforge.sql.functions.regex.engines import Found
from shardforge.sql.functions.regex.translate import Regex, compile_regex
from shardforge.sql.functions.registry import implements
from shardforge.sql.functions.strings.like import similar_to_escape
from shardforge.sql.functions.strings.text import concatenate
from shardforge.sql.types.regex_parser import UNDER_C
from shardforge.sql.types.values import Array


def matching[F: Callable[..., Any]](*keys: str) -> Callable[[F], F]:
    """Like `implements` for a function of (text, pattern), but also registers its COLLATE "C" variant."""

    def register(function: F) -> F:
        def under_c(text: str, pattern: str, *more: Any) -> Any:
            return function(text, concatenate(UNDER_C, pattern), *more)

        implements(*(key.replace("(", "_ascii(") if "(" in key else f"{key}_ascii" for key in keys))(under_c)
        return implements(*keys)(function)

    return register


@matching("textregexeq", "nameregexeq")
def textregexeq(text: str, pattern: str) -> bool:
    """text ~ pattern."""
    return compile_regex(pattern).test(text)


@matching("textregexne", "nameregexne")
def textregexne(text: str, pattern: str) -> bool:
    """text !~ pattern."""
    return not compile_regex(pattern).test(text)


@matching("texticregexeq", "nameicregexeq")
def texticregexeq(text: str, pattern: str) -> bool:
    """text ~* pattern."""
    return compile_regex(pattern, "i").test(text)


@matching("texticregexne", "nameicregexne")
def texticregexne(text: str, pattern: str) -> bool:
    """text !~* pattern."""
    return not compile_regex(pattern, "i").test(text)


def _without_global(flags: str, function: str) -> str:
    if "g" in flags:
        hint = "Use the regexp_matches function instead." if function == "regexp_match()" else ""
        raise QueryError(f'{function} does not support the "global" option', "22023", hint=hint)
    return flags


def _require_positive(value: int, name: str) -> None:
    if value <= 0:
        raise QueryError(f'invalid value for parameter "{name}": {value}', "22023")


# ---------------------------------------------------------------- matches


def _row(found: Found, groups: int) -> Array:
    """The submatches, or the whole match when the expression has none."""
    return Array(found.groups() if groups else (found[0],))


@matching("regexp_match", "regexp_match_no_flags")
def regexp_match(text: str, pattern: str, flags: str = "") -> Array | None:
    """The first match's submatches."""
    regex = compile_regex(pattern, _without_global(flags, "regexp_match()"))
    found = regex.search(text, captures=True)
    return None if found is None else _row(found, regex.groups)


@matching("regexp_matches", "regexp_matches_no_flags")
def regexp_matches(text: str, pattern: str, flags: str = "") -> Iterator[Array]:
    """The submatches of the first match, or of all with g."""
    regex = compile_regex(pattern, sliced.replaced(flags, "g", ""))
    for found in regex.matches(text, captures=True):
        yield _row(found, regex.groups)
        if "g" not in flags:
            return


@matching("regexp_like", "regexp_like_no_flags")
def regexp_like(text: str, pattern: str, flags: str = "") -> bool:
    """Whether there is a match."""
    return compile_regex(pattern, _without_global(flags, "regexp_like()")).test(text)


@matching("regexp_count", "regexp_count_no_flags", "regexp_count_no_start")
def regexp_count(text: str, pattern: str, start: int = 1, flags: str = "") -> int:
    """The number of matches."""
    _require_positive(start, "start")
    regex = compile_regex(pattern, _without_global(flags, "regexp_count()"))
    return sum(1 for _ in regex.matches(text, start - 1))


def _nth_span(regex: Regex, text: str, start: int, n: int, group: int) -> tuple[int, int] | None:
    if group > regex.groups:
        return None
    for count, found in enumerate(regex.matches(text, start - 1, captures=group > 0), 1):
        if count == n:
            span = found.span(group)
            return None if span[0] < 0 else span
    return None


@matching(
    "regexp_instr",
    "regexp_instr_no_subexpr",
    "regexp_instr_no_flags",
    "regexp_instr_no_endoption",
    "regexp_instr_no_n",
    "regexp_instr_no_start",
)
def regexp_instr(
    text: str,
    pattern: str,
    start: int = 1,
    n: int = 1,
    endoption: int = 0,
    flags: str = "",
    group: int = 0,
) -> int:
    """Return the position of the n-th match or its submatch, or the position after it. 0 if there is none."""
    _require_positive(start, "start")
    _require_positive(n, "n")
    if endoption not in (0, 1):
        raise QueryError(f'invalid value for parameter "endoption": {endoption}', "22023")
    if group < 0:
        raise QueryError(f'invalid value for parameter "subexpr": {group}', "22023")
    regex = compile_regex(pattern, _without_global(flags, "regexp_instr()"))
    span = _nth_span(regex, text, start, n, group)
    return 0 if span is None else span[endoption] + 1


@matching(
    "regexp_substr",
    "regexp_substr_no_subexpr",
    "regexp_substr_no_flags",
    "regexp_substr_no_n",
    "regexp_substr_no_start",
)
def regexp_substr(text: str, pattern: str, start: int = 1, n: int = 1, flags: str = "", group: int = 0) -> str | None:
    """The n-th match, or its submatch."""
    _require_positive(start, "start")
    _require_positive(n, "n")
    if group < 0:
        raise QueryError(f'invalid value for parameter "subexpr": {group}', "22023")
    regex = compile_regex(pattern, _without_global(flags, "regexp_substr()"))
    span = _nth_span(regex, text, start, n, group)
    return None if span is None else text[span[0] : span[1]]


@matching("textregexsubstr")
def textregexsubstr(text: str, pattern: str) -> str | None:
    """substring(text from pattern): the first submatch, or the whole match when there is none."""
    regex = compile_regex(pattern)
    found = regex.search(text, captures=True)
    if found is None:
        return None
    part: str | None = found[1 if regex.groups else 0]
    return part


implements("substring(text,text,text)")(
    lambda text, pattern, escape: textregexsubstr(text, similar_to_escape(pattern, escape))
)
implements("substring_ascii(text,text,text)")(
    lambda text, pattern, escape: textregexsubstr(text, concatenate(UNDER_C, similar_to_escape(pattern, escape)))
)

# ---------------------------------------------------------------- replacing


_REFERENCES: Final[dict[str, str | int]] = {"&": 0, "\\": "\\", **{str(n): n for n in range(1, 10)}}
"""The meaning of each character after a backslash in a replacement."""


def _parts(replacement: str) -> Iterator[str | int]:
    """Split a replacement into literal strings and submatch numbers. 0 is the whole match."""
    consumed = at = 0
    while (at := replacement.find("\\", at)) >= 0:
        reference = _REFERENCES.get(replacement[at + 1 : at + 2])
        if reference is not None:
            if consumed < at:
                yield replacement[consumed:at]
            yield reference
            consumed = at + 2
        at += 2
        yield_point()
    if consumed < len(replacement):
        yield replacement[consumed:]


@lru_cache(maxsize=64)
def _template(replacement: str) -> tuple[Sequence[str | int], bool]:
    """Return the parts of a replacement, and whether any of them refers to a submatch."""
    parts = frozen(_parts(replacement))
    return parts, any(isinstance(part, int) and part for part in parts)


def _replaced(text: str, regex: Regex, replacement: str, start: int, n: int) -> Iterator[str]:
    """The pieces of the text with the n-th match replaced, or every one when n is 0."""
    template, captures = _template(replacement) if "\\" in replacement else ((replacement,), False)
    consumed = 0
    for count, found in enumerate(regex.matches(text, start, captures=captures), 1):
        if n and count < n:
            continue
        yield text[consumed : found.start()]
        for part in template:
            if isinstance(part, str):
                yield part
            elif part <= regex.groups:
                yield found[part] or ""
        consumed = found.end()
        if n:
            break
    yield text[consumed:]


@matching("textregexreplace", "textregexreplace_noopt")
def textregexreplace(text: str, pattern: str, replacement: str, flags: str = "") -> str:
    """regexp_replace: the first match, or all with g."""
    if flags[:1].isdigit():
        raise QueryError(
            f'invalid regular expression option: "{flags[0]}"',
            "22023",
            hint="If you meant to use regexp_replace() with a start parameter, cast the fourth argument to "
            "integer explicitly.",
        )
    regex = compile_regex(pattern, sliced.replaced(flags, "g", ""))
    return sliced.grown(_replaced(text, regex, replacement, 0, 0 if "g" in flags else 1))


@matching(
    "textregexreplace_extended",
    "textregexreplace_extended_no_flags",
    "textregexreplace_extended_no_n",
)
def textregexreplace_extended(
    text: str, pattern: str, replacement: str, start: int = 1, n: int | None = None, flags: str = ""
) -> str:
    """regexp_replace from `start`: replace the n-th match, or all if n is 0. Without n, the flags decide."""
    _require_positive(start, "start")
    if n is not None and n < 0:
        raise QueryError(f'invalid value for parameter "n": {n}', "22023")
    regex = compile_regex(pattern, sliced.replaced(flags, "g", ""))
    wanted = (0 if "g" in flags else 1) if n is None else n
    return sliced.grown(_replaced(text, regex, replacement, start - 1, wanted))


# ---------------------------------------------------------------- splitting


@matching("regexp_split_to_table", "regexp_split_to_table_no_flags")
def regexp_split_to_table(text: str, pattern: str, flags: str = "") -> Iterator[str]:
    """The parts between the matches. Empty matches at the ends or just after a match do not count."""
    regex = compile_regex(pattern, _without_global(flags, "regexp_split_to_table()"))
    return _split(regex, text)


@matching("regexp_split_to_array", "regexp_split_to_array_no_flags")
def regexp_split_to_array(text: str, pattern: str, flags: str = "") -> Array:
    """The parts between the matches, as an array."""
    regex = compile_regex(pattern, _without_global(flags, "regexp_split_to_array()"))
    return Array(_split(regex, text))


def _split(regex: Regex, text: str) -> Iterator[str]:
    consumed = 0
    for found in regex.matches(text):
        begin, end = found.span()
        # Ignore empty matches at either end of the text and immediately after the previous match.
        if begin == end and (begin >= len(text) or end <= consumed):
            continue
        yield text[consumed:begin]
        consumed = end
    yield text[consumed:]
