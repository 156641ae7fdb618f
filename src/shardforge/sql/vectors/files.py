"""Persists the linked entries of a vector index, so that a restart need not rebuild the graph.

An entry is *linked* once its vector has been inserted into the HNSW graph. The main file contains:

    the graph, in Faiss's format | blocks of row keys and digests | the offset of those blocks | a checksum

A small state file is written more often. It holds a *bookmark*, which identifies the table state that the main file
reflects, and the keys that are exceptions to it:

    the main file's checksum | a block with the bookmark | blocks of row keys | a checksum

Each checksum covers all preceding bytes. Without a state file, all rows are compared with the entries. A stale, corrupt
or missing file therefore only costs time, so neither file is synced. All functions here block.
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Iterable
from itertools import chain, islice
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final, NamedTuple

import msgspec
from xxhash import xxh3_64, xxh3_64_hexdigest

from shardforge.sql.vectors.definition import Definition
from shardforge.txn.feeds.bookmarks import Bookmark

if TYPE_CHECKING:
    from shardforge.sql.vectors.entries import Entries

FORMAT: Final = 1
_NUMBER: Final = struct.Struct("<Q")
_BLOCK_KEYS: Final = 4096
"""The number of keys encoded or decoded in one call, during which the event loop is blocked."""
_READ_BYTES: Final = 1 << 20

Block = tuple[list[bytes | None], list[int]]


class SavedState(NamedTuple):
    """The table state that an index's file reflects: the rows as of `bookmark`, except for the `stale` keys."""

    bookmark: Bookmark
    stale: list[bytes]


def name_of(definition: Definition) -> str:
    """The name of an index's file."""
    return f"{definition.storage}-{definition.number}-{xxh3_64_hexdigest(msgspec.msgpack.encode((FORMAT, definition)))}"


def remove_others(directory: Path, definitions: Collection[Definition]) -> None:
    """Remove the files of all indexes that are not in `definitions`. Can raise OSError."""
    names = set(map(name_of, definitions))
    for path in directory.glob("*"):
        if path.stem not in names:
            path.unlink(missing_ok=True)


def save(entries: Entries, directory: Path) -> None:
    """Write the linked entries. Can raise OSError or RuntimeError."""
    graph = entries.graph
    assert graph is not None, "something is linked"
    path = directory / name_of(entries.definition)
    temp_path = path.with_suffix(".draft")
    directory.mkdir(mode=0o700, exist_ok=True)
    try:
        graph.write(str(temp_path))
        with temp_path.open("r+b") as file:
            keys_begin = file.seek(0, 2)
            for start in range(0, graph.linked, _BLOCK_KEYS):
                end = min(start + _BLOCK_KEYS, graph.linked)
                _write_block(file, (entries.keys[start:end], entries.digests[start:end].tolist()))
            file.write(_NUMBER.pack(keys_begin))
            checksum = _checksum(file, file.tell())
            file.write(checksum)
        temp_path.replace(path)
        entries.checksum = checksum
    finally:
        temp_path.unlink(missing_ok=True)


def load(definition: Definition, directory: Path) -> Entries:
    """Load the entries from an index's file. Raises OSError, RuntimeError, or ValueError if the file is corrupt."""
    from shardforge.sql.vectors.entries import Entries  # imported lazily: see `VectorIndex._keep_up`
    from shardforge.sql.vectors.graph import Graph

    path, entries = directory / name_of(definition), Entries(definition)
    with path.open("rb") as file:
        end, entries.checksum = _verified(file)
        keys_end = end - _NUMBER.size
        file.seek(keys_end)
        file.seek(_number(file))
        while file.tell() < keys_end:
            keys, digests = msgspec.msgpack.decode(file.read(_number(file)), type=Block)
            for slot, key in enumerate(keys, len(entries.keys)):
                if key is not None:
                    entries.slots[key] = slot
            entries.keys += keys
            entries.digests.extend(digests)
    entries.graph = Graph.read(entries.metric, str(path))
    entries.saved = len(entries.keys)
    return entries


def save_state(entries: Entries, bookmark: Bookmark, unread: Iterable[bytes], directory: Path) -> None:
    """Record that the saved entries reflect `bookmark`, except for unsaved and `unread` keys. Can raise OSError."""
    path = _state_path(entries, directory)
    temp_path = path.with_suffix(".draft")
    stale = chain(entries.unsaved(), unread)
    try:
        with temp_path.open("w+b") as file:
            file.write(entries.checksum)
            _write_block(file, bookmark)
            while keys := list(islice(stale, _BLOCK_KEYS)):
                _write_block(file, keys)
            file.write(_checksum(file, file.tell()))
        temp_path.replace(path)
    finally:
        temp_path.unlink(missing_ok=True)


def load_state(entries: Entries, directory: Path) -> SavedState | None:
    """Load the state of freshly loaded entries. Returns None if its file is missing, corrupt or for other entries."""
    try:
        with _state_path(entries, directory).open("rb") as file:
            end, _ = _verified(file)
            file.seek(0)
            if file.read(_NUMBER.size) != entries.checksum:
                return None
            bookmark = msgspec.msgpack.decode(file.read(_number(file)), type=Bookmark)
            stale: dict[bytes, None] = {}
            while file.tell() < end:
                stale |= dict.fromkeys(msgspec.msgpack.decode(file.read(_number(file)), type=list[bytes]))
            return SavedState(bookmark, list(stale))
    except OSError, ValueError:
        return None


def _state_path(entries: Entries, directory: Path) -> Path:
    return directory / f"{name_of(entries.definition)}.bookmark"


def _write_block(file: BinaryIO, value: object) -> None:
    block = msgspec.msgpack.encode(value)
    file.write(_NUMBER.pack(len(block)) + block)


def _verified(file: BinaryIO) -> tuple[int, bytes]:
    """Verify a file's checksum, and return its offset and value. Raises ValueError on a mismatch."""
    end = file.seek(0, 2) - _NUMBER.size
    if end < _NUMBER.size or (checksum := _checksum(file, end)) != file.read():
        raise ValueError("checksum mismatch")
    return end, checksum


def _number(file: BinaryIO) -> int:
    return int(_NUMBER.unpack(file.read(_NUMBER.size))[0])


def _checksum(file: BinaryIO, length: int) -> bytes:
    """Return the checksum of a file's first `length` bytes, and leave the file positioned after them."""
    digest = xxh3_64()
    file.seek(0)
    while length and (data := file.read(min(length, _READ_BYTES))):
        digest.update(data)
        length -= len(data)
    return digest.digest()
