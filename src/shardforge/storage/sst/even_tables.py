"""RocksDB's files of pairs that all have one size, made by whole columns.

The entries of an index on numbers and dates are such pairs, and so are rows without texts. RocksDB takes them one by
one, which is three times as long. `tables` says where its format is described. Between two restarts a key leaves out
what all keys at hand begin with, and not all that it has in common with the last one: so these are of one size, too.
"""

from __future__ import annotations

import secrets
import struct
from functools import cache
from pathlib import Path
from string import ascii_uppercase, digits
from tempfile import TemporaryDirectory
from typing import IO, Final

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from shardforge.storage.rows.rowblocks import matrix_of
from shardforge.storage.sst.reader import CODECS, FOOTER_BYTES, TAIL, XXH3, Table, trailer
from shardforge.storage.sst.writer import BLOCK_SIZE, TableWriter

_PUT: Final = bytes((1, 0, 0, 0, 0, 0, 0, 0))
_RESTART_ROWS: Final = 16
_BLOCKS_AT_ONCE: Final = 64
_LZ4: Final = 4
_SESSION: Final = b"rocksdb.creating.session.identity"
"""By this RocksDB tells the blocks of different files apart in its cache: each file must have one of its own."""
_LETTERS: Final = ascii_uppercase + digits

Matrix = npt.NDArray[np.uint8]


def write_even(path: Path, keys: pa.Array, values: pa.Array, around: tuple[bytes, bytes], size_max: int) -> int:
    """Make a file of ascending pairs, each key between two other strings, until it has about `size_max` bytes.

    Returns how many pairs it has; 0: they are not of one size, and nothing is written.
    """
    some_keys, some_values = matrix_of(keys), matrix_of(values)
    if some_keys is None or some_values is None:
        return 0
    with path.open("wb") as file:
        return _File(file, around).write(some_keys, some_values, size_max)


class _File:
    """A file under way."""

    def __init__(self, file: IO[bytes], around: tuple[bytes, bytes]) -> None:
        self._file = file
        self._before, self._behind = (np.frombuffer(part, np.uint8) for part in (around[0], around[1] + _PUT))
        self._size = 0
        self._index: list[tuple[bytes, bytes]] = []

    def write(self, keys: Matrix, values: Matrix, size_max: int) -> int:
        """All of the file; how many pairs it has."""
        width, value_width = keys.shape[1] + len(self._before) + len(self._behind), values.shape[1]
        restart_rows = min(max(BLOCK_SIZE // (width + value_width), 1), _RESTART_ROWS)
        rows = restart_rows * max(BLOCK_SIZE // (restart_rows * (width + value_width)), 1)
        done = 0
        while done < len(keys) and self._size < size_max:
            some = slice(done, done + rows * _BLOCKS_AT_ONCE)
            whole = np.empty((len(keys[some]), width), np.uint8)
            whole[:, : len(self._before)] = self._before
            whole[:, len(self._before) : -len(self._behind)] = keys[some]
            whole[:, -len(self._behind) :] = self._behind
            even = len(whole) // rows * rows
            if even:
                self._add(whole[:even], values[some][:even], rows, restart_rows)
            if even < len(whole):
                self._add(whole[even:], values[some][even:], len(whole) - even, 1)
            done += len(whole)
        self._finish(done, {b"rocksdb.raw.key.size": done * width, b"rocksdb.raw.value.size": done * value_width})
        return done

    def _add(self, keys: Matrix, values: Matrix, rows: int, restart_rows: int) -> None:
        """Some blocks of so many rows each."""
        differing = np.flatnonzero(keys[0] != keys[-1])
        packed = _packed(keys, values, int(differing[0]) if len(differing) else 0, restart_rows)
        size = packed.shape[1]
        restarts = _restarts(range(0, rows // restart_rows * size, size))
        blocks = [block.tobytes() + restarts for block in packed.reshape(len(keys) // rows, -1)]
        lasts = keys[rows - 1 :: rows, : -len(_PUT)]
        self._index += zip((last.tobytes() for last in lasts), self._written(blocks), strict=True)

    def _written(self, blocks: list[bytes], *, packed: bool = True) -> list[bytes]:
        """Write blocks; the place of each."""
        codec, places = pa.Codec(CODECS[_LZ4]), []
        for block in blocks:
            small = _number(len(block)) + codec.compress(block, asbytes=True) if packed else block
            kind = _LZ4 if len(small) < len(block) else 0
            stored = small if kind else block
            places.append(_number(self._size) + _number(len(stored)))
            self._size += self._file.write(stored + trailer(stored, kind))
        return places

    def _finish(self, count: int, figures: dict[bytes, int]) -> None:
        """Write what tells where the blocks are."""
        figures[b"rocksdb.num.entries"] = count
        figures[b"rocksdb.num.data.blocks"] = len(self._index)
        figures[b"rocksdb.data.size"] = figures[b"rocksdb.tail.start.offset"] = self._size
        entries = [b"\0" + _number(len(key)) + key + place for key, place in self._index]
        starts = np.cumsum([0, *map(len, entries)]).tolist()[:-1]
        [index] = self._written([b"".join(entries) + _restarts(starts)])
        figures[b"rocksdb.index.size"] = self._size - figures[b"rocksdb.data.size"]
        told = {**_usual_properties(), **{name: _number(figure) for name, figure in figures.items()}}
        told[_SESSION] = "".join(secrets.choice(_LETTERS) for _ in told[_SESSION]).encode()
        [properties] = self._written([_small_block(told)], packed=False)
        [meta] = self._written([_small_block({b"rocksdb.properties": properties})], packed=False)
        self._file.write((bytes([XXH3]) + meta + index).ljust(FOOTER_BYTES - len(TAIL), b"\0") + TAIL)


def _packed(keys: Matrix, values: Matrix, shared: int, restart_rows: int) -> Matrix:
    """Stretches of so many pairs, one a row: the first with its whole key, the others without what is shared."""
    size = _number(values.shape[1])
    heads = [np.frombuffer(_number(n) + _number(keys.shape[1] - n) + size, np.uint8) for n in (0, shared)]
    parts = []
    for places, head, start in ((slice(0, 1), heads[0], 0), (slice(1, None), heads[1], shared)):
        some_keys = keys.reshape(-1, restart_rows, keys.shape[1])[:, places, start:]
        some_values = values.reshape(-1, restart_rows, values.shape[1])[:, places]
        some_heads = np.broadcast_to(head, (*some_keys.shape[:2], len(head)))
        parts.append(np.concatenate((some_heads, some_keys, some_values), axis=2).reshape(len(some_keys), -1))
    return np.concatenate(parts, axis=1)


def _number(number: int) -> bytes:
    """In pieces of seven bits."""
    found = bytearray()
    while number > 0x7F:
        found.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*found, number])


def _restarts(starts: range | list[int]) -> bytes:
    return struct.pack(f"<{len(starts) + 1}I", *starts, len(starts))


def _small_block(pairs: dict[bytes, bytes]) -> bytes:
    entries = [b"\0" + _number(len(key)) + _number(len(value)) + key + value for key, value in sorted(pairs.items())]
    return b"".join(entries) + _restarts([0])


@cache
def _usual_properties() -> dict[bytes, bytes]:
    """What RocksDB itself notes in such a file; its figures are another one's."""
    with TemporaryDirectory() as folder:
        path = Path(folder, "table")
        writer = TableWriter(path)
        writer.add([b"key"], [b"value"])
        writer.finish()
        return Table(path).properties()
