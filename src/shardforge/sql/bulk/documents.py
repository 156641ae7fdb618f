"""Converts a column of JSON texts to stored jsonb, as a fast path for bulk COPY (`texts`). PURE.

The general path, jsonb's input function, builds a tree with one Python call per number and object, and serializing it
takes another call per value. Here, C code parses and serializes all values. Python handles only the keys of each
object, whose order it caches, and numbers with a fraction. A text that repeats within a block is parsed once. Invalid
and unusual texts are left to the general path.
"""

from __future__ import annotations

import json
from functools import lru_cache
from typing import Any, Final, NoReturn

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from shardforge.errors import DatabaseError
from shardforge.sql.types.json.codecs import json_number
from shardforge.sql.types.json.long_trees import json_key_order
from shardforge.storage.rows.rowblocks import binary
from shardforge.storage.rows.valuecodec import LARGE_JSON

_UNSAFE_ESCAPE: Final = r"\\u(0000|[dD][89a-fA-F])"
"""Escapes for NUL and for surrogates. Python's parser accepts NUL and lone surrogates, which a text cannot contain."""
_KEYS_MAX: Final = 64
"""The key order of larger objects is not cached."""
_LEVELS_MAX: Final = 500
"""Deeper documents are left to the type's input function, because the C parser accepts far deeper nesting."""
_BLANKS: Final = " \t\n\r"


def _order_of(keys: tuple[str, ...]) -> tuple[str, ...] | None:
    """Return the keys in jsonb order, or None if they already are."""
    ordered = tuple(sorted(keys, key=json_key_order))
    return None if ordered == keys else ordered


_cached_order: Final = lru_cache(maxsize=1 << 12)(_order_of)


def _ordered(members: dict[str, Any]) -> dict[str, Any]:
    keys = tuple(members)
    order = _cached_order(keys) if len(keys) <= _KEYS_MAX else _order_of(keys)
    return members if order is None else {key: members[key] for key in order}


@lru_cache(maxsize=1 << 12)
def _fraction(text: str) -> msgspec.Raw:
    return msgspec.Raw(str(json_number(text)).encode())


def _refuse(name: str) -> NoReturn:
    raise ValueError(name)


_read: Final = json.JSONDecoder(object_hook=_ordered, parse_float=_fraction, parse_constant=_refuse).raw_decode
_write: Final = msgspec.json.Encoder().encode


def stored_documents(texts: pa.Array) -> tuple[pa.Array, pa.Array]:
    """Return the stored form of each text, and a mask of the texts that need the type's input function instead.

    The stored form of those texts is empty, as is that of NULL.
    """
    coded = pc.utf8_trim(texts, _BLANKS).dictionary_encode(null_encoding="encode")
    known = coded.dictionary
    odd = pc.or_(pc.match_substring_regex(known, _UNSAFE_ESCAPE), pc.greater(pc.binary_length(known), LARGE_JSON))
    stored = binary([b"" if text is None else _stored(text) for text in pc.if_else(odd, None, known).to_pylist()])
    found = stored.take(coded.indices)
    return found, pc.and_(pc.equal(pc.binary_length(found), 0), texts.is_valid())


def _is_deep(tree: Any, text: str) -> bool:
    if len(text) <= 2 * _LEVELS_MAX or text.count("[") + text.count("{") <= _LEVELS_MAX:
        return False
    level = [tree] if type(tree) in (dict, list) else []
    for _ in range(_LEVELS_MAX):
        members = (member for one in level for member in (one.values() if type(one) is dict else one))
        level = [member for member in members if type(member) in (dict, list)]
        if not level:
            return False
    return True


def _stored(text: str) -> bytes:
    try:
        tree, end = _read(text)
        return _write(tree) if end == len(text) and not _is_deep(tree, text) else b""
    except ValueError, RecursionError, DatabaseError:
        return b""
