"""The words of a PL/pgSQL body. PURE.

Source: PostgreSQL 15, src/pl/plpgsql/src/pl_scanner.c; src/backend/parser/scan.l.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from shardforge.errors import QueryError
from shardforge.scheduler.yielding import yield_point

_TOKEN: Final = re.compile(
    r"""
    (?P<space>\s+|--[^\n]*)
  | (?P<comment>/\*)
  | (?P<string>(?:[bBxXnN]|[uU]&)?'(?:[^']|'')*')
  | (?P<escaped>[eE]'(?:[^'\\]|''|\\.)*')
  | (?P<quoted>"(?:[^"]|"")+")
  | (?P<dollar>\$(?P<tag>(?:[^\W\d]\w*)?)\$)
  | (?P<parameter>\$\d+)
  | (?P<word>[^\W\d][\w$]*)
  | (?P<number>(?:\d+(?:\.(?!\.)\d*)?|\.\d+)(?:[eE][+-]?\d+)?)
  | (?P<sign>:=|::|\.\.|<<|>>|=>|<=|>=|<>|!=|.)
    """,
    re.VERBOSE | re.DOTALL,
)


class Token(NamedTuple):
    """`kind` is word, quoted, string, number, parameter, sign or end; `text` is a name as SQL means it."""

    kind: str
    text: str
    start: int
    end: int

    def is_word(self, *words: str) -> bool:
        """Whether it is one of these words, unquoted."""
        return self.kind == "word" and self.text in words

    def is_sign(self, *signs: str) -> bool:
        """Whether it is one of these signs."""
        return self.kind == "sign" and self.text in signs

    @property
    def is_name(self) -> bool:
        """Whether it can name something."""
        return self.kind in ("word", "quoted")


def _end_of_comment(text: str, start: int) -> int:
    depth, at = 1, start + 2
    while depth:
        yield_point()
        match = re.compile(r"/\*|\*/").search(text, at)
        if match is None:
            raise QueryError("unterminated /* comment", "42601")
        depth += 1 if match[0] == "/*" else -1
        at = match.end()
    return at


def scan(text: str) -> list[Token]:
    """The tokens of a body, the last one of kind `end`. Raises: 42601."""
    tokens: list[Token] = []
    at = 0
    while at < len(text):
        yield_point()
        match = _TOKEN.match(text, at)
        assert match is not None, "any character is a sign"
        kind, end = match.lastgroup or "", match.end()
        if kind == "tag":
            kind = "dollar"
        if kind == "comment":
            at = _end_of_comment(text, at)
            continue
        value = match[0]
        if kind == "dollar":
            close = text.find(value, end)
            if close < 0:
                raise QueryError("unterminated dollar-quoted string", "42601")
            kind, end = "string", close + len(value)
        elif kind == "escaped":
            kind = "string"
        elif kind == "word":
            value = value.lower()
        elif kind == "quoted":
            value = value[1:-1].replace('""', '"')
        elif value in ("'", '"'):
            raise QueryError(f"unterminated quoted {'string' if value == chr(39) else 'identifier'}", "42601")
        if kind != "space":
            tokens.append(Token(kind, value if kind != "string" else text[at:end], at, end))
        at = end
    tokens.append(Token("end", "", len(text), len(text)))
    return tokens
