"""LIKE, ILIKE and the translation of SIMILAR TO patterns into regular expressions.

% matches any sequence of characters, _ matches one character, and a backslash escapes the next character. ILIKE ignores
case.

Source: PostgreSQL 15, src/backend/utils/adt/{like,like_match}.c and similar_escape_internal in regexp.c.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import cache, lru_cache, partial
from itertools import groupby, islice

from shardforge.encoding.letters import ascii_lower, lower
from shardforge.errors import QueryError
from shardforge.scheduler import sliced
from shardforge.scheduler.chunks import Pile, frozen
from shardforge.scheduler.hashtables import key_set
from shardforge.scheduler.yielding import each, yield_point
from shardforge.sql.functions.regex.engines import compiled, escaped
from shardforge.sql.functions.registry import implements
from shardforge.sql.types import encodings
from shardforge.sql.types.collation.icu import case_function

Matcher = Callable[[str], object]
COMPARED_AT_ONCE = 500_000
"""The number of character comparisons between pattern and text that take about 2 ms."""
_PARTS = re.compile(r"(%{1,8192})|(_)|\\(.)|([^%_\\]{1,8192})", re.DOTALL)
"""Runs longer than 8192 characters are split into several parts, so that no single match is slow."""


@lru_cache(maxsize=1024)
def like_matcher(pattern: str) -> Matcher:
    """Return a predicate for `text LIKE pattern`.

    Each piece between two % signs is matched at its first occurrence and never retried, because a later occurrence
    cannot help the rest of the pattern to match. The text is therefore scanned once, regardless of the number of %
    signs.
    """
    if len(pattern) - len(sliced.right_stripped(pattern, "\\")) & 1:
        return _trailing_escape_matcher(pattern[: len(pattern) - 1])
    pieces = Pile([_Piece()])
    for part in _PARTS.finditer(pattern):
        yield_point()
        many, one, escaped, plain = part.groups(default="")
        if many:
            pieces.append(_Piece())
        else:
            pieces[-1].add(escaped or plain, any_character=bool(one))
    head, tail = pieces[0], pieces[-1]
    inner = Pile(piece for piece in each(pieces) if piece.length and piece is not head and piece is not tail)
    if not all(piece.literal for piece in each(pieces)):
        return head.expression().fullmatch if len(pieces) == 1 else _wildcard_matcher(head, inner, tail)
    if len(pieces) == 1:
        return partial(operator.eq, head.text)
    return _literal_matcher(head.text, frozen(piece.text for piece in each(inner)), tail.text)


class _Piece:
    """The part of a pattern between two % signs."""

    __slots__ = ("_parts", "length", "literal")

    def __init__(self) -> None:
        self.length = 0
        self.literal = True
        """Whether the piece has no _, so that it matches exactly `text`."""
        self._parts: list[str] = Pile()
        """The literal strings of the piece, with an empty string for each _."""

    def add(self, text: str, *, any_character: bool) -> None:
        """Append a literal string or a _ to the piece."""
        self.literal = self.literal and not any_character
        self.length += len(text) or 1
        self._parts.append(text)

    @property
    def text(self) -> str:
        """The piece's text without its _ signs."""
        return sliced.enclosed("", self._parts, "", "")

    def expression(self) -> re.Pattern[str]:
        """The piece as a regular expression. It has a fixed length, so it never backtracks."""
        return compiled(sliced.grown(escaped(text) or "." for text in each(self._parts)), re.DOTALL)

    def search(self) -> Callable[[str, int, int], re.Match[str] | None]:
        """Return a function that finds the piece's first occurrence between two positions.

        The piece may be compared at every position, so a long text is searched in chunks, yielding between them.
        """
        search, more, step = self.expression().search, self.length - 1, max(1, COMPARED_AT_ONCE // self.length)

        def in_steps(text: str, start: int, end: int) -> re.Match[str] | None:
            while end - start > step + more:
                found = search(text, start, start + step + more)
                if found is not None:
                    return found
                start += step
                yield_point()
            return search(text, start, end)

        return in_steps


def _literal_matcher(head: str, inner: Sequence[str], tail: str) -> Matcher:
    """The matcher of `head%inner%...%tail`."""
    if not inner and not head:
        return lambda text: text.endswith(tail)
    if not inner and not tail:
        return lambda text: text.startswith(head)
    if len(inner) == 1 and not head and not tail:
        only = inner[0]
        return lambda text: only in text
    begin, rest = len(head), len(tail)

    def match(text: str) -> bool:
        at, end = begin, len(text) - rest
        if at > end or not text.startswith(head) or not text.endswith(tail):
            return False
        for part in inner:
            at = text.find(part, at, end)
            if at < 0:
                return False
            at += len(part)
        return True

    return match


def _wildcard_matcher(head: _Piece, inner: list[_Piece], tail: _Piece) -> Matcher:
    """The matcher for a pattern in which some piece has a _."""
    begins, ends = head.expression().match, tail.expression().match
    searches = frozen(piece.search() for piece in each(inner))
    if len(searches) == 1 and not head.length and not tail.length:
        only = searches[0]
        return lambda text: only(text, 0, len(text))

    def match(text: str) -> bool:
        at, end = head.length, len(text) - tail.length
        if at > end or begins(text) is None or ends(text, end) is None:
            return False
        for search in searches:
            found = search(text, at, end)
            if found is None:
                return False
            at = found.end()
        return True

    return match


def like_by_keys(text: str, pattern: str, key: Callable[[str], bytes]) -> bool:
    """LIKE under a nondeterministic collation: a literal part matches any substring with the same sort key."""
    if len(pattern) - len(sliced.right_stripped(pattern, "\\")) & 1:
        raise QueryError("LIKE pattern must not end with escape character", "22025")
    size = len(text)
    reached: Collection[int] = (0,)
    for is_wild, group in groupby(_PARTS.finditer(pattern), lambda part: bool(part[1] or part[2])):
        parts = frozen(group)
        if not reached:
            return False
        if is_wild:
            skipped = sum(bool(part[2]) for part in each(parts))
            moved = key_set(at + skipped for at in each(reached) if at + skipped <= size)
            reached = range(min(each(moved)), size + 1) if moved and skipped < len(parts) else moved
            continue
        wanted, is_last = key(sliced.grown(part[3] or part[4] for part in each(parts))), parts[-1].end() == len(pattern)
        ends = _ends(text, reached, wanted, key, size if is_last else 0)
        reached = key_set(islice(ends, 1) if pattern[parts[-1].end() :] == "%" else ends)
    return size in reached


def _ends(text: str, starts: Collection[int], wanted: bytes, key: Callable[[str], bytes], least: int) -> Iterator[int]:
    """Yield the end of each substring that begins at one of `starts` and has the sort key `wanted`.

    Every end from `least` on is tried, because a collation may ignore characters, so a match can have any length.
    """
    for start in starts:
        for end in range(max(start, least), len(text) + 1) if start < len(text) else ():
            yield_point()
            if key(text[start:end]) == wanted:
                yield end


def _trailing_escape_matcher(pattern: str) -> Matcher:
    """Return a matcher for a pattern that ended in a lone escape character, which the caller has removed.

    The matcher raises an error if matching gets as far as the escape, and otherwise returns False.
    """
    reaches = like_matcher(sliced.enclosed("", [pattern], "", "_%"))

    def match(text: str) -> bool:
        if reaches(text):
            raise QueryError("LIKE pattern must not end with escape character", "22025")
        return False

    return match


@implements("textlike", "namelike")
def textlike(text: str, pattern: str) -> bool:
    """text LIKE pattern."""
    return bool(like_matcher(pattern)(text))


@implements("textnlike", "namenlike")
def textnlike(text: str, pattern: str) -> bool:
    """text NOT LIKE pattern."""
    return not like_matcher(pattern)(text)


@implements("texticlike", "nameiclike")
def texticlike(text: str, pattern: str) -> bool:
    """text ILIKE pattern."""
    return bool(like_matcher(lower(pattern))(lower(text)))


@implements("texticnlike", "nameicnlike")
def texticnlike(text: str, pattern: str) -> bool:
    """text NOT ILIKE pattern."""
    return not like_matcher(lower(pattern))(lower(text))


def _implement_ilike(ctype: str, fold: Callable[[str], str]) -> None:
    """Register ILIKE and NOT ILIKE for a collation with its own lower-casing rules (`pgdata.ctypes`)."""

    def matches(text: str, pattern: str) -> bool:
        return bool(like_matcher(fold(pattern))(fold(text)))

    implements(f"texticlike_{ctype}", f"nameiclike_{ctype}")(matches)
    implements(f"texticnlike_{ctype}", f"nameicnlike_{ctype}")(lambda text, pattern: not matches(text, pattern))


@cache
def _turkish_lower() -> Callable[[str], str]:
    """Return the Turkish lower-casing function, loading ICU on first use."""
    return case_function("lower", "tr")


_implement_ilike("ascii", ascii_lower)
_implement_ilike("turkish", lambda text: _turkish_lower()(text))


def _characters(data: bytes) -> str:
    """Decode bytes to one character each."""
    if len(data) <= sliced.PIECE:
        return data.decode("latin-1")
    return sliced.grown(map(_characters, sliced.slices(data, sliced.PIECE)))


@implements("bytealike")
def bytealike(data: bytes, pattern: bytes) -> bool:
    """bytea LIKE bytea, byte by byte."""
    return textlike(_characters(data), _characters(pattern))


@implements("byteanlike")
def byteanlike(data: bytes, pattern: bytes) -> bool:
    """bytea NOT LIKE bytea."""
    return not bytealike(data, pattern)


def _check_escape(escape: str) -> None:
    if len(escape) > 1:
        raise QueryError("invalid escape string", "22025", hint="Escape string must be empty or one character.")


@implements("like_escape")
def like_escape(pattern: str, escape: str) -> str:
    """Rewrite a pattern to use a backslash as its escape character."""
    _check_escape(escape)
    if escape == "\\":
        return pattern
    if not escape:
        return sliced.replaced(pattern, "\\", "\\\\")
    out = ""
    after_escape = False
    for char in each(pattern):
        if char == escape and not after_escape:
            out += "\\"
            after_escape = True
        else:
            out += "\\\\" if char == "\\" and not after_escape else char
            after_escape = False
    return out


@implements("like_escape_bytea")
def like_escape_bytea(pattern: bytes, escape: bytes) -> bytes:
    """Rewrite a pattern to use a backslash as its escape byte."""
    return encodings.encode(like_escape(_characters(pattern), _characters(escape)), "LATIN1")


# ---------------------------------------------------------------- SIMILAR TO

_SIMILAR = {"%": ".*", "_": ".", "(": "(?:", "\\": "\\\\", ".": "\\.", "^": "\\^", "$": "\\$"}


@implements("similar_to_escape_2")
def similar_to_escape(pattern: str, escape: str) -> str:
    """Translate a SIMILAR TO pattern to a regular expression. An empty `escape` disables escaping."""
    _check_escape(escape)
    out = "^(?:"
    after_escape = in_class = False
    separators = 0
    for char in each(pattern):
        if after_escape:
            if char == '"' and not in_class:
                if separators > 1:
                    raise QueryError(
                        "SQL regular expression may not contain more than two escape-double-quote separators",
                        "2200C",
                    )
                out += "){1,1}?(" if separators == 0 else "){1,1}(?:"
                separators += 1
            else:
                out += "\\" + char
            after_escape = False
        elif char == escape:
            after_escape = True
        elif in_class:
            out += "\\\\" if char == "\\" else char
            in_class = char != "]"
        else:
            out += _SIMILAR.get(char, char)
            in_class = char == "["
    out += ")$"
    return out


implements("similar_to_escape_1")(lambda pattern: similar_to_escape(pattern, "\\"))


@implements("similar_escape")
def similar_escape(pattern: str | None, escape: str | None) -> str | None:
    """The older form of similar_to_escape, in which a NULL escape means a backslash."""
    return None if pattern is None else similar_to_escape(pattern, "\\" if escape is None else escape)
