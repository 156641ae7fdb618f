"""All that a node takes from the world around it.

A server, the simulator, the benchmark of virtual cores and the cluster of a test run the same `Node`. They differ only
in this value, whose defaults are the real machine.
"""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from random import Random

from shardforge.adapters.blocking import ThreadBlocking
from shardforge.adapters.clock import SystemClock
from shardforge.adapters.upstreams import LibpqUpstreams
from shardforge.backup.process import Process, this_process
from shardforge.backup.schedule.job import OpenArchive, open_stored
from shardforge.backup.standby.source import OpenFollowed, open_source
from shardforge.cluster.key import ClusterKey
from shardforge.cluster.plan import Settings
from shardforge.config import Config, SecurityConfig
from shardforge.ids import NodeId
from shardforge.node.agent import NodeAgent
from shardforge.node.keyring import read_configured_key
from shardforge.node.memory_disk import MemoryDisk
from shardforge.ports import Clock, Threads, Upstreams
from shardforge.server.peer.endpoint import Endpoint
from shardforge.server.peer.network import PeerNetwork
from shardforge.server.server import Server
from shardforge.server.siblings import Siblings
from shardforge.shard.host.host import Host
from shardforge.shard.replica.context import ReplicaOptions
from shardforge.shard.replica.replica import Replica
from shardforge.shard.sharing.mirrors import Mirroring
from shardforge.sql.bulk.workers import Launcher
from shardforge.storage.engines import Engines
from shardforge.storage.files import OS_FILES, Files
from shardforge.txn.hosts import report_failure


@dataclass(frozen=True, slots=True, kw_only=True)
class Environment:
    """The world of one node. The node closes what it opens here."""

    # ---- the process -----------------------------------------------------------------------------

    process: Process = field(default_factory=this_process)
    clock: Clock = field(default_factory=SystemClock)
    random: Random = field(default_factory=Random)
    token: Callable[[int], str] = secrets.token_hex
    """Gives a number of bytes that nobody can guess, as hexadecimal digits."""
    open_threads: Callable[[], Threads] = ThreadBlocking
    workers: Launcher | None = None
    """Starts the workers for bulk work. None: they are processes, or work in place under the memory engine."""
    read_config: Callable[[], Awaitable[Config]] | None = None
    """Reads the configuration again. None: a program has given it, and it stays."""
    read_key: Callable[[SecurityConfig], Awaitable[ClusterKey]] = read_configured_key
    """Reads the cluster key of a node whose disk has none."""
    siblings: Siblings | None = None
    """The processes of this machine, if a parent runs them all."""

    # ---- the network -----------------------------------------------------------------------------

    open_network: Callable[[NodeId, str, Random], Endpoint] = PeerNetwork
    listen: Callable[[Server], Awaitable[tuple[str, int]]] = Server.listen
    """Lets clients and other nodes reach a server, and returns its address."""
    listening_since: float | None = None
    """When the address was opened, by the monotonic clock, if members may have dialled it before the node's start."""
    secret: str = field(default="", repr=False)
    """Makes the node private: it trusts no address, and accepts this in place of any role's password."""
    upstreams: Upstreams = field(default_factory=LibpqUpstreams)

    # ---- storage ---------------------------------------------------------------------------------

    files: Files = OS_FILES
    engines: Engines | None = None
    """They lie in the data directory, whichever engine is configured. None: RocksDB does, and memory has none."""
    writes_logs: bool = True
    """Whether the messages of this process go to files in the data directory."""
    disk: MemoryDisk = field(default_factory=MemoryDisk)
    """It takes the place of the data directory under the memory engine."""
    open_mirrors: Callable[[Host], Mirroring] | None = None
    """Opens the replicas of the machine's other processes. None: from their files, if there are `siblings`."""
    open_archive: OpenArchive = open_stored
    open_followed: OpenFollowed = open_source

    # ---- what the simulator varies beyond the configuration --------------------------------------

    release: type[NodeAgent] = NodeAgent
    """The agent, which says what release this is and which versions it knows."""
    placement: Settings | None = None
    """The bounds of the controller's moves. None: those of the configuration."""
    replica_options: ReplicaOptions | None = None
    on_failure: Callable[[Replica, Exception], None] = report_failure
    """Is called when a replica had to stop."""
