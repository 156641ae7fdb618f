"""Splits Arrow record batches by the size of their values, because a row count alone does not bound memory."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

BATCH_ROWS: Final = 10_000
BATCH_BYTES: Final = 4 << 20
LISTS: Final = (pa.ListType, pa.LargeListType, pa.FixedSizeListType, pa.ListViewType, pa.LargeListViewType)
_SCALAR_BYTES: Final = 8
_PLAIN_BYTES: Final = (pa.string(), pa.large_string(), pa.binary(), pa.large_binary())
VIEWS: Final = (pa.string_view(), pa.binary_view())


def bounded(batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
    """Yield slices of at most BATCH_ROWS rows and BATCH_BYTES decoded bytes. A larger row gets its own slice."""
    for first in range(0, batch.num_rows, BATCH_ROWS):
        part = batch.slice(first, BATCH_ROWS)
        ends = np.cumsum(sum(map(_sizes, part.columns), np.zeros(part.num_rows, np.int64)))
        start = 0
        while start < part.num_rows:
            limit = BATCH_BYTES + (ends[start - 1] if start else 0)
            stop = max(start + 1, int(np.searchsorted(ends, limit, "right")))
            yield part.slice(start, stop - start)
            start = stop


def _sizes(array: pa.Array) -> npt.NDArray[np.int64]:
    """Return the decoded size of each value. `nbytes` would count a dictionary entry or a run only once."""
    found = array.type
    if isinstance(found, pa.BaseExtensionType):
        return _sizes(array.storage)
    if types.is_dictionary(found):
        return _numbers(pa.array(_sizes(array.dictionary)).take(array.indices))
    if types.is_run_end_encoded(found):
        runs = np.searchsorted(_numbers(array.run_ends), np.arange(len(array)) + array.offset, "right")
        return np.asarray(_sizes(array.values)[runs], np.int64)
    if isinstance(found, LISTS):
        before = np.concatenate(([0], np.cumsum(_sizes(array.flatten()) + _SCALAR_BYTES)))
        return np.diff(before[np.cumsum(_numbers(pc.list_value_length(array)))], prepend=0)
    if found in _PLAIN_BYTES:
        return _numbers(pc.binary_length(array))
    if found in VIEWS and len(
        array
    ):  # `binary_length` does not support Arrow's string and binary views. Each is four int32s, the first its length.
        views = np.frombuffer(array.buffers()[1], np.int32, 4 * len(array), 16 * array.offset)
        return np.maximum(views[::4].astype(np.int64), 0)
    return np.full(len(array), found.byte_width if types.is_fixed_size_binary(found) else _SCALAR_BYTES, np.int64)


def _numbers(array: pa.Array) -> npt.NDArray[np.int64]:
    return np.asarray(array.fill_null(0), np.int64)
