"""Stores a shard's *erasure mark*, which records that its state no longer holds what was deleted up to a timestamp.

An `Erase` command writes the mark. Each replica that has it then removes the deleted values from its own files
(docs/internals/erasure.md). PURE.
"""

from __future__ import annotations

from typing import Final

import msgspec

from shardforge.encoding.keys import without_values
from shardforge.shard.state.command import Erase
from shardforge.shard.state.dirty_prefixes import DirtyPrefixes
from shardforge.storage import mvcc
from shardforge.storage.batches import Versions
from shardforge.storage.engine import Reader, Write

_decode: Final = msgspec.msgpack.Decoder(Erase).decode


def mark_of(reader: Reader) -> Erase | None:
    """Return the last `Erase` that an engine has applied."""
    data = reader.get(mvcc.ERASURE_KEY)
    return None if data is None else _decode(data)


def put_mark(command: Erase, dirt: DirtyPrefixes, batch: list[Write | Versions]) -> DirtyPrefixes:
    """Add the mark to `batch`, and return the dirty prefixes, shortened so that they contain no column values."""
    batch.append((mvcc.ERASURE_KEY, msgspec.msgpack.encode(command)))
    if not dirt.number:
        return dirt
    return dirt.aged(True, batch).widened([without_values(prefix) for prefix in dirt.prefixes()], batch)
