"""What a node of the memory engine keeps in place of a data directory."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from random import Random

from shardforge.cluster.claims import Record
from shardforge.cluster.key import ClusterKey
from shardforge.shard.disk.files import MemoryFiles, Shelf
from shardforge.storage.layout import ClusterIdentity, NodeIdentity
from shardforge.versions import OLDEST, VersionState


@dataclass(slots=True)
class MemoryDisk:
    """It is empty at first. Whoever keeps it can start the node again."""

    name: str = "memory"
    """Its `Record.files`."""
    node: NodeIdentity | None = None
    identity: ClusterIdentity = field(default=ClusterIdentity("", "", ()))
    key: ClusterKey = field(default_factory=ClusterKey)
    record: Record = field(default_factory=Record)
    version: VersionState = field(default=VersionState.at(OLDEST))
    shards: Shelf = field(default_factory=dict)

    def after_crash(self, chance: Random | None = None) -> MemoryDisk:
        """A copy with what is durable. By `chance`, each engine keeps some of its later writes too."""
        shards: Shelf = {}
        for shard, files in self.shards.values():
            kept = 0 if chance is None else chance.randint(0, files.engine.unflushed_count)
            shards[shard.id] = shard, MemoryFiles(files.engine.crash(kept), files.log.crash(), shards)
        return replace(self, shards=shards)
