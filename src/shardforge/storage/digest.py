"""Computes a digest of an engine's key-value pairs, so that replicas can be compared.

The digest does not depend on how the pairs are laid out in files and blocks. Four streams are hashed separately: the
keys, the values, and the lengths of each. A columnar block can therefore be hashed without a loop over its pairs. The
hash is 128-bit XXH3, which detects accidental differences but is not cryptographically secure.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from xxhash import xxh3_128

from shardforge.storage.engine import Pair
from shardforge.storage.mvcc import NOTES

if TYPE_CHECKING:
    from shardforge.storage.sst.pairs import Pairs

_VERSIONS: Final = b"v"
_END: Final = b"\xff"
_BATCH_PAIRS: Final = 4096


class Summary(NamedTuple):
    """The digest of a set of pairs, their count, and their total size in bytes."""

    digest: str
    pairs: int
    size: int


class Digester:
    """Accumulates the digest of pairs, which must be added in key order."""

    def __init__(self) -> None:
        self._keys, self._key_lengths = xxh3_128(), xxh3_128()
        self._values, self._value_lengths = xxh3_128(), xxh3_128()
        self._pairs = self._size = 0

    def add(self, pairs: Sequence[Pair]) -> None:
        """Add pairs to the digest."""
        for side, (stream, lengths) in enumerate(
            ((self._keys, self._key_lengths), (self._values, self._value_lengths))
        ):
            parts = [pair[side] for pair in pairs]
            stream.update(joined := b"".join(parts))
            lengths.update(struct.pack(f"<{len(parts)}i", *map(len, parts)))
            self._size += len(joined)
        self._pairs += len(pairs)

    def add_columns(self, pairs: Pairs) -> None:
        """Add pairs in columnar form to the digest."""
        import numpy as np

        from shardforge.storage.rows.rowblocks import bytes_at

        rows = pairs.values
        values = bytes_at(rows.data, rows.starts, rows.ends - rows.starts)
        for column, stream, lengths in (
            (pairs.keys, self._keys, self._key_lengths),
            (values, self._values, self._value_lengths),
        ):
            _, offsets, data = column.buffers()
            starts = np.frombuffer(offsets, np.int32)[column.offset : column.offset + len(column) + 1]
            first, end = int(starts[0]), int(starts[-1])
            if end > first:
                stream.update(memoryview(data)[first:end])
            lengths.update(np.diff(starts).astype("<i4").tobytes())
            self._size += end - first
        self._pairs += len(pairs.keys)

    def summary(self) -> Summary:
        """Return the summary of all pairs added so far."""
        streams = self._keys, self._key_lengths, self._values, self._value_lengths
        return Summary(xxh3_128(b"".join(one.digest() for one in streams)).hexdigest(), self._pairs, self._size)


def replicated(pairs: Sequence[Pair]) -> list[Pair]:
    """Filter out the change notes, which differ between replicas."""
    return [pair for pair in pairs if not NOTES[0] <= pair[0] < NOTES[1]]


def summarize_checkpoint(path: Path) -> Summary:
    """Summarize an engine's checkpoint by reading its files' blocks directly. Blocks. Raises StorageError."""
    from shardforge.storage.rocksdb.checkpoints import open_copy
    from shardforge.storage.sst.long_scans import pairs_between

    copy, digester = open_copy(path), Digester()
    try:
        # The keys before the versions are read through the engine, which alone can resolve values stored in pieces.
        for pairs in copy.engine.batches(b"", _VERSIONS, _BATCH_PAIRS):
            digester.add(replicated(pairs))
        for columns in pairs_between(copy, _VERSIONS, _END, _BATCH_PAIRS):
            digester.add_columns(columns)
    finally:
        copy.engine.close()
    return digester.summary()
