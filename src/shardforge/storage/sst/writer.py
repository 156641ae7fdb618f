"""Builds sorted files of engine pairs outside the engine, and ingests them into it whole.

RocksDB ingests files in its own SST format, called *tables*. The in-memory engine reads a *plain* format whose bytes
depend only on the pairs, so that simulations are exactly reproducible. Each engine accepts both formats, because the
nodes of a cluster may use different engines.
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
"""The magic bytes at the start of a file in the plain format."""
_LENGTHS: Final = struct.Struct("<II")
_INGEST_TEMP_NAME: Final = "linked.tmp"
BLOCK_SIZE: Final = 16 << 10
_BLOOM_BITS_PER_KEY: Final = 10


def plain_pairs(keys: Iterable[bytes], values: Iterable[bytes]) -> bytes:
    """Encode pairs in the plain format. The keys must be ascending."""
    parts = [_PLAIN]
    for key, value in zip(keys, values, strict=True):
        parts += (_LENGTHS.pack(len(key), len(value)), key, value)
    return b"".join(parts)


def table_options(*, filtered: bool = True) -> rocksdict.BlockBasedOptions:
    """Return the table options, which are shared by engines and writers. `filtered` adds a Bloom filter."""
    table = rocksdict.BlockBasedOptions()
    table.set_block_size(BLOCK_SIZE)
    if filtered:
        table.set_bloom_filter(_BLOOM_BITS_PER_KEY, False)
        # An unpartitioned filter of two million keys exceeds one cache shard, so every lookup would reread it.
        table.set_partition_filters(True)
        table.set_index_type(rocksdict.BlockBasedIndexType.two_level_index_search())  # partitioned filters require this
    table.set_format_version(5)
    return table


def _options() -> rocksdict.Options:
    options = rocksdict.Options(raw_mode=True)
    options.set_block_based_table_factory(table_options(filtered=False))  # versions are never read by exact key
    options.set_compression_type(rocksdict.DBCompressionType.lz4())
    return options


class TableWriter:
    """Writes one SST file."""

    def __init__(self, path: Path) -> None:
        self._writer = rocksdict.SstFileWriter(_options())
        self._writer.open(str(path))

    def add(self, keys: Iterable[bytes], values: Iterable[bytes]) -> None:
        """Append pairs, whose keys must be ascending. Each takes about half a microsecond."""
        deque(map(self._writer.__setitem__, keys, values), 0)

    @property
    def size(self) -> int:
        """The number of bytes written so far."""
        return self._writer.file_size()

    def finish(self) -> None:
        """Complete the file."""
        self._writer.finish()


def link_table(database: rocksdict.Rdict, folder: Path, pieces: Iterable[bytes]) -> None:
    """Assemble the pieces of a sorted file in the database's directory, and ingest the file."""
    path = folder / _INGEST_TEMP_NAME
    path.unlink(missing_ok=True)  # a crash may have left a hard link to an ingested file
    try:
        _write_table(path, pieces)
        with path.open("rb") as file:
            sync_whole(file.fileno())  # RocksDB would do this while holding the GIL
        waits.link(database, path)
    finally:
        path.unlink(missing_ok=True)


def link_file(database: rocksdict.Rdict, folder: Path, file: Path) -> bool:
    """Ingest a synced file through a hard link. Return False if it is in the plain format and must be converted."""
    with file.open("rb") as opened:
        if opened.read(len(_PLAIN)) == _PLAIN:
            return False
    path = folder / _INGEST_TEMP_NAME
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
    """Decode the pairs of a sorted file in either format."""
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
    """Read an SST file through a temporary database, because RocksDB cannot read one on its own."""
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
