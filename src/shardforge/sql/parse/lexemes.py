"""Splits a text into tokens (lexemes) as PostgreSQL's scanner does. PURE.

All code that inspects SQL without the parser uses this module, so that it agrees on where a comment or string ends. Any
text is accepted, even invalid SQL.

Source: PostgreSQL 15, chapter 4.1 (lexical structure).
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache
from typing import Final, NamedTuple

from shardforge.encoding.letters import ascii_lower
from shardforge.scheduler.yielding import yield_point

_LETTER: Final = r"A-Za-z_\x80-\U0010ffff"
_LINE_COMMENT: Final = r"--[^\n\r]*+"
_STRING_CONTINUATION: Final = rf"'(?>(?:[ \t\f\v]|{_LINE_COMMENT})*)[\n\r](?>(?:[ \t\n\r\f\v]|{_LINE_COMMENT})*)'"
"""The separator between two parts of a string. It must contain a line break, and no `/* */` comment."""
_PLAIN: Final = rf"'(?>(?:[^']++|''|{_STRING_CONTINUATION})*)"
_ESCAPED: Final = rf"'(?>(?:[^'\\]++|\\.?|''|{_STRING_CONTINUATION})*)"
_BLANKS: Final = r"[ \t\n\r\f\v]*+"
_NAMES_AND_SIGNS: Final = rf"""(?>(?:
    [^{_LETTER}0-9'"$./-]++ | "[^"]*+" | (?! [eEbBxXnN]' | [uU]&' ) [{_LETTER}][{_LETTER}0-9$]*+ | \.(?![0-9.])
)*)"""


def _pattern(unmarked_string: str, skipped: str = _BLANKS) -> re.Pattern[str]:
    return re.compile(
        rf"""{skipped} (?:
            (?P<comment> {_LINE_COMMENT} | /\* )
          | (?P<string> [eE]{_ESCAPED} | (?:[bBxX]|[uU]&){_PLAIN} | [nN]?{unmarked_string} )
          | (?P<quoted> "(?>(?:[^"]++|"")*) )
          | (?P<dollars> \$(?:[{_LETTER}][{_LETTER}0-9]*+)?\$ )
          | (?P<parameter> \$[0-9]++ )
          | (?P<word> [{_LETTER}][{_LETTER}0-9$]*+ )
          | (?P<number> (?:[0-9][0-9_]*+(?:\.(?!\.)[0-9_]*+)?|\.[0-9][0-9_]*+) (?:[eE][+-][0-9])? [A-Za-z0-9_]*+ )
          | (?P<sign> := | :: | \.\. | << | >> | => | <= | >= | <> | != | . )
        )""",
        re.VERBOSE | re.DOTALL,
    )


_STANDARD: Final = _pattern(_PLAIN)
_WITH_BACKSLASHES: Final = _pattern(_ESCAPED)
_SKIPPING_NAMES: Final = _pattern(_PLAIN, _NAMES_AND_SIGNS)
_COMMENT_MARK: Final = re.compile(r"/\*|\*/")
_IN_STRING: Final = re.compile(rf"\\.|''|({_STRING_CONTINUATION})", re.DOTALL)
_IN_PLAIN_STRING: Final = re.compile(rf"''|({_STRING_CONTINUATION})")
_COMMENT_IN_GAP: Final = re.compile(_LINE_COMMENT)


class Lexeme(NamedTuple):
    """A token. `kind` is comment, string, quoted (identifier), dollars (dollar-quoted), parameter, word, number or
    sign.
    """

    kind: str
    start: int
    end: int
    is_closed: bool = True
    """False if the text ends inside it."""


def lexemes(text: str, start: int = 0, *, backslashes_escape: bool = False) -> Iterator[Lexeme]:
    """Yield every lexeme of a text, skipping whitespace. A multi-part string is one lexeme."""
    return _matches(_WITH_BACKSLASHES if backslashes_escape else _STANDARD, text, start)


def punctuation(text: str, start: int, *, backslashes_escape: bool) -> Iterator[Lexeme]:
    """Yield at least the semicolons, backslashes, unclosed lexemes and the parentheses around any of these.

    Most other lexemes are skipped, which is many times faster than `lexemes`.
    """
    return _matches(_punctuation_pattern(_ESCAPED if backslashes_escape else _PLAIN), text, start)


@cache
def _punctuation_pattern(unmarked_string: str) -> re.Pattern[str]:
    plain = rf"""[^{_LETTER}'"$/;\\()-]++ | -(?!-) | "[^"]*+" | [eE]{_ESCAPED}' | {unmarked_string}'
        | (?! [eEbBxXnN]' | [uU]&' ) [{_LETTER}][{_LETTER}0-9$]*+"""
    # The repetitions are bounded, so that the caller yields in a long statement.
    return _pattern(unmarked_string, rf"(?>(?: {plain} | \( (?>(?:{plain}){{0,200}}) \) ){{0,200}}) {_BLANKS}")


def opening_of(text: str, unclosed: Lexeme) -> str:
    """A prefix that puts the scanner in the state that it had when a line ended inside this lexeme."""
    start = unclosed.start
    if unclosed.kind == "comment":
        return "/* " * sum(1 if mark == "/*" else -1 for mark in _COMMENT_MARK.findall(text, start))
    if unclosed.kind == "dollars":
        return text[start : text.index("$", start + 1) + 1]
    return '"' if unclosed.kind == "quoted" else text[start : text.index("'", start) + 1]


def constants_and_comments(text: str) -> Iterator[Lexeme]:
    """Yield only constants and comments. Skipping the rest is several times faster than `lexemes`."""
    return (one for one in _matches(_SKIPPING_NAMES, text) if one.kind in ("comment", "string", "dollars", "number"))


def _matches(pattern: re.Pattern[str], text: str, at: int = 0) -> Iterator[Lexeme]:
    while (found := pattern.match(text, at)) is not None:
        yield_point()
        kind = found.lastgroup or ""
        start, at = found.span(kind)
        if kind in ("string", "quoted"):
            at += 1
        elif kind == "dollars":
            close = text.find(found[kind], at)
            at = len(text) + 1 if close < 0 else close + at - start
        elif kind == "comment" and text[start] == "/":
            at = _end_of_comment(text, at)
        yield Lexeme(kind, start, min(at, len(text)), at <= len(text))


def _end_of_comment(text: str, at: int) -> int:
    """The end offset of the comment that is open at `at`. It is past the end of the text if the comment is unclosed."""
    depth = 1
    for mark in _COMMENT_MARK.finditer(text, at):
        yield_point()
        depth += 1 if mark[0] == "/*" else -1
        if not depth:
            return mark.end()
    return len(text) + 1


def words(text: str) -> list[str]:
    """The text of each lexeme except comments. Unquoted words are lowercased."""
    return [
        ascii_lower(text[start:end]) if kind == "word" else text[start:end]
        for kind, start, end, _ in lexemes(text)
        if kind != "comment"
    ]


def without_comments(text: str) -> str:
    """Replace each byte of a comment by a space, so that everything else keeps its UTF-8 offset.

    A comment that is a syntax error is kept: one that is unclosed, or a `/* */` between two strings.
    """
    if "--" not in text and "/*" not in text:
        return text
    pieces: list[str] = []
    done = 0
    for start, end in _comments(text):
        pieces += [text[done:start], " " * len(text[start:end].encode(errors="surrogatepass"))]
        done = end
    return "".join([*pieces, text[done:]])


def _comments(text: str) -> Iterator[tuple[int, int]]:
    """The start and end of each comment that can be replaced by spaces."""
    pending: list[tuple[int, int]] = []
    previous_kind = ""
    for kind, start, end, is_closed in lexemes(text):
        if kind == "comment":
            pending += [(start, end)] if is_closed else []
            continue
        if not kind == previous_kind == "string":
            yield from pending
        pending, previous_kind = [], kind
        if kind == "string" and text.find("--", start, end) >= 0:
            inside = _IN_STRING if text[start] in "eE" else _IN_PLAIN_STRING
            for gap in inside.finditer(text, text.index("'", start) + 1, end):
                yield_point()
                if gap[1]:
                    yield from (comment.span() for comment in _COMMENT_IN_GAP.finditer(text, *gap.span()))
    yield from pending
