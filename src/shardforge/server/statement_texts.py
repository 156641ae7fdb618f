"""The text and the id under which pg_stat_statements counts a statement. Neither tells of its constants."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from xxhash import xxh3_64_digest

from shardforge.server.redaction import SHOWN_MAX, redacted
from shardforge.sql.parse.lexemes import without_comments
from shardforge.sql.parse.libpg_query import normalize

CALLS_MAY_YIELD = True  # the alarm may stop what it calls: parsing and planning yield anyway

_BEGINNING: Final = 2000
"""A text beyond `SHOWN_MAX` is known by this many characters."""
_TOKEN: Final = re.compile(r'("(?:[^"]|"")*+")|([\w$]++|[^\s;])')
"""A quoted name, or a word or sign, of a text that has neither constants nor comments."""


def counted_as(text: str, *, planned: bool) -> tuple[int, str]:
    """The id and the text. A `planned` statement gets $1, $2 for its constants, as in PostgreSQL."""
    return _counted_as(text[:SHOWN_MAX], planned and len(text) <= SHOWN_MAX, len(text) > SHOWN_MAX)


@lru_cache(maxsize=256)
def _counted_as(text: str, planned: bool, cut: bool) -> tuple[int, str]:
    if cut:
        shown = redacted(text.lstrip(), _BEGINNING) + " ..."
    else:
        shown = ((normalize(text) if planned else None) or redacted(text)).strip().removesuffix(";")
    significant = " ".join([quoted or word.lower() for quoted, word in _TOKEN.findall(without_comments(shown))])
    return int.from_bytes(xxh3_64_digest(significant.encode(errors="replace")), signed=True) or 1, shown
