"""Opens a node's replicas according to its configuration, either in its data directory or in memory.

It also sets up mirrors, which are read-only RocksDB secondary instances of the replicas that belong to other processes
on the same machine.
"""

from __future__ import annotations

import logging
import random
import shutil
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import cast

from shardforge.config import Config
from shardforge.config.memory import apportioned
from shardforge.ids import NodeId
from shardforge.ports import Blocking, Clock, Network
from shardforge.scheduler.jobs import Runner
from shardforge.shard.disk.bootstrap import Lost, joined_shards, open_shards
from shardforge.shard.disk.files import DiskFiles, MemoryFiles, Shelf
from shardforge.shard.host.host import FilesOf, Host
from shardforge.shard.log.consensus import Timing
from shardforge.shard.replica.context import ReplicaOptions
from shardforge.shard.replica.replica import Replica
from shardforge.shard.sharing.machine import Machine
from shardforge.shard.sharing.mirrors import Mirroring
from shardforge.shard.state.descriptor import ShardDescriptor, initial_shards
from shardforge.storage.engine import Compression
from shardforge.storage.engines import Engines, RocksEngines
from shardforge.storage.files import failure
from shardforge.storage.layout import DataDirectory
from shardforge.storage.open_files import FilePool, budget_of_process
from shardforge.storage.rocksdb.memory import SharedMemory
from shardforge.storage.rocksdb.mirror import RocksMirror
from shardforge.txn.lost_metadata import rebuild_metadata
from shardforge.versions import OLDEST, ClusterVersion

MIRRORS = "mirrors"
"""The directory in which mirrors write RocksDB's log messages."""
MIRRORS_SHARE = 8
"""Mirrors may use one eighth of a process's memory."""

logger = logging.getLogger("shardforge.store")


def newest_cache_bytes(config: Config) -> int:
    """Return the total size of all shards' newest-version caches, which is half of storage.block_cache_size."""
    return apportioned(config).storage.block_cache_size // 2


def replica_options(config: Config) -> ReplicaOptions:
    """Build the options for a node's replicas from the configuration."""
    raft = config.raft
    return ReplicaOptions(
        raft.snapshot_interval_entries,
        raft.max_log_entries,
        newest_cache_bytes(config),
        Timing.of(raft.election_timeout_ms, raft.heartbeat_interval_ms),
        snapshot_rate=raft.max_snapshot_rate,
        scrub_rate=config.storage.scrub_rate,
    )


def engine_memory(config: Config) -> SharedMemory:
    """Create the block cache, memtable budget and open-file pool that the engines of one process share."""
    storage = apportioned(config).storage
    budget = budget_of_process(config.sql.max_connections)
    files = FilePool(budget.data_files, budget.pool)
    return SharedMemory(storage.block_cache_size - newest_cache_bytes(config), storage.write_buffer_size, files)


def rocksdb_engines(config: Config, memory: SharedMemory | None = None) -> RocksEngines:
    """Return a factory for the configured RocksDB engines. All instances share the block cache and memtable memory."""
    compression = cast("Compression", config.storage.compression)  # the configuration has validated the value
    return RocksEngines(memory or engine_memory(config), compression)


def files_in_memory(shelf: Shelf, shard: ShardDescriptor) -> MemoryFiles:
    """Return a shard's in-memory files from `shelf`, creating empty ones if it has none."""
    return shelf.setdefault(shard.id, (shard, MemoryFiles(shelf=shelf)))[1]


def mirroring_on_disk(directory: DataDirectory, config: Config, memory: SharedMemory, machine: Machine) -> Mirroring:
    """Set up mirrors of the shards of this machine's other processes. They use this process's block cache."""
    scratch = directory.path / MIRRORS
    shutil.rmtree(scratch, ignore_errors=True)  # left behind by a killed process
    bytes_max = machine.bytes + apportioned(config).cluster.memory // MIRRORS_SHARE
    return Mirroring(machine, lambda _owner, _shard, path: RocksMirror(Path(path), scratch, memory), bytes_max)


def report_failure(replica: Replica, error: Exception) -> None:
    """Log that a replica had to stop."""
    logger.critical("shard %d stopped and refuses all requests: %s", replica.id, error)


def open_host(
    directory: DataDirectory | None,
    config: Config,
    clock: Clock,
    blocking: Blocking,
    network: Network,
    randomness: random.Random,
    node: NodeId,
    voters: Sequence[NodeId],
    in_memory: Shelf | None = None,
    options: ReplicaOptions | None = None,
    on_failure: Callable[[Replica, Exception], None] = report_failure,
    memory: SharedMemory | None = None,
    jobs: Runner | None = None,
    engines: Engines | None = None,
    version: ClusterVersion = OLDEST,
) -> Host:
    """Open the replicas in a node's directory, or in memory if `directory` is None.

    `in_memory` holds the files of in-memory replicas, so that a caller can open them again. For a new cluster, the
    replicas are created now with `voters` as their initial voters. A node that joins a cluster has no `voters`, and is
    assigned its replicas later. `on_failure` is called when a replica has to stop. This node then does not serve that
    shard until it restarts.
    """
    count = config.sharding.initial_shard_count
    lost: Lost = {}
    budget = None if directory is None or engines else budget_of_process(config.sql.max_connections)
    if directory is None:
        shelf: Shelf = {} if in_memory is None else in_memory
        shards = initial_shards(count, voters) if voters else [descriptor for descriptor, _ in shelf.values()]
        files_of: FilesOf = partial(files_in_memory, shelf)
    else:
        engines = engines or rocksdb_engines(config, memory)
        rebuild_metadata(directory, engines, node)
        shards, lost = open_shards(directory, count, voters) if voters else joined_shards(directory)
        files_of = _in_folders(directory, engines)
    options = options or replica_options(config)
    host = Host(node, files_of, network, clock, blocking, options, randomness, on_failure, jobs, version)
    host.lost.update(lost)
    if directory is not None:
        host.repaired = directory.repaired
        host.file_budget = budget
    try:
        host.open(shards)
    except OSError as error:
        raise failure(error, "open the shards") from error
    return host


def _in_folders(directory: DataDirectory, engines: Engines) -> FilesOf:
    return lambda descriptor: DiskFiles(directory, descriptor.id, engines)
