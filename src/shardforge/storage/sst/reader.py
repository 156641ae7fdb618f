"""Reads RocksDB's SST files directly, many blocks at a time.

RocksDB returns one pair per call, which costs Python about a microsecond each. This reader supports only the usual
format, and verifies every checksum. Anything unusual or corrupt is left to RocksDB, which reports the actual error.

Source: RocksDB's wiki, "Rocksdb BlockBasedTable Format", and table/format.cc of RocksDB 9, at format version 5.
"""

from __future__ import annotations

import mmap
import struct
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import pyarrow as pa
from xxhash import xxh3_64_intdigest

from shardforge.storage.sst.pairs import Pairs, UnsupportedFormatError, pairs_in

_FOOTER_BYTES: Final = 53
_TAIL: Final = struct.pack("<IQ", 5, 0x88E2_41B7_85F4_CFF7)
"""The format version and magic number at the end of the file."""
_XXH3: Final = 4
_CHECKSUM_MULTIPLIER: Final = 0x6B90_83D9
"""The multiplier with which a block's compression type is mixed into its checksum."""
_TRAILER: Final = struct.Struct("<BI")
"""A block's trailer: its compression type and its checksum."""
_KEY_TRAILER: Final = 8
"""The size of the trailer after each key in a block, which holds the entry's type and sequence number."""
_PUT: Final = 1
_MAX_KEY: Final = b"\xff\xff"
_SNAPPY: Final = 1
_CODECS: Final = {_SNAPPY: "snappy", 4: "lz4_raw", 7: "zstd"}
_BLOCKS_AT_ONCE: Final = 512
"""Number of 16 KB blocks to read at once. With fewer, this is barely faster than reading pair by pair."""
_BYTES_PER_READ: Final = 4 << 20
"""Limits the number of blocks read at once when values are large."""

_INDEX: Final = {  # the supported index: full keys, and handles without a length prefix
    b"rocksdb.index.key.is.user.key": b"\x01",
    b"rocksdb.index.value.is.delta.encoded": b"\x01",
}
_INDEX_KIND: Final = b"rocksdb.block.based.table.index.type"
_ONE_LEVEL: Final = struct.pack("<I", 0)
_TWO_LEVELS: Final = struct.pack("<I", 2)


class _BlockHandle(NamedTuple):
    """The offset and size of a block, which RocksDB calls a block handle."""

    start: int
    size: int


class Table:
    """One memory-mapped SST file."""

    def __init__(self, path: Path) -> None:
        """Map the file, and read its footer. Raises UnsupportedFormatError."""
        try:
            with path.open("rb") as file:
                self._file = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        except (OSError, ValueError) as error:
            raise UnsupportedFormatError from error
        footer = self._file[-_FOOTER_BYTES:]
        if footer[0] != _XXH3 or not footer.endswith(_TAIL):
            raise UnsupportedFormatError
        self._meta, at = _place(footer, 1)
        self._index, _ = _place(footer, at)
        self._parts = {key: _place(value, 0)[0] for key, value in _entries(self._block(self._meta))}

    def properties(self) -> dict[bytes, bytes]:
        """Return the file's properties."""
        return dict(_entries(self._block(self._parts[b"rocksdb.properties"])))

    def removed(self) -> list[tuple[bytes, bytes]]:
        """Return the spans of the file's range tombstones."""
        handle = self._parts.get(b"rocksdb.range_del")
        return [] if handle is None else [(key[:-8], end) for key, end in _entries(self._block(handle))]

    def pairs(self, start: bytes, end: bytes) -> Iterator[Pairs]:
        """Iterate over the entries with start <= key < end. Raises UnsupportedFormatError."""
        lasts, handles = self._indexed_blocks(start, end)
        at, stop = bisect_left(lasts, start), bisect_left(lasts, end) + 1
        while at < min(stop, len(handles)):
            batch = handles[at : min(stop, at + _BLOCKS_AT_ONCE)]
            until = batch[0].start + _BYTES_PER_READ
            blocks = list(self._blocks([handle for handle in batch if handle is batch[0] or handle.start < until]))
            found = pairs_in(blocks)
            first = found.below(start) if at == 0 or lasts[at - 1] < start else 0
            at += len(blocks)
            last = found.below(end) if at >= stop - 1 else len(found.keys)
            if first < last:
                yield found.part(first, last)

    def block_sizes(self, start: bytes, end: bytes) -> list[tuple[bytes, int]]:
        """Return an upper key bound and the stored size for each block that may overlap a span."""
        lasts, handles = self._indexed_blocks(start, end)
        wanted = slice(bisect_left(lasts, start), bisect_left(lasts, end) + 1)
        return [(last, handle.size) for last, handle in zip(lasts[wanted], handles[wanted], strict=True)]

    def data_bytes(self) -> tuple[int, int]:
        """Return the total size of all keys and values, and the size of their blocks in the file."""
        properties = self.properties()
        keys, values, count, stored = (
            _number(properties[b"rocksdb." + name], 0)[0]
            for name in (b"raw.key.size", b"raw.value.size", b"num.entries", b"data.size")
        )
        return keys - _KEY_TRAILER * count + values, stored

    def blocks(self) -> list[tuple[bytes, _BlockHandle]]:
        """Return an upper key bound and the location for each data block. Raises UnsupportedFormatError."""
        return list(zip(*self._indexed_blocks(b"", _MAX_KEY), strict=True))

    def pair_sizes(self, handles: Sequence[_BlockHandle]) -> Iterator[tuple[bytes, int]]:
        """Iterate over the key and size of each put in the given blocks. Raises UnsupportedFormatError."""
        for block in self._blocks(handles):
            for key, value in _entries(block):
                if key[-_KEY_TRAILER] == _PUT:
                    yield key[:-_KEY_TRAILER], len(key) - _KEY_TRAILER + len(value)

    def check(self) -> None:
        """Verify the checksums of all blocks, and that the blocks cover the whole file.

        Raises UnsupportedFormatError.
        """
        kind = self.properties().get(_INDEX_KIND)
        handles = [self._meta, self._index, *self._parts.values()]
        for name, handle in self._parts.items():
            if name.startswith(b"partitionedfilter."):
                handles += _decode_index(self._block(handle))[1]
        index_handles = _decode_index(self._block(self._index))[1]
        handles += index_handles
        if kind == _TWO_LEVELS:
            handles += [handle for block in self._blocks(index_handles) for handle in _decode_index(block)[1]]
        data, at = memoryview(self._file), 0
        for start, size in sorted(set(handles)):
            compression, stored = _TRAILER.unpack_from(data, start + size)
            if start != at or _checksum(data[start : start + size], compression) != stored:
                raise UnsupportedFormatError
            at = start + size + _TRAILER.size
        if at != len(data) - _FOOTER_BYTES:
            raise UnsupportedFormatError

    def _indexed_blocks(self, start: bytes, end: bytes) -> tuple[list[bytes], list[_BlockHandle]]:
        """Like `_decode_index`, for at least the blocks that may overlap a span. Raises UnsupportedFormatError."""
        kept = self.properties()
        if any(kept.get(name) != value for name, value in _INDEX.items()) or b"rocksdb.compression_dict" in self._parts:
            raise UnsupportedFormatError
        kind = kept.get(_INDEX_KIND)
        lasts, handles = _decode_index(self._block(self._index))
        if kind == _ONE_LEVEL:
            return lasts, handles
        if kind != _TWO_LEVELS:
            raise UnsupportedFormatError
        wanted = handles[bisect_left(lasts, start) : bisect_left(lasts, end) + 1]
        parts = [_decode_index(block) for block in self._blocks(wanted)]
        return [last for some, _ in parts for last in some], [handle for _, some in parts for handle in some]

    def _block(self, place: _BlockHandle) -> bytes:
        return next(self._blocks([place]))

    def _blocks(self, places: Sequence[_BlockHandle]) -> Iterator[bytes]:
        """Read, verify and decompress blocks. Raises UnsupportedFormatError."""
        data = memoryview(self._file)
        for start, size in places:
            end = start + size
            kind, stored = _TRAILER.unpack_from(data, end)
            if _checksum(data[start:end], kind) != stored:
                raise UnsupportedFormatError
            yield self._decompress(start, end, kind)

    def _decompress(self, start: int, end: int, kind: int) -> bytes:
        if not kind:
            return self._file[start:end]
        if kind not in _CODECS:
            raise UnsupportedFormatError
        size, behind = _number(self._file, start)
        packed = memoryview(self._file)[start if kind == _SNAPPY else behind : end]  # Snappy's format includes the size
        data: bytes = pa.Codec(_CODECS[kind]).decompress(packed, size, asbytes=True)
        return data


def _checksum(block: bytes | memoryview, kind: int) -> int:
    return (xxh3_64_intdigest(block) ^ kind * _CHECKSUM_MULTIPLIER) & 0xFFFF_FFFF


def _number(data: bytes | mmap.mmap, at: int) -> tuple[int, int]:
    """Decode a varint, and return it with its end offset."""
    found = shift = 0
    while (byte := data[at]) > 0x7F:
        found |= (byte & 0x7F) << shift
        at, shift = at + 1, shift + 7
    return found | byte << shift, at + 1


def _place(data: bytes, at: int) -> tuple[_BlockHandle, int]:
    start, at = _number(data, at)
    size, at = _number(data, at)
    return _BlockHandle(start, size), at


def _entries(block: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Iterate over the entries of a small block."""
    end = len(block) - 4 - 4 * int.from_bytes(block[-4:], "little")
    at, key = 0, b""
    while at < end:
        shared, at = _number(block, at)
        length, at = _number(block, at)
        size, at = _number(block, at)
        value = at + length
        key = key[:shared] + block[at:value]
        at = value + size
        yield key, block[value:at]


def _decode_index(block: bytes) -> tuple[list[bytes], list[_BlockHandle]]:
    """Decode an index block into an upper key bound and a location for each data block.

    A block's keys are at most its bound, and the keys of all later blocks exceed that bound.
    """
    end = len(block) - 4 - 4 * int.from_bytes(block[-4:], "little")
    at, lasts, handles = 0, [], []
    while at < end:
        shared, at = _number(block, at)
        if shared:
            raise UnsupportedFormatError
        length, at = _number(block, at)
        lasts.append(block[at : at + length])
        handle, at = _place(block, at + length)
        handles.append(handle)
    return lasts, handles
