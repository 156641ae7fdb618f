"""Represents consecutive engine pairs as columns, and decodes blocks of SST files into that form. PURE.

A block stores its pairs sequentially. Each key omits the prefix that it shares with the previous key, except at
*restart points*, which occur every sixteenth pair. The decoder is vectorized across the restart intervals of many
blocks: each step decodes one pair from every interval.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from shardforge.storage.engine import Pair
from shardforge.storage.rows.rowblocks import Mask, Rows, binary, of_matrix, rows_of

_KEY_BYTES_MAX: Final = 512
_PADDING: Final = _KEY_BYTES_MAX + 8
"""Zero padding after the last block. It is decoded like a pair, so it must cover a header and the longest key."""
_TRAILER: Final = 8
"""The size of the trailer after each key in a block, which holds the entry's type and sequence number."""
_PUT: Final = 1
_HASHED: Final = 1 << 31
"""This bit is set in the restart count if the block has a hash index."""
_LONG_HEAD: Final = np.uint64(0x80_80_80)
_FIRST_BYTES: Final = np.tri(_KEY_BYTES_MAX + 1, _KEY_BYTES_MAX, -1, np.uint8).view(np.uint64) * np.uint64(0xFF)
"""Row n is a mask, in 64-bit words, whose first n bytes are set."""

Places = npt.NDArray[np.int64]


class UnsupportedFormatError(Exception):
    """A file has a format that only RocksDB itself can read."""


class Pairs(NamedTuple):
    """Engine pairs in key order, in columnar form."""

    keys: pa.Array
    """An Arrow binary array."""
    values: Rows
    plain: bool = True
    """Whether all entries are puts, with no deletions."""

    def part(self, start: int, end: int) -> Pairs:
        """Return a contiguous slice of the pairs."""
        return self._replace(keys=self.keys[start:end], values=self.values.part(start, end))

    def below(self, key: bytes) -> int:
        """Return the number of pairs whose keys are smaller than `key`."""
        return bisect_left(self.keys, key, key=lambda stored: stored.as_py())


def pairs_of(pairs: Sequence[Pair]) -> Pairs:
    """Convert pairs to columns."""
    keys, values = zip(*pairs, strict=True)
    return Pairs(binary(keys), rows_of(values))


def pairs_in(blocks: Sequence[bytes]) -> Pairs:
    """Decode the pairs of consecutive blocks. Raises UnsupportedFormatError."""
    data = np.frombuffer(b"".join([*blocks, bytes(_PADDING)]), np.uint8)
    ends = np.cumsum(np.fromiter(map(len, blocks), np.int64, len(blocks)))
    starts, limits = _restart_intervals(data, ends)
    padding_at = int(ends[-1])  # finished intervals point here, since zeros decode as an empty pair
    steps: list[tuple[Mask, Places, Places, Places, Places, Places]] = []
    at = starts
    while (active := at < limits).any():
        at = np.where(active, at, padding_at)
        shared, length, size, key = _entry_headers(data, at)
        value = key + length
        steps.append((active, shared, length, key, value, size))
        at = value + size
    if steps[0][1].any():
        raise UnsupportedFormatError
    indexes = np.flatnonzero(np.stack([step[0] for step in steps], axis=1))
    begins, sizes, lengths = (
        np.stack(found, axis=1).take(indexes)
        for found in (
            [value for _, _, _, _, value, _ in steps],
            [size for _, _, _, _, _, size in steps],
            [shared + length for _, shared, length, _, _, _ in steps],
        )
    )
    keys, plain = _keys(data, [(shared, key) for _, shared, _, key, _, _ in steps], indexes, lengths)
    return Pairs(keys, Rows(data, begins, begins + sizes), plain)


def _gathered(data: npt.NDArray[np.uint8], kind: str, at: Places) -> npt.NDArray[Any]:
    size = np.dtype(kind).itemsize
    return np.asarray(np.ndarray((len(data) - size + 1,), kind, data, strides=(1,))[at])


def _restart_intervals(data: npt.NDArray[np.uint8], ends: Places) -> tuple[Places, Places]:
    """Return the start and end offsets of each restart interval."""
    counts = _gathered(data, "<u4", ends - 4).astype(np.int64)
    if (counts >= _HASHED).any() or not counts.all():
        raise UnsupportedFormatError
    limits = ends - 4 - 4 * counts
    last = np.cumsum(counts)
    places = np.arange(last[-1]) - np.repeat(last - counts, counts)
    blocks = np.repeat(np.concatenate((np.zeros(1, np.int64), ends[:-1])), counts)
    starts = blocks + _gathered(data, "<u4", np.repeat(limits, counts) + 4 * places)
    until = np.append(starts[1:], 0)
    until[last - 1] = limits
    return starts, until


def _entry_headers(data: npt.NDArray[np.uint8], at: Places) -> tuple[Places, Places, Places, Places]:
    """Decode entry headers: the shared key length, unshared key length, value length, and offset of the key bytes."""
    head = _gathered(data, "<u8", at)
    if not (head & _LONG_HEAD).any():
        low = np.uint64(0x7F)
        found = [(head >> np.uint64(shift) & low).astype(np.int64) for shift in (0, 8, 16)]
        return found[0], found[1], found[2], at + 3
    found = []
    for _ in range(3):
        number, shift, more = np.zeros(len(at), np.int64), 0, np.ones(len(at), np.bool_)
        while more.any():
            byte = np.where(more, data[at], 0).astype(np.int64)
            number |= (byte & 0x7F) << shift
            at, more, shift = at + more, byte > 0x7F, shift + 7
        found.append(number)
    return found[0], found[1], found[2], at


def _keys(
    data: npt.NDArray[np.uint8], steps: Sequence[tuple[Places, Places]], indexes: Places, lengths: Places
) -> tuple[pa.Array, bool]:
    """Return the keys without their trailers, and whether all entries are puts."""
    width = int(lengths.max())
    if width > _KEY_BYTES_MAX:
        raise UnsupportedFormatError
    words = -(-width // 8)
    full_keys: list[npt.NDArray[np.uint64]] = []
    first_bytes = np.ascontiguousarray(_FIRST_BYTES[:, :words])
    for shared, key in steps:
        # Read from `shared` bytes before the key's suffix, and then overwrite those bytes with the previous key's.
        found = _gathered(data, f"V{8 * words}", key - shared).view(np.uint64).reshape(-1, words)
        if full_keys:
            found ^= (found ^ full_keys[-1]) & first_bytes.take(shared, axis=0)
        full_keys.append(found)
    matrix = np.stack(full_keys, axis=1).reshape(-1, words).take(indexes, axis=0).view(np.uint8)[:, :width]
    if (lengths == width).all():
        return of_matrix(matrix[:, :-_TRAILER]), bool((matrix[:, -_TRAILER] == _PUT).all())
    kinds = matrix[np.arange(len(matrix)), lengths - _TRAILER]
    lengths -= _TRAILER
    offsets = np.zeros(len(lengths) + 1, np.int32)
    np.cumsum(lengths, out=offsets[1:])
    buffer = pa.py_buffer(matrix[np.arange(width) < lengths[:, None]])
    keys = pa.Array.from_buffers(pa.binary(), len(lengths), [None, pa.py_buffer(offsets), buffer])
    return keys, bool((kinds == _PUT).all())
