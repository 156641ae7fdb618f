"""Redacts the constants, which may be passwords or personal data, from statements for logs and traces. PURE.

    ALTER ROLE ann PASSWORD 'secret'   ->   ALTER ROLE ann PASSWORD ...
    SELECT a FROM t WHERE b = 'x'      ->   SELECT a FROM t WHERE b = ?

It also accepts text that is not valid SQL, because that is logged too.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from shardforge.sql.parse.lexemes import constants_and_comments

CALLS_MAY_YIELD = True  # callees may be preempted: parsing and planning yield anyway

SHOWN_MAX: Final = 10_000
"""The maximum number of characters of a statement that are shown."""

_password = re.compile(r"\s*+(?:create|alter)\s++(?:role|user|group)\b.*?\bpassword\b", re.IGNORECASE | re.DOTALL)
_secret = re.compile(r"password|subscription", re.IGNORECASE)


def logged_message(message: str, statement: str) -> str:
    """Return an error message without the quoted part of the statement, if that may be a password."""
    return message.partition(" at or near ")[0] if _secret.search(statement, 0, SHOWN_MAX) else message


def redacted(text: str, length: int = SHOWN_MAX) -> str:
    """Replace each constant with a question mark, remove comments, and truncate to `length` characters."""
    return _redacted(text[:SHOWN_MAX], length)  # the cache must not retain multi-megabyte texts


@lru_cache(maxsize=1024)
def _redacted(text: str, length: int) -> str:
    result, copied_to = "", 0
    for kind, start, end, _ in constants_and_comments(text):
        result += text[copied_to:start]
        copied_to = end
        if kind != "comment":
            result += "?"
        elif start > 0 and not text[start - 1].isspace() and text[end : end + 1].strip():
            result += " "  # the comment separated two words
        if len(result) >= length:
            break
    result = (result + text[copied_to:])[:length]
    secret = _password.match(result)
    return result if secret is None else secret[0] + " ..."
