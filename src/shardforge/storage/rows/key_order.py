"""The order of many keys. PURE."""

from __future__ import annotations

from typing import Final

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from shardforge.storage.rows.rowblocks import matrix_of

WORDS_MAX: Final = 3
"""Keys that differ in more bytes are compared as they are."""
_WORD: Final = 8


def order_of(keys: pa.Array) -> npt.NDArray[np.int64] | None:
    """Where the keys are, from the smallest to the largest; None: they are in order, and none comes again."""
    if len(keys) < 2 or pc.all(pc.less(keys[:-1], keys[1:])).as_py():
        return None
    words = _words(keys)
    if words is None:
        return pc.array_sort_indices(keys).to_numpy().astype(np.int64)  # type: ignore[no-any-return]
    return np.argsort(words[0]) if len(words) == 1 else np.lexsort(words[::-1])


def _words(keys: pa.Array) -> list[npt.NDArray[np.uint64]] | None:
    """Numbers that have the order of the keys, the first one counting most; None where it would be many.

    Most bytes of an index's keys are the same in all: its place, and the upper bytes of small numbers.
    """
    matrix = matrix_of(keys)
    if matrix is None:
        return None
    differing = np.flatnonzero(matrix.min(axis=0) != matrix.max(axis=0))
    if not 0 < len(differing) <= _WORD * WORDS_MAX:
        return None
    count = -(-len(differing) // _WORD)
    packed = np.zeros((len(keys), count * _WORD), np.uint8)
    for place, column in enumerate(differing.tolist()):
        packed[:, place] = matrix[:, column]
    return list(packed.view(">u8").astype(np.uint64).T)
