"""Reparses SQL/JSON keywords as identifiers where they cause a syntax error. PURE.

An application for PostgreSQL 15 can have a function named `json_value`, with any arguments. ShardForge uses the parser
of PostgreSQL 18, which cannot define or call one without quotes. So the keyword at a syntax error is masked, and the
text is parsed again. The mask is an identifier of the same length, which preserves all locations.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from shardforge.sql.parse.lexemes import lexemes
from shardforge.sql.parse.libpg_query import SyntaxFailure

_ENDINGS: Final = "array|arrayagg|exists|objectagg|query|table|value"
_KEYWORD: Final = re.compile(f"json_(?:{_ENDINGS})", re.IGNORECASE | re.ASCII)
_MASK: Final = "json$"
_MASKED: Final = re.compile(rf'"json\$(?=(?:{_ENDINGS})")'.encode())
_TEXT_MAX: Final = 1_000_000
_WORK_MAX: Final = 10_000_000
"""Maximum number of characters parsed by all attempts together. Each mask costs a parse of the whole text."""


def parsed_with_names(
    text: str, failure: SyntaxFailure, parse: Callable[[bytes], bytes | SyntaxFailure]
) -> bytes | SyntaxFailure:
    """Retry a comment-free text that failed to parse, masking keywords. Returns the tree, or the furthest failure."""
    if len(text) > _TEXT_MAX or _KEYWORD.search(text) is None or _MASK in text.lower():
        return failure
    for _ in range(_WORK_MAX // len(text)):
        at = _keyword_at(text, failure.position - 1) if failure.message.startswith("syntax error") else None
        if at is None:
            break
        text = text[:at] + _MASK + text[at + len(_MASK) :]
        result = parse(text.encode(errors="surrogatepass"))
        if not isinstance(result, SyntaxFailure):
            return _MASKED.sub(b'"json_', result)
        if result.position <= failure.position:
            break
        failure = result
    return failure


def _keyword_at(text: str, error: int) -> int | None:
    """The offset of the keyword at an error, just before it, or before its enclosing parentheses."""
    calls: list[int | None] = []
    last = None
    for _, start, end, _ in lexemes(text):
        current = start if _KEYWORD.fullmatch(text, start, end) else None
        if start >= error:
            return next((at for at in (current, last, *calls[-1:]) if at is not None), None)
        if text[start] == "(":
            calls.append(last)
        elif text[start] == ")":
            del calls[-1:]
        last = current
    return last
