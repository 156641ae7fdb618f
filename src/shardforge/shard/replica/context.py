"""The shared services of a node's replicas: clock, threads, network, configuration, and who is told of changes."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from shardforge.ids import NodeId
from shardforge.ports import Blocking, Clock
from shardforge.raft.surroundings import Surroundings
from shardforge.shard.disk.space import NodeSpace
from shardforge.shard.log.consensus import Timing
from shardforge.shard.replica.passes import Passes
from shardforge.shard.replica.sleep import Sleep
from shardforge.shard.replica.turns import Turns
from shardforge.shard.snapshot.fetch import Fetch
from shardforge.shard.snapshot.transfer import PIECE_BYTES
from shardforge.shard.transport.peers import Peers
from shardforge.storage.newest_cache import CacheMemory

if TYPE_CHECKING:
    from shardforge.shard.disk.files import Forked
    from shardforge.shard.replica.replica import Replica
    from shardforge.shard.state.descriptor import ShardDescriptor


class ReplicaOptions(NamedTuple):
    """The settings of every replica."""

    flush_entries: int = 10_000
    log_entries_max: int = 100_000
    cache_bytes: int = 16 * 1024 * 1024
    """The cache size of all replicas of a node together."""
    timing: Timing = Timing(25, 18, 2)
    piece_bytes: int = PIECE_BYTES
    """About how much of a snapshot is sent at a time."""
    snapshot_rate: float = 64 * 1024 * 1024
    """Bytes a second that a node takes of snapshots, of all replicas together."""
    scrub_rate: float = 0
    """Bytes a second that are read to find damage; 0: everything once a week."""


class LogCounters:
    """The counters of the node's logs."""

    __slots__ = ("appends", "bytes", "entries", "longest_sync_ns", "merges", "splits", "sync_ns", "syncs")

    def __init__(self) -> None:
        self.appends = 0
        self.entries = 0
        self.splits = 0
        self.merges = 0
        self.bytes = 0
        self.syncs = 0
        self.sync_ns = 0
        self.longest_sync_ns = 0
        """Of those that have ended since it was last taken, and beyond the time for its bytes."""


class ReplicaContext(NamedTuple):
    """The services that all replicas of a node share."""

    node: NodeId
    clock: Clock
    blocking: Blocking
    options: ReplicaOptions
    counters: LogCounters
    peers: Peers
    fetch: Fetch
    randomness: random.Random
    on_failure: Callable[[Replica, Exception], None]
    on_change: Callable[[Replica], None]
    """Called when a replica begins or ceases to serve, or learns of another leader or other members."""
    on_split: Callable[[Replica, ShardDescriptor, Forked | None, int | None], None]
    """Called between two entries, when a replica has been split: the child, its files if they are new, and since when
    it leads, by the monotonic clock, if it does from the beginning."""
    on_merge: Callable[[Replica], None]
    """Called between two entries, when another shard became a part of a replica's."""
    keeps_logs: Callable[[], bool]
    """Whether a shard that came out of a split here may not be on a majority yet: those that are to make it out of
    their copies of the parent need its log."""
    disk: NodeSpace
    cache_memory: CacheMemory
    """The memory that the replicas' caches share."""
    passes: Passes
    turns: Turns
    sleep: Sleep
    surroundings: Surroundings
