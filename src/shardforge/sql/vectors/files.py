"""The linked entries of a vector index in a file, so that a restart need not link them again.

    the graph, as Faiss writes it | blocks of row keys and digests | where these begin | a checksum of all before

A small second file is written more often. It says which state of the table the first one has, and for which keys not:

    the first file's checksum | a block with a bookmark | blocks of row keys | a checksum of all before

Without it, all rows are compared with the entries. So neither file is synced, and one that is old, damaged or missing
only costs time. All functions here block.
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
"""Encoded or decoded at once, in which the event loop waits."""
_READ_BYTES: Final = 1 << 20

Block = tuple[list[bytes | None], list[int]]


class SavedState(NamedTuple):
    """An index's file has the rows of a bookmark, except for some keys."""

    bookmark: Bookmark
    stale: list[bytes]


def name_of(definition: Definition) -> str:
    """The name of an index's file."""
    return f"{definition.storage}-{definition.number}-{xxh3_64_hexdigest(msgspec.msgpack.encode((FORMAT, definition)))}"


def remove_others(directory: Path, definitions: Collection[Definition]) -> None:
    """Remove the files of all other indexes. Raises OSError."""
    names = set(map(name_of, definitions))
    for path in directory.glob("*"):
        if path.stem not in names:
            path.unlink(missing_ok=True)


def save(entries: Entries, directory: Path) -> None:
    """Write the entries that are linked. Raises OSError, RuntimeError."""
    graph = entries.graph
    assert graph is not None, "something is linked"
    path = directory / name_of(entries.definition)
    draft = path.with_suffix(".draft")
    directory.mkdir(mode=0o700, exist_ok=True)
    try:
        graph.write(str(draft))
        with draft.open("r+b") as file:
            keys_begin = file.seek(0, 2)
            for start in range(0, graph.linked, _BLOCK_KEYS):
                end = min(start + _BLOCK_KEYS, graph.linked)
                _write_block(file, (entries.keys[start:end], entries.digests[start:end].tolist()))
            file.write(_NUMBER.pack(keys_begin))
            checksum = _checksum(file, file.tell())
            file.write(checksum)
        draft.replace(path)
        entries.checksum = checksum
    finally:
        draft.unlink(missing_ok=True)


def load(definition: Definition, directory: Path) -> Entries:
    """The entries in an index's file. Raises OSError, RuntimeError, and ValueError for a damaged file."""
    from shardforge.sql.vectors.entries import Entries  # see `VectorIndex._run`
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
    """Write down that saved entries have the rows of a bookmark, but for the `unread` ones. Raises OSError."""
    path = _state_path(entries, directory)
    draft = path.with_suffix(".draft")
    stale = chain(entries.unsaved(), unread)
    try:
        with draft.open("w+b") as file:
            file.write(entries.checksum)
            _write_block(file, bookmark)
            while keys := list(islice(stale, _BLOCK_KEYS)):
                _write_block(file, keys)
            file.write(_checksum(file, file.tell()))
        draft.replace(path)
    finally:
        draft.unlink(missing_ok=True)


def load_state(entries: Entries, directory: Path) -> SavedState | None:
    """The state of entries that were just loaded; None if its file is missing, damaged, or of other entries."""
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
    """Return where a file's checksum begins, and the checksum. Raises ValueError if it is wrong."""
    end = file.seek(0, 2) - _NUMBER.size
    if end < _NUMBER.size or (checksum := _checksum(file, end)) != file.read():
        raise ValueError("its checksum is wrong")
    return end, checksum


def _number(file: BinaryIO) -> int:
    return int(_NUMBER.unpack(file.read(_NUMBER.size))[0])


def _checksum(file: BinaryIO, length: int) -> bytes:
    """The checksum of a file's first bytes, behind which the file then stands."""
    digest = xxh3_64()
    file.seek(0)
    while length and (data := file.read(min(length, _READ_BYTES))):
        digest.update(data)
        length -= len(data)
    return digest.digest()
