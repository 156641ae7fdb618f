"""Splits a PL/pgSQL body into tokens. PURE.

Source: PostgreSQL 15, src/pl/plpgsql/src/pl_scanner.c; src/backend/parser/scan.l.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from shardforge.encoding.letters import ascii_lower
from shardforge.errors import QueryError
from shardforge.sql.parse.lexemes import lexemes

_UNTERMINATED: Final = {
    "comment": "/* comment",
    "string": "quoted string",
    "quoted": "quoted identifier",
    "dollars": "dollar-quoted string",
}


class Token(NamedTuple):
    """A token. `kind` is word, quoted, string, number, parameter, sign or end. Identifiers in `text` are normalized."""

    kind: str
    text: str
    start: int
    end: int

    def is_word(self, *words: str) -> bool:
        """Whether it is one of these words, unquoted."""
        return self.kind == "word" and self.text in words

    def is_sign(self, *signs: str) -> bool:
        """Whether it is one of these operators or punctuation marks."""
        return self.kind == "sign" and self.text in signs

    @property
    def is_name(self) -> bool:
        """Whether it is an identifier, quoted or not."""
        return self.kind in ("word", "quoted")


def scan(text: str) -> list[Token]:
    """The tokens of a body, the last one of kind `end`. Raises: 42601."""
    tokens: list[Token] = []
    for kind, start, end, is_closed in lexemes(text):
        value = text[start:end]
        if not is_closed:
            raise QueryError(f"unterminated {_UNTERMINATED[kind]}", "42601")
        if kind == "word":
            value = ascii_lower(value)
        elif kind == "quoted":
            value = value[1:-1].replace('""', '"')
            if not value:
                raise QueryError('zero-length delimited identifier at or near """"', "42601")
        if kind != "comment":
            tokens.append(Token("string" if kind == "dollars" else kind, value, start, end))
    tokens.append(Token("end", "", len(text), len(text)))
    return tokens
