"""The worker job that reads a table's stored rows and writes them as Arrow files, to refresh its columnar copy.

The *columnar copy* is a column-oriented cache of a large table that analytical queries read. It identifies each row by
a *fingerprint*, a hash of the row's key and its version's timestamp. The job outputs the rows that were written since
the last refresh in full, and only the fingerprints of the older rows. A cached row whose fingerprint is absent has been
deleted or updated. This works however old the cache is, even after the tombstones have been garbage-collected.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from shardforge import limits
from shardforge.sql.bulk.messages import FINGERPRINT, ColumnsRequest, Gathered
from shardforge.sql.bulk.stored import stored_rows
from shardforge.sql.catalog.missing import missing_values
from shardforge.storage.rows.rowblocks import matrix_of
from shardforge.storage.rows.rowcolumns import OutOfRangeError, RowColumns
from shardforge.storage.rows.versions import Seen

FILE_ROWS: Final = limits.declare(__name__, "FILE_ROWS", 1 << 17, small=16)
FILE_BYTES: Final = 32 << 20
"""The row and byte limits of one file. The node loads each file while the next one is produced."""
KEPT_ROWS: Final = limits.declare(__name__, "KEPT_ROWS", 1 << 20, small=16)
"""The row limit of a file of fingerprints."""
_MIXERS: Final = (np.uint64(0xBF58_476D_1CE4_E5B9), np.uint64(0x94D0_49BB_1331_11EB))
"""The constants of SplitMix64."""

Words = npt.NDArray[np.uint64]


class Columns:
    """Converts stored rows to Arrow files."""

    def __init__(self, request: ColumnsRequest) -> None:
        table = request.table
        self._request = request
        self._reader = RowColumns(table.layouts, request.columns, missing_values(table))
        self._names = [*(f"c{column}" for column in request.columns), FINGERPRINT]
        self._stored = stored_rows(request.copies, table, request.timestamp, request.spans)
        self._files = 0
        self._newest = 0

    def gather(self) -> Gathered:
        """Continue reading until a file is full or the rows end."""
        added: list[pa.RecordBatch] = []
        unchanged: list[pa.RecordBatch] = []
        done = True
        for stored in self._stored:
            self._newest = max(self._newest, stored.newest)
            if not len(stored.keys):
                continue
            try:
                self._take(stored, added, unchanged)
            except OutOfRangeError as error:
                return Gathered(unfit=error.column)
            rows, size = sum(map(len, added)), sum(batch.nbytes for batch in added)
            if rows >= FILE_ROWS or size >= FILE_BYTES or sum(map(len, unchanged)) >= KEPT_ROWS:
                done = False
                break
        return Gathered(self._written(added), self._written(unchanged), self._newest, done)

    def _take(self, stored: Seen, added: list[pa.RecordBatch], kept: list[pa.RecordBatch]) -> None:
        hashes, rows = fingerprints(stored.keys, stored.timestamps), stored.rows
        is_new = stored.timestamps > np.uint64(self._request.since)
        if not is_new.all():
            kept.append(pa.record_batch([pa.array(hashes[~is_new])], [FINGERPRINT]))
            hashes, rows = hashes[is_new], rows.taken(np.flatnonzero(is_new))
        if len(hashes):
            added.append(pa.record_batch([*self._reader.read(rows), pa.array(hashes)], self._names))

    def _written(self, batches: list[pa.RecordBatch]) -> str:
        if not batches:
            return ""
        self._files += 1
        path = str(Path(self._request.folder) / f"{self._files}.arrow")
        with pa.ipc.new_file(path, batches[0].schema) as file:
            for batch in batches:
                file.write_batch(batch)
        return path

    def close(self) -> None:
        """Close the shard checkpoints."""
        self._stored.close()


def fingerprints(keys: pa.Array, timestamps: Words) -> Words:
    """Hash each key together with its timestamp. A hash does not depend on the other keys in the batch."""
    hashes = _mixed(timestamps.copy())
    matrix = matrix_of(keys)
    if matrix is not None:
        return _hashed(hashes, matrix)
    _, offsets, data = keys.buffers()
    starts = np.frombuffer(offsets, np.int32)[keys.offset : keys.offset + len(keys) + 1]
    lengths, key_bytes = np.diff(starts), np.frombuffer(data, np.uint8)
    for length in np.unique(lengths).tolist():
        positions = np.flatnonzero(lengths == length)
        hashes[positions] = _hashed(
            hashes[positions], np.lib.stride_tricks.sliding_window_view(key_bytes, length)[starts[positions]]
        )
    return hashes


def _hashed(seeds: Words, keys: npt.NDArray[np.uint8]) -> Words:
    """Mix equal-length keys into the seeds. No key is a prefix of another, so zero-padding the last word is safe."""
    count, length = keys.shape
    words = np.zeros((count, -(-length // 8)), "<u8")
    words.view(np.uint8)[:, :length] = keys
    for word in words.T:
        seeds ^= word
        _mixed(seeds)
    return seeds


def _mixed(words: Words) -> Words:
    words ^= words >> np.uint64(30)
    words *= _MIXERS[0]
    words ^= words >> np.uint64(27)
    words *= _MIXERS[1]
    words ^= words >> np.uint64(31)
    return words
