"""Discovers the shards in a data directory, and creates the initial shards on the first start.

The meta shard is created last. A directory without it has never served requests, so any other shards that a crash left
behind can be recreated. After that, the shard folders are authoritative and `initial_shard_count` is ignored.
"""

from __future__ import annotations

from collections.abc import Sequence

from shardforge.errors import StorageError
from shardforge.ids import META_SHARD, NodeId, ShardId
from shardforge.shard.disk.files import metadata_of
from shardforge.shard.state.descriptor import (
    KEY_SPACE_END,
    KEY_SPACE_START,
    ShardDescriptor,
    Span,
    initial_shards,
)
from shardforge.storage.damage import DamageError
from shardforge.storage.files import matching
from shardforge.storage.layout import DataDirectory, ShardMetadata
from shardforge.storage.rocksdb.engine_folders import DATA
from shardforge.storage.wal.recovery import recover

type Lost = dict[ShardId, DamageError]
"""Shards that exist on this node but cannot be opened, with the error for each."""


def joined_shards(directory: DataDirectory) -> tuple[list[ShardDescriptor], Lost]:
    """Return the shards that have been assigned to a node that joined an existing cluster. This blocks."""
    found: list[ShardDescriptor] = []
    lost: Lost = {}
    for shard in directory.shard_ids():
        try:
            found.append(_describe(directory.read_metadata(shard)))
        except DamageError as error:
            lost[ShardId(shard)] = error
    return found, lost


def add_shards(directory: DataDirectory, shards: Sequence[ShardDescriptor]) -> None:
    """Create empty folders for new replicas, which their Raft groups will populate. This blocks."""
    for descriptor in shards:
        assert not descriptor.voters, "a newcomer learns its group from it"
        if directory.files.exists(directory.shard(descriptor.id).path):
            directory.remove_shard(descriptor.id)  # left over from an attempt that a disk failure interrupted
        directory.create_shard(metadata_of(descriptor))


def open_shards(
    directory: DataDirectory, initial_count: int, voters: Sequence[NodeId]
) -> tuple[list[ShardDescriptor], Lost]:
    """Return the shards of the node that founded the cluster, creating them if there are none. This blocks.

    Raises: StorageError XX001 if shards are missing or corrupt and no other node can supply them.
    """
    found = directory.shard_ids()
    if META_SHARD not in found:
        if len(directory.identity.members) > 1:
            raise StorageError(
                f'"{directory.shards}" has no meta shard, but the cluster has other nodes',
                "XX001",
                hint="Restore the entire data directory, or rejoin the node with an empty one.",
            )
        _create(directory, found, initial_shards(initial_count, voters))
    shards, lost = joined_shards(directory)
    if len(directory.identity.members) <= 1:
        for error in lost.values():
            raise error
        _check_complete(directory, shards)
    return shards, lost


def _create(directory: DataDirectory, leftovers: Sequence[int], shards: Sequence[ShardDescriptor]) -> None:
    for shard in leftovers:
        if _was_used(directory, shard):
            raise StorageError(
                f'the meta shard is missing from "{directory.shards}", but shard {shard} was in use',
                "XX001",
                hint="Restore the entire data directory.",
            )
        directory.remove_shard(shard)
    for descriptor in sorted(shards, key=lambda shard: shard.id, reverse=True):
        directory.create_shard(metadata_of(descriptor))


def _was_used(directory: DataDirectory, shard: int) -> bool:
    folder = directory.shard(shard)
    if matching(directory.files, folder.path / DATA, "*"):
        return True
    try:
        return recover(directory.files, folder.wal).index.last_index > 0
    except DamageError:
        return True


def _describe(metadata: ShardMetadata) -> ShardDescriptor:
    return ShardDescriptor(
        ShardId(metadata.id),
        Span(metadata.start, metadata.end),
        metadata.epoch,
        tuple(NodeId(node) for node in metadata.replicas),
    )


def _check_complete(directory: DataDirectory, shards: Sequence[ShardDescriptor]) -> None:
    at = KEY_SPACE_START
    for shard in sorted(shards, key=lambda shard: shard.span):
        if shard.span.start > at:
            break
        at = max(at, shard.span.end)  # spans may overlap: a parent may not have recorded its split yet
    if at != KEY_SPACE_END:
        raise StorageError(
            f'"{directory.shards}" is incomplete: no shard holds the keys from "{at.hex()}" on',
            "XX001",
            hint="Restore the entire data directory.",
        )
