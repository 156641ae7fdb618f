"""Computes the sort keys of a whole Arrow text column, with the same results as `orders.text_key`. PURE."""

from __future__ import annotations

from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from shardforge.sql.types.collation.orders import text_key
from shardforge.sql.types.collation.weights import COUNTS, LEAST, OVERLOOKING, SEPARATOR, WEIGHTS, weights

# Convert constants once: Arrow takes longer to convert one Python value than to process a thousand of its own.
_COUNTS: Final = pa.array(COUNTS)
_LENGTH_LIMIT, _FALSE = pa.scalar(len(COUNTS), pa.int32()), pa.scalar(False)
_SEPARATOR, _EMPTY = pa.scalar(SEPARATOR), pa.scalar(b"")


def column_keys(texts: pa.Array, order: str) -> pa.Array:
    """The key of each text, and NULL for NULL."""
    texts = texts.cast(pa.string())
    if order != WEIGHTS:
        return _keys_per_value(texts, order)
    is_plain = pc.and_(pc.string_is_ascii(texts), pc.less(pc.binary_length(texts), _LENGTH_LIMIT)).fill_null(_FALSE)
    if not is_plain.false_count:
        return _ascii_keys(texts)
    others = pc.invert(is_plain)
    plain = _ascii_keys(pc.if_else(is_plain, texts, ""))
    return pc.replace_with_mask(plain, others, _keys_per_value(texts.filter(others), order))


def _keys_per_value(texts: pa.Array, order: str) -> pa.Array:
    encoded = texts.dictionary_encode()
    return pa.array(map(text_key(order), encoded.dictionary.to_pylist()), pa.binary()).take(encoded.indices)


def _ascii_keys(texts: pa.Array) -> pa.Array:
    """Compute the keys of ASCII texts. Each level is a single translation of the bytes of all texts."""
    table, (_, ends, data_buffer) = weights(), texts.buffers()
    offsets = np.frombuffer(ends, np.int32, len(texts) + 1, 4 * texts.offset)
    data, offsets = data_buffer[offsets[0] : offsets[-1]].to_pybytes(), offsets - offsets[0]
    signs = np.flatnonzero(np.frombuffer(data.translate(table.letters), np.uint8) == 0)
    without_signs = offsets - signs.searchsorted(offsets)
    ignored = _ignored_accents(np.frombuffer(data.translate(table.kinds), np.uint8), offsets)
    cases = pc.ascii_rtrim(_cut(data.translate(table.cases, table.signs), without_signs).view(pa.string()), LEAST)
    letters = np.diff(without_signs)
    return pc.binary_join_element_wise(
        _cut(data.translate(table.letters, table.signs), without_signs),
        _SEPARATOR,
        _COUNTS.take(letters - ignored),
        cases.view(pa.binary()),
        _COUNTS.take(letters - pc.binary_length(cases).to_numpy()),
        _cut(data.translate(table.characters), offsets),
        _EMPTY,
    )


def _ignored_accents(kinds: Any, offsets: Any) -> Any:
    """Count, for each text, the accent weights that `strcoll` ignores (see `weights.OVERLOOKING`)."""
    found = [
        (kinds[:-2] == first) & (kinds[1:-1] == second) & (kinds[2:] == third) for first, second, third in OVERLOOKING
    ]
    starts = np.flatnonzero(np.logical_or(*found))
    return np.maximum(starts.searchsorted(offsets[1:] - 2) - starts.searchsorted(offsets[:-1]), 0)


def _cut(data: bytes, offsets: Any) -> pa.Array:
    buffers = [None, pa.py_buffer(offsets.astype(np.int32)), pa.py_buffer(data)]
    return pa.Array.from_buffers(pa.binary(), len(offsets) - 1, buffers)
