"""Defines what a node's replicas share: clock, threads, network, configuration and change callbacks."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from shardforge.ids import NodeId
from shardforge.ports import Blocking, Clock
from shardforge.raft.peer_conditions import PeerConditions
from shardforge.shard.disk.space import NodeSpace
from shardforge.shard.log.consensus import Timing
from shardforge.shard.replica.passes import Passes
from shardforge.shard.replica.sleep import Sleep
from shardforge.shard.replica.turns import Turns
from shardforge.shard.snapshot.fetch import Fetch
from shardforge.shard.snapshot.transfer import PIECE_BYTES
from shardforge.shard.transport.peers import Peers
from shardforge.storage.engine import Engine
from shardforge.storage.newest_cache import CacheMemory, NewestCache

if TYPE_CHECKING:
    from shardforge.shard.disk.files import Forked
    from shardforge.shard.replica.replica import Replica
    from shardforge.shard.state.descriptor import ShardDescriptor


class ReplicaOptions(NamedTuple):
    """The settings of every replica."""

    flush_entries: int = 10_000
    log_entries_max: int = 100_000
    cache_bytes: int = 16 * 1024 * 1024
    """The total cache size for all replicas of a node."""
    timing: Timing = Timing(25, 18, 2)
    piece_bytes: int = PIECE_BYTES
    """The approximate size of the pieces in which a snapshot is sent."""
    snapshot_rate: float = 64 * 1024 * 1024
    """The rate limit, in bytes per second, for all snapshots that a node fetches."""
    scrub_rate: float = 0
    """The scrub's read rate in bytes per second. If 0, everything is read once a week."""
    check_cache: Callable[[NewestCache, Engine, list[bytes]], None] | None = None
    """A consistency check that the simulator runs after each batch, with the keys that the batch wrote."""


class LogCounters:
    """The counters of the node's logs."""

    def __init__(self) -> None:
        self.appends = 0
        self.entries = 0
        self.splits = 0
        self.merges = 0
        self.bytes = 0
        self.syncs = 0
        self.sync_ns = 0
        self.longest_sync_ns = 0
        """The largest delay of a sync beyond a healthy disk's time, since the last `Host.take_longest_sync_ns`."""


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
    """Called when a replica starts or stops serving, or learns of a new leader or new members."""
    on_split: Callable[[Replica, ShardDescriptor, Forked | None, int | None], None]
    """Called between two entries when a replica has been split.

    The arguments are the parent, the child's descriptor, and the child's files if they are new. If the child starts out
    as leader, the last argument is the time of the split on the monotonic clock.
    """
    on_merge: Callable[[Replica], None]
    """Called between two entries when a replica's shard has absorbed another shard."""
    keeps_logs: Callable[[], bool]
    """Returns whether logs must not be truncated, because the child of a split may not exist on a majority yet.

    The other nodes create the child by applying the split from the parent's log.
    """
    disk: NodeSpace
    cache_memory: CacheMemory
    """The memory that the replicas' caches share."""
    passes: Passes
    turns: Turns
    sleep: Sleep
    surroundings: PeerConditions
