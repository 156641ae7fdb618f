"""Extracts the names from a function body or other definition, tokenizing it as PostgreSQL does. PURE."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from shardforge.sql.parse.lexemes import lexemes
from shardforge.sql.stored.chosen_names import NAME_MAX

_BEFORE_A_STATEMENT: Final = frozenset({";", "begin", "then", "else", "loop"})
_IN_A_STRING: Final = re.compile(r"\w[\w$]*")
_OPERATOR: Final = re.compile(r"[-+*/<>=~!@#%^&|`?]+")


class Body(NamedTuple):
    """The names that a definition mentions."""

    names: set[str]
    """Normalized by `key_of`. Words inside string literals are included, because a function can execute a string."""
    keywords: set[str]
    """The unquoted words."""
    called: set[str]
    """The names that are followed by an opening parenthesis."""
    is_opaque: bool
    """Whether it can do more than its names reveal, because it has dynamic SQL, SET, RESET or an escaped name."""


def key_of(name: str) -> str:
    """Normalize a name for comparison. Long names are truncated, as the server truncates them."""
    return name.encode()[:NAME_MAX].decode(errors="ignore").lower()


def read_body(text: str) -> Body:
    """Scan SQL or PL/pgSQL."""
    names, keywords, called = set(_OPERATOR.findall(text)), set(), set()
    is_opaque, previous = False, ";"
    for kind, start, end, is_closed in lexemes(text):
        is_opaque |= not is_closed
        token = text[start:end]
        if kind == "comment":
            continue
        if kind == "word":
            names.add(token := key_of(token))
            keywords.add(token)
            is_opaque |= token == "execute" or (token in ("set", "reset", "do") and previous in _BEFORE_A_STATEMENT)
        elif kind == "quoted":
            names.add(token := key_of(token[1:-1].replace('""', '"')))
            is_opaque |= text[max(start - 2, 0) : start].lower() == "u&"
        elif kind in ("string", "dollars"):
            names.update(map(key_of, _IN_A_STRING.findall(token)))
        elif token == "(":
            called.add(previous)
        previous = token
    return Body(names, keywords, called, is_opaque)
