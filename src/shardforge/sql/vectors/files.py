"""The linked entries of a vector index in a file, so that a restart need not link them again.

    the graph, as Faiss writes it | blocks of row keys and digests | where these begin | a checksum of all before

A file says nothing about its age: whoever reads it compares the entries with the table's rows. So it is not synced, and
one that is old, damaged or missing only costs time. All functions here block.
"""

from __future__ import annotations

import struct
from collections.abc import Collection
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final

import msgspec
from xxhash import xxh3_64, xxh3_64_hexdigest

from shardforge.sql.vectors.definition import Definition

if TYPE_CHECKING:
    from shardforge.sql.vectors.entries import Entries

FORMAT: Final = 1
_NUMBER: Final = struct.Struct("<Q")
_BLOCK_KEYS: Final = 4096
"""Encoded or decoded at once, in which the event loop waits."""
_READ_BYTES: Final = 1 << 20

Block = tuple[list[bytes | None], list[int]]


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
                block = msgspec.msgpack.encode((entries.keys[start:end], entries.digests[start:end].tolist()))
                file.write(_NUMBER.pack(len(block)) + block)
            file.write(_NUMBER.pack(keys_begin))
            file.write(_checksum(file, file.tell()))
        draft.replace(path)
    finally:
        draft.unlink(missing_ok=True)


def load(definition: Definition, directory: Path) -> Entries:
    """The entries in an index's file. Raises OSError, RuntimeError, and ValueError for a damaged file."""
    from shardforge.sql.vectors.entries import Entries  # see `VectorIndex._run`
    from shardforge.sql.vectors.graph import Graph

    path, entries = directory / name_of(definition), Entries(definition)
    with path.open("rb") as file:
        keys_end = path.stat().st_size - 2 * _NUMBER.size
        if keys_end < 0 or _checksum(file, keys_end + _NUMBER.size) != file.read():
            raise ValueError("its checksum is wrong")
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
    return entries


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
