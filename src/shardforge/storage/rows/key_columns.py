"""Decodes column values from index keys, for the few types whose keys encode them exactly (`keys` defines the format).

A numeric's key omits its scale, and a float's key omits the sign of zero. Such columns must be read from the row.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from shardforge.encoding.keys import KeyColumn

_WORD: Final = 0
_WORD_DESCENDING: Final = 1
_FLAG: Final = 2
_UUID: Final = 3
_TEXT: Final = 4
SORT_KEY: Final = 5
"""The encoding of collated text. It is decoded only as far as its sort key, from which the text can be recovered."""
_WORDS: Final = frozenset((20, 21, 23, 1082, 1083, 1114, 1184))
"""The oids of the integer types, date, time and the timestamp types."""
_ASCENDING: Final = {16: _FLAG, 2950: _UUID, 25: _TEXT, 1043: _TEXT}
_VALUE: Final = 2
_BIAS: Final = 1 << 63


def forms_of(columns: Sequence[KeyColumn]) -> list[int]:
    """Return how each leading key column is encoded, for `read_key`. Stops at the first that cannot be decoded."""
    forms: list[int] = []
    for oid, descending, _ in columns:
        if oid in _WORDS:
            forms.append(_WORD_DESCENDING if descending else _WORD)
        elif oid in _ASCENDING and not descending:
            forms.append(_ASCENDING[oid])
        else:
            break
    return forms


def read_key(key: bytes, at: int, forms: list[int], values: list[Any]) -> None:
    """Decode the columns that start at offset `at`, and append them to `values`."""
    for form in forms:
        at += 1
        if key[at - 1] != _VALUE:
            values.append(None)
        elif form <= _WORD_DESCENDING:
            word = int.from_bytes(key[at : at + 8], "big")
            values.append(word - _BIAS if form == _WORD else _BIAS - 1 - word)
            at += 8
        elif form >= _TEXT:
            end = key.index(b"\x00\x00", at)
            data = key[at:end].replace(b"\x00\xff", b"\x00")
            values.append(data.decode() if form == _TEXT else data)
            at = end + 2
        elif form == _UUID:
            values.append(key[at : at + 16])
            at += 16
        else:
            values.append(key[at] == 1)
            at += 1
