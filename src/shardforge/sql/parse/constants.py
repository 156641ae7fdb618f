"""Extracts the literals from a statement's text, so that statements that differ only in literals share a template.

    SELECT a FROM t WHERE b = 7 AND c = 'x'  ->  SELECT a FROM t WHERE b = <int4> AND c = <string>,  (7, 'x')

One regular expression splits the text into literals and the text between them, without parsing. Invariant: two texts
with the same template have the same token sequence, apart from the values of literals of the same kind. PostgreSQL's
grammar therefore builds the same tree for both.

A text gets no template if it contains anything unusual: dollar quotes, parameters, B'', X'' or U&'' strings, E''
strings with escapes other than an escaped backslash, multi-part strings, nested comments, or numbers that contain
letters.

A template is the text with a placeholder for each literal. The plan cache is keyed by it, so a statement that matches a
cached template is neither parsed nor planned. To lift a text is to split it into its template and its values.

Source: PostgreSQL 17, src/backend/parser/scan.l (the scanner of libpg_query).
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

INT4, INT8, NUMERIC, STRING = "\0i", "\0l", "\0n", "\0s"
"""The placeholders for each kind of literal in a template. The parser accepts no text that contains NUL."""

TEXT_SIZE_MAX: Final = 65_536
LITERALS_MAX: Final = 500
"""A statement with more literals gets a shared plan only if its template recurs. A list counts as two."""
VALUES_MAX: Final = 4_000
"""Maximum number of literals in a text that shares a plan. They are extracted without a yield point."""
_INT4_MAX, _INT8_MAX = 2**31 - 1, 2**63 - 1
_NEGATED_DIFFERENTLY = (_INT4_MAX + 1, _INT8_MAX + 1)
"""Integers that fit a smaller type when negated. A text that contains one gets no template."""

_SPACE = r"[ \t\n\r\f\v]"
_LETTER = r"A-Za-z_\x80-\U0010ffff"
_BETWEEN = rf"""(?>(?:
    [{_LETTER}][{_LETTER}0-9$]*+ (?!'|&['"])
  | [ \t\n\r\f\v,()=<>*+\[\]:%!|&~\#@^?]+
  | \.(?![0-9])
  | -(?!-)
  | /(?!\*)
  | "(?:[^"]++|"")*+"
  | --[^\n\r]*+
  | /\*(?>(?:[^*/]++|\*++(?!/)|/++(?!\*))*)\*++/
)*)"""
_NUMBER = rf"""
    (?:[0-9]++(?:\.[0-9]*+)?+|\.[0-9]++)(?>(?:[eE][+-]?[0-9]++)?)(?![{_LETTER}0-9.$])
"""
_STRING = rf"""
    (?:'(?:[^'\0\ud800-\udfff]++|'')*+' | [eE]'(?>(?:[^'\\\0\ud800-\udfff]++|''|\\\\)*)')
    (?!(?>(?:{_SPACE}|--[^\n\r]*+)*)')
"""
_tokens = re.compile(rf"({_BETWEEN})(?:({_NUMBER})|({_STRING})|;?{_SPACE}*\Z|([\s\S]+))", re.VERBOSE)
_between = re.compile(_BETWEEN, re.VERBOSE)
_HEAD_MIN: Final = 100
_HEAD_MAX: Final = 8192
_minus = re.compile(rf"-{_SPACE}*\Z")
_BLANKS: Final = " \t\n\r\f\v"
_COMMENT_MAX: Final = 2000
_first_comments = re.compile(rf"(?:(?:--[^\n\r\0]*+[\n\r]|/\*(?:[^*/\0]++|\*(?!/)|/(?!\*))*\*/){_SPACE}*+)+")
_last_comment = re.compile(r"/\*(?:[^*\n\r\0-]++|-(?!-))*\*/")
"""Matches a trailing comment.

It excludes line breaks and `--`, because with those the match could start inside a string or comment, and contain SQL.
"""
_empty_statement = re.compile(rf"(?:{_SPACE}|;|--[^\n\r\0]*+|/\*[^*/\0]*+\*/)*")

Value = int | str


@dataclass(frozen=True, slots=True)
class Literal:
    """The byte offsets of a literal and of a minus sign before it (-1 for none)."""

    location: int
    minus: int


def trimmed(text: str) -> str:
    """Strip the whitespace and comments around a statement, and its trailing semicolon."""
    text = text.strip(_BLANKS).removesuffix(";")
    if text.startswith(("--", "/*")):
        first = _first_comments.match(text, 0, _COMMENT_MAX)
        text = text if first is None else text[first.end() :]
    if text.endswith("*/"):
        start = text.rfind("/*", -_COMMENT_MAX)
        text = text[:start] if start > 0 and _last_comment.fullmatch(text, start) else text
    return text.rstrip(_BLANKS)


def is_empty(text: str) -> bool:
    """Whether a short text obviously has no statement. The parser can find other texts to be empty too."""
    return len(text) <= _COMMENT_MAX and _empty_statement.fullmatch(text) is not None


def lift(text: str) -> tuple[str, tuple[Value, ...]] | None:
    """Split a text into a template and literal values: integers, other numbers as text, and unquoted strings.

    Returns None if there is no literal to extract, or if the text contains anything unusual.
    """
    if len(text) > TEXT_SIZE_MAX:
        return None
    head = _plain_head(text)
    parts: list[str] = [head]
    values: list[Value] = []
    tokens = _tokens.findall(text, len(head))
    if len(tokens) > VALUES_MAX:
        return None
    for between, number, string, other in tokens:
        parts.append(between)
        if number:
            if len(number) <= 9 and number.isdecimal():
                parts.append(INT4)
                values.append(int(number))
                continue
            found = _number(number)
            if found is None:
                return None
            parts.append(found[0])
            values.append(found[1])
        elif string:
            parts.append(STRING)
            inside = string[1:-1] if string[0] == "'" else string[2:-1].replace("\\\\", "\\")
            values.append(inside.replace("''", "'"))
        elif other:
            return None
    return ("".join(parts), tuple(values)) if values else None


def _plain_head(text: str) -> str:
    """The text before the first WHERE, if it is long, has no literal, and ends at a token boundary; else "".

    An ORM lists every column of its tables there. Most of the text is then identical each time, and is scanned only
    once.
    """
    end = text.find("WHERE ")
    if not _HEAD_MIN <= end <= _HEAD_MAX or text[end - 1] not in _BLANKS:
        return ""
    head = text[:end]
    return head if _is_plain(head) else ""


@lru_cache(maxsize=512)
def _is_plain(head: str) -> bool:
    return "--" not in head and _between.fullmatch(head) is not None  # a line comment can extend past the head


def _number(number: str) -> tuple[str, Value] | None:
    if not number.isdecimal():
        return NUMERIC, number
    if len(number) > 19:
        return None
    value = int(number)
    if value in _NEGATED_DIFFERENTLY:
        return None
    if value <= _INT4_MAX:
        return INT4, value
    return (INT8, value) if value <= _INT8_MAX else (NUMERIC, number)


def literals(text: str) -> list[Literal]:
    """The positions of the literals in a text that `lift` accepts, in order."""
    found = []
    location = done = 0
    for match in _tokens.finditer(text):
        if match[2] or match[3]:
            location += len(text[done : match.end(1)].encode("utf-8", "surrogatepass"))
            done = match.end(1)
            minus = _minus.search(match[1])
            at = -1 if minus is None else location - len(minus[0])
            found.append(Literal(location, at))
    return found


def filled(template: str, values: tuple[Value, ...]) -> str:
    """Substitute the values into a template. This is the inverse of `lift`."""
    pieces = re.split(r"(\0.)", template)
    for index, value in zip(range(1, len(pieces), 2), values, strict=True):
        pieces[index] = "'" + str(value).replace("'", "''") + "'" if pieces[index] == STRING else str(value)
    return "".join(pieces)


def kinds(template: str) -> list[str]:
    """The kind of each literal of a template."""
    return re.findall(r"\0.", template)
