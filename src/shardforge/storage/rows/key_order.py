"""Sorts many binary keys with vectorized operations. PURE.

If the keys have equal lengths and differ in only a few byte positions, those bytes are packed into 64-bit integers,
which sort faster than byte strings.
"""

from __future__ import annotations

from typing import Final

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from shardforge.storage.rows.rowblocks import matrix_of

WORDS_MAX: Final = 3
"""Keys that differ in more than this many 8-byte words are compared as byte strings."""
_WORD: Final = 8


def order_of(keys: pa.Array) -> npt.NDArray[np.int64] | None:
    """Return the indexes that sort the keys, or None if they are already in strictly ascending order."""
    if len(keys) < 2 or pc.all(pc.less(keys[:-1], keys[1:])).as_py():
        return None
    words = _words(keys)
    if words is None:
        return pc.array_sort_indices(keys).to_numpy().astype(np.int64)  # type: ignore[no-any-return]
    return np.argsort(words[0]) if len(words) == 1 else np.lexsort(words[::-1])


def _words(keys: pa.Array) -> list[npt.NDArray[np.uint64]] | None:
    """Pack the keys into integer words that sort the same way, most significant first. Return None if impractical.

    Most bytes are the same in all keys of an index, such as its prefix and the high bytes of small numbers.
    """
    matrix = matrix_of(keys)
    if matrix is None:
        return None
    differing = np.flatnonzero(matrix.min(axis=0) != matrix.max(axis=0))
    if not 0 < len(differing) <= _WORD * WORDS_MAX:
        return None
    count = -(-len(differing) // _WORD)
    packed = np.zeros((len(keys), count * _WORD), np.uint8)
    for index, column in enumerate(differing.tolist()):
        packed[:, index] = matrix[:, column]
    return list(packed.view(">u8").astype(np.uint64).T)
