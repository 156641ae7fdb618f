"""Sorted files of an engine's pairs, made away from the engine and linked into it whole.

RocksDB links files of its own format, *tables*. A memory engine reads plain pairs, whose bytes follow from the pairs
alone, so that simulated runs repeat to the byte. Each engine takes both, because the nodes of a cluster may differ.
"""

from __future__ import annotations

import struct
import tempfile
from collections import deque
from collections.abc import Iterable
from itertools import chain
from pathlib import Path
from typing import Final

import rocksdict

from shardforge.storage.engine import Pair
from shardforge.storage.files import sync_whole
from shardforge.storage.rocksdb import waits

_PLAIN: Final = b"shardforge pairs"
"""The first bytes of a file of plain pairs."""
_LENGTHS: Final = struct.Struct("<II")
_LINKED: Final = "linked.tmp"
BLOCK_SIZE: Final = 16 << 10
_BLOOM_BITS_PER_KEY: Final = 10


def plain_pairs(keys: Iterable[bytes], values: Iterable[bytes]) -> bytes:
    """A file of plain pairs; the keys ascend."""
    parts = [_PLAIN]
    for key, value in zip(keys, values, strict=True):
        parts += (_LENGTHS.pack(len(key), len(value)), key, value)
    return b"".join(parts)


def table_options(*, filtered: bool = True) -> rocksdict.BlockBasedOptions:
    """How tables are built, wherever they are. `filtered`: they say quickly that they do not have a key."""
    table = rocksdict.BlockBasedOptions()
    table.set_block_size(BLOCK_SIZE)
    if filtered:
        table.set_bloom_filter(_BLOOM_BITS_PER_KEY, False)
        # A whole filter of two million keys is more than a part of the cache holds, and each look would read it again.
        table.set_partition_filters(True)
        table.set_index_type(rocksdict.BlockBasedIndexType.two_level_index_search())  # such filters need it
    table.set_format_version(5)
    return table


def _options() -> rocksdict.Options:
    options = rocksdict.Options(raw_mode=True)
    options.set_block_based_table_factory(table_options(filtered=False))  # nobody asks for a version by its whole key
    options.set_compression_type(rocksdict.DBCompressionType.lz4())
    return options


class TableWriter:
    """A file of RocksDB's under way."""

    def __init__(self, path: Path) -> None:
        self._writer = rocksdict.SstFileWriter(_options())
        self._writer.open(str(path))

    def add(self, keys: Iterable[bytes], values: Iterable[bytes]) -> None:
        """Add pairs; all keys ascend. About half a microsecond each."""
        deque(map(self._writer.__setitem__, keys, values), 0)

    @property
    def size(self) -> int:
        """Bytes written so far."""
        return self._writer.file_size()

    def finish(self) -> None:
        """Complete the file."""
        self._writer.finish()


def link_table(database: rocksdict.Rdict, folder: Path, pieces: Iterable[bytes]) -> None:
    """Put the pieces of a sorted file together in the database's folder, and have it link the file."""
    path = folder / _LINKED
    path.unlink(missing_ok=True)  # a crash may have left a second name of a linked file
    try:
        _write_table(path, pieces)
        with path.open("rb") as file:
            sync_whole(file.fileno())  # RocksDB would, with the interpreter held
        waits.link(database, path)
    finally:
        path.unlink(missing_ok=True)


def link_file(database: rocksdict.Rdict, folder: Path, file: Path) -> bool:
    """Have the database link a synced file under a second name; False: it has plain pairs, and has to be converted."""
    with file.open("rb") as opened:
        if opened.read(len(_PLAIN)) == _PLAIN:
            return False
    path = folder / _LINKED
    path.unlink(missing_ok=True)
    path.hardlink_to(file)
    try:
        waits.link(database, path)
    finally:
        path.unlink(missing_ok=True)
    return True


def _write_table(path: Path, pieces: Iterable[bytes]) -> None:
    pieces = iter(pieces)
    first = next(pieces, b"")
    if first.startswith(_PLAIN):
        pairs = read_pairs(b"".join([first, *pieces]))
        writer = TableWriter(path)
        writer.add([key for key, _ in pairs], [value for _, value in pairs])
        writer.finish()
        return
    with path.open("wb") as file:
        file.writelines(chain((first,), pieces))


def read_pairs(data: bytes) -> list[Pair]:
    """The pairs of a sorted file."""
    if not data.startswith(_PLAIN):
        return _pairs_of_table(data)
    pairs: list[Pair] = []
    at = len(_PLAIN)
    while at < len(data):
        key_size, value_size = _LENGTHS.unpack_from(data, at)
        middle = at + _LENGTHS.size + key_size
        pairs.append((data[at + _LENGTHS.size : middle], data[middle : middle + value_size]))
        at = middle + value_size
    return pairs


def _pairs_of_table(data: bytes) -> list[Pair]:
    """RocksDB reads tables only as parts of a database."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "table")
        path.write_bytes(data)
        options = _options()
        options.create_if_missing(True)
        database = rocksdict.Rdict(str(Path(folder, "database")), options)
        database.ingest_external_file([str(path)])
        pairs: list[Pair] = list(iter(database.items()))  # type: ignore[arg-type]
        database.close()
    return pairs
