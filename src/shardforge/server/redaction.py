"""Statement texts for logs and traces: without their constants, which may be passwords or data about people. PURE.

    ALTER ROLE ann PASSWORD 'secret'   ->   ALTER ROLE ann PASSWORD ...
    SELECT a FROM t WHERE b = 'x'      ->   SELECT a FROM t WHERE b = ?

It also takes texts that are no SQL, as those are logged too. Source: PostgreSQL 15, chapter 4.1 (lexical structure).
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

SHOWN_MAX: Final = 10_000
"""The most characters of a text that are shown."""

_tokens = re.compile(
    r"""
    (?P<kept>
        "(?:[^"]|"")*+"?
      | (?! [eEbBxXnN]' | [uU]&' ) [^\W\d][\w$]*+
      | \$[0-9]++
    )
  | (?P<comment> --[^\n]*+ | /\*.*?(?:\*/|\Z) )
  | [eE]'(?:[^'\\]|\\.|'')*+'?
  | (?:[bBxXnN]|[uU]&)?'(?:[^']|'')*+'?
  | \$(?P<tag>(?:[^\W\d]\w*+)?)\$.*?(?:\$(?P=tag)\$|\Z)
  | (?:[0-9]|\.[0-9])[\w.]*+(?:(?<=[eE])[+-][0-9]++)?
    """,
    re.VERBOSE | re.DOTALL,
)
_password = re.compile(r"\s*+(?:create|alter)\s++(?:role|user|group)\b.*?\bpassword\b", re.IGNORECASE | re.DOTALL)
_secret = re.compile(r"password|subscription", re.IGNORECASE)


def _shown(token: re.Match[str]) -> str:
    if token["kept"]:
        return token[0]
    return "" if token["comment"] else "?"


def logged_message(message: str, statement: str) -> str:
    """An error's message, without the piece of a statement that it quotes if that may be a password."""
    return message.partition(" at or near ")[0] if _secret.search(statement, 0, SHOWN_MAX) else message


def redacted(text: str) -> str:
    """The text with a question mark for each constant, and without comments."""
    return _redacted(text[:SHOWN_MAX])  # the cache must not keep texts of megabytes


@lru_cache(maxsize=1024)
def _redacted(text: str) -> str:
    found = _tokens.sub(_shown, text)
    secret = _password.match(found)
    return found if secret is None else secret[0] + " ..."
