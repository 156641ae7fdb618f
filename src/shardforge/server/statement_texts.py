"""Computes the text and the id under which pg_stat_statements counts a statement. Neither reveals constants."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from xxhash import xxh3_64_digest

from shardforge.server.redaction import SHOWN_MAX, redacted
from shardforge.sql.parse.lexemes import without_comments
from shardforge.sql.parse.libpg_query import normalize

CALLS_MAY_YIELD = True  # callees may be preempted: parsing and planning yield anyway

_PREFIX_CHARACTERS: Final = 2000
"""A text longer than `SHOWN_MAX` is identified by this many leading characters."""
_TOKEN: Final = re.compile(r'("(?:[^"]|"")*+")|([\w$]++|[^\s;])')
"""Matches a quoted name, a word or a symbol in a text without constants and comments."""


def query_id_and_text(text: str, *, planned: bool) -> tuple[int, str]:
    """Return the query id and the text to show.

    If the statement has a plan (`planned`), its constants become $1, $2 and so on, as in PostgreSQL. Otherwise they
    become question marks.
    """
    return _query_id_and_text(text[:SHOWN_MAX], planned and len(text) <= SHOWN_MAX, len(text) > SHOWN_MAX)


@lru_cache(maxsize=256)
def _query_id_and_text(text: str, planned: bool, is_truncated: bool) -> tuple[int, str]:
    if is_truncated:
        shown = redacted(text.lstrip(), _PREFIX_CHARACTERS) + " ..."
    else:
        shown = ((normalize(text) if planned else None) or redacted(text)).strip().removesuffix(";")
    significant = " ".join([quoted or word.lower() for quoted, word in _TOKEN.findall(without_comments(shown))])
    return int.from_bytes(xxh3_64_digest(significant.encode(errors="replace")), signed=True) or 1, shown
