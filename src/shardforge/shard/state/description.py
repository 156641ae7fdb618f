"""The description that a shard's engine keeps: its span and epoch, the shards it absorbed, and whether it is sealed.

It is written by the entries that change it (Split, Merge, Seal), so it goes with snapshots and checkpoints.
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
    """The engine's note of a shard's span and epoch."""
    description = _Description(shard.span, shard.epoch, sealed, shard.absorbed)
    return mvcc.put_description(msgspec.msgpack.encode(description))


def described(reader: Reader, made: ShardDescriptor) -> ShardDescriptor:
    """Return a shard's descriptor with the span and epoch that its engine has noted, or `made` if it has no note."""
    data = mvcc.description(reader)
    if data is None:
        return made
    found = msgspec.msgpack.decode(data, type=_Description)
    return msgspec.structs.replace(made, span=found.span, epoch=found.epoch, absorbed=found.absorbed)


def is_sealed(reader: Reader) -> bool:
    """Whether nothing may change what the shard holds."""
    data = mvcc.description(reader)
    return data is not None and msgspec.msgpack.decode(data, type=_Description).sealed
