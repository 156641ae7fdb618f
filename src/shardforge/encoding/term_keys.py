"""Encodes the keys of an inverted index, for all terms of a row at once. `keys` describes the format. PURE.

An entry's key consists of the indexed column's number, the term, and a suffix: the digests of any repeated columns,
and the row's primary key. A row may have hundreds of entries, so the suffix is encoded once per row.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from shardforge.encoding.keys import bytea_payload, hash16_of_input, key_encoder

_INT2: Final = 21
_BYTEA: Final = 17


class TermKeys:
    """Encodes the entries of one column of an inverted index."""

    def __init__(self, prefixes: Sequence[bytes], number: int) -> None:
        """`prefixes` holds the single prefix of a range-sharded index, or else the prefix of each bucket."""
        self._prefixes = list(prefixes)
        without_term = key_encoder([(_INT2, False, False), (_BYTEA, False, False)])((number, b""))
        self._before_term = without_term.removesuffix(bytea_payload(b""))

    def keys(self, terms: Iterable[bytes], suffix: bytes) -> list[bytes]:
        """The keys of a row's entries for these terms. `suffix` follows each term."""
        prefixes, before = self._prefixes, self._before_term
        if len(prefixes) == 1:
            head = prefixes[0] + before
            return [head + bytea_payload(term) + suffix for term in terms]
        encoded = [before + bytea_payload(term) for term in terms]
        return [prefixes[hash16_of_input(columns) >> 10] + columns + suffix for columns in encoded]
