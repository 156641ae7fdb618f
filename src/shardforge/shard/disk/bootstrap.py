"""Finds the shards of a data directory, and makes the initial ones at the first start.

The meta shard is made last: a directory without it was never served from, so what a crash left of the others is made
again. From then on the folders are the truth, and `initial_shard_count` is history.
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
"""Shards that are here and cannot be opened, and why."""


def joined_shards(directory: DataDirectory) -> tuple[list[ShardDescriptor], Lost]:
    """The shards of a node that joined its cluster: those that it was given so far. Blocks."""
    found: list[ShardDescriptor] = []
    lost: Lost = {}
    for shard in directory.shard_ids():
        try:
            found.append(_describe(directory.read_metadata(shard)))
        except DamageError as error:
            lost[ShardId(shard)] = error
    return found, lost


def add_shards(directory: DataDirectory, shards: Sequence[ShardDescriptor]) -> None:
    """Make the empty folders of replicas that their groups will fill. This blocks."""
    for descriptor in shards:
        assert not descriptor.voters, "a newcomer learns its group from it"
        if directory.files.exists(directory.shard(descriptor.id).path):
            directory.remove_shard(descriptor.id)  # an attempt ended after this step: the disk had failed
        directory.create_shard(metadata_of(descriptor))


def open_shards(
    directory: DataDirectory, initial_count: int, voters: Sequence[NodeId]
) -> tuple[list[ShardDescriptor], Lost]:
    """The shards of a node that founded its cluster, made now if there are none. Blocks.

    Raises: StorageError XX001 if some are missing or damaged, which no other node can bring.
    """
    found = directory.shard_ids()
    if META_SHARD not in found:
        if len(directory.identity.members) > 1:
            raise StorageError(
                f'"{directory.shards}" has no meta shard, but the cluster has other nodes',
                "XX001",
                hint="Restore the directory as a whole, or have the node join again with an empty one.",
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
                hint="Restore the directory as a whole.",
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
        at = max(at, shard.span.end)  # a parent may not have noted yet that it was split
    if at != KEY_SPACE_END:
        raise StorageError(
            f'"{directory.shards}" is incomplete: no shard holds the keys from "{at.hex()}" on',
            "XX001",
            hint="Restore the directory as a whole.",
        )
