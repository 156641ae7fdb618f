"""Defines the in-memory replacement for a data directory that the memory engine uses."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from shardforge.cluster.claims import Record
from shardforge.cluster.key import ClusterKey
from shardforge.shard.disk.files import MemoryFiles, Shelf
from shardforge.storage.layout import ClusterIdentity, NodeIdentity
from shardforge.versions import OLDEST, VersionState


@dataclass(slots=True)
class MemoryDisk:
    """A node's persistent state, initially empty. A caller that holds on to it can restart the node from it."""

    node: NodeIdentity | None = None
    identity: ClusterIdentity = field(default=ClusterIdentity("", "", ()))
    key: ClusterKey = field(default_factory=ClusterKey)
    record: Record = field(default_factory=Record)
    version: VersionState = field(default=VersionState.at(OLDEST))
    shards: Shelf = field(default_factory=dict)

    def after_crash(self) -> MemoryDisk:
        """Return a copy that contains only the durable state."""
        shards: Shelf = {}
        for shard, files in self.shards.values():
            shards[shard.id] = shard, MemoryFiles(files.engine.crash(), files.log.crash(), shards)
        return replace(self, shards=shards)
