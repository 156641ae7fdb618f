"""Rebuilds cluster.toml from node.toml, or the reverse, when one of them and its backup copy are both corrupt.

This is done only for a single-node cluster, which is detected from the shards' metadata.toml files. A node in a larger
cluster should start with an empty directory instead: the other nodes have its data, and assign it a new id.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from shardforge.storage.damage import DamageError
from shardforge.storage.files import OS_FILES, Files
from shardforge.storage.layout import CLUSTER_FILE, ClusterIdentity, DataDirectory
from shardforge.versions import NEWEST, OLDEST, VersionState

_SINGLE_NODE_HINT: Final = "Restore a backup into a new data directory: shardforge restore"
_MULTI_NODE_HINT: Final = (
    "The other nodes have the data. Start this one with an empty data directory and --join HOST:PORT,"
    " then forget the old one: shardforge cluster decommission --node N"
)


def rebuild_identity(path: Path, cluster_name: str, node_id: int, files: Files = OS_FILES) -> str:
    """Rebuild whichever file is corrupt, and return a description, or "" if neither is. Blocks.

    `node_id` is the configured id, or 0.

    Raises: DamageError if the contents cannot be reconstructed, and StorageError if another process holds the
    directory.
    """
    if not files.exists(path / CLUSTER_FILE):
        return ""  # a first start or a lost identity, which `DataDirectory.open` distinguishes
    unlocked = DataDirectory(path, -1, files)
    cluster, cluster_damage = _read(lambda: unlocked.identity)
    own_ids, own_damage = _read(lambda: unlocked.own_ids)
    damage = cluster_damage or own_damage
    if damage is None:
        return ""
    replicas = _replicas(unlocked)
    if len(replicas) > 1:
        raise DamageError(damage.message, detail="Its copy is corrupt too.", hint=_MULTI_NODE_HINT)
    directory = DataDirectory.take(path, files)
    try:
        if own_ids is not None:
            directory.write_identity(ClusterIdentity(own_ids[1], cluster_name, (own_ids[0],)))
        elif cluster is not None:
            unknown = VersionState(OLDEST, NEWEST)  # safe either way, until the meta shard supplies the version
            directory.write_own_ids(node_id or next(iter(replicas), 1), cluster.cluster_id, unknown)
        else:
            raise DamageError(damage.message, detail="So are its copy and node.toml.", hint=_SINGLE_NODE_HINT)
    finally:
        directory.close()
    return f"{damage.message}. So was its copy. Both were rebuilt from other files"


def _read[T](read: Callable[[], T]) -> tuple[T | None, DamageError | None]:
    try:
        return read(), None
    except DamageError as damage:
        return None, damage


def _replicas(directory: DataDirectory) -> set[int]:
    """Return the nodes that have replicas of this directory's shards."""
    found: set[int] = set()
    for shard in directory.shard_ids():
        metadata, _ = _read(partial(directory.read_metadata, shard))
        if metadata is not None:
            found.update(metadata.replicas)
    return found
