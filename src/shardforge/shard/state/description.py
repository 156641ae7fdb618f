"""Stores a shard's description in its engine: its span, epoch, absorbed shards, and whether it is sealed.

The entries that change the description (Split, Merge, Seal) also write it, so snapshots and checkpoints include it.

PURE.
"""

from __future__ import annotations

import msgspec

from shardforge.ids import ShardId
from shardforge.shard.state.descriptor import ShardDescriptor, Span
from shardforge.storage import mvcc
from shardforge.storage.engine import Reader, Write


class _Description(msgspec.Struct, frozen=True, array_like=True):
    span: Span
    epoch: int
    sealed: bool = False
    absorbed: tuple[ShardId, ...] = ()


def put_description(shard: ShardDescriptor, *, sealed: bool = False) -> Write:
    """Return the write that stores a shard's description."""
    description = _Description(shard.span, shard.epoch, sealed, shard.absorbed)
    return mvcc.put_description(msgspec.msgpack.encode(description))


def described(reader: Reader, made: ShardDescriptor) -> ShardDescriptor:
    """Return the descriptor `made`, updated from the description in the engine if one is stored."""
    data = mvcc.description(reader)
    if data is None:
        return made
    found = msgspec.msgpack.decode(data, type=_Description)
    return msgspec.structs.replace(made, span=found.span, epoch=found.epoch, absorbed=found.absorbed)


def is_sealed(reader: Reader) -> bool:
    """Whether the shard is sealed for a merge, so that its contents cannot change."""
    data = mvcc.description(reader)
    return data is not None and msgspec.msgpack.decode(data, type=_Description).sealed
