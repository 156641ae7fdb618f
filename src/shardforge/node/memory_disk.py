"""What a node of the memory engine keeps in place of a data directory."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from shardforge.cluster.claims import Record
from shardforge.cluster.key import ClusterKey
from shardforge.shard.disk.files import MemoryFiles, Shelf
from shardforge.storage.layout import ClusterIdentity, NodeIdentity
from shardforge.versions import OLDEST, VersionState


@dataclass(slots=True)
class MemoryDisk:
    """It is empty at first. Whoever keeps it can start the node again."""

    node: NodeIdentity | None = None
    identity: ClusterIdentity = field(default=ClusterIdentity("", "", ()))
    key: ClusterKey = field(default_factory=ClusterKey)
    record: Record = field(default_factory=Record)
    version: VersionState = field(default=VersionState.at(OLDEST))
    shards: Shelf = field(default_factory=dict)

    def after_crash(self) -> MemoryDisk:
        """A copy with what is durable."""
        shards: Shelf = {}
        for shard, files in self.shards.values():
            shards[shard.id] = shard, MemoryFiles(files.engine.crash(), files.log.crash(), shards)
        return replace(self, shards=shards)
