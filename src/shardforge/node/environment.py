"""Defines the external dependencies of a node: clocks, randomness, threads, network and storage.

A server, the simulator, the virtual-core benchmark and test clusters all run the same `Node`, and differ only in its
`Environment`. The defaults use the real machine.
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
    """The injected dependencies of one node. The node closes whatever it opens through them."""

    # ---- the process -----------------------------------------------------------------------------

    process: Process = field(default_factory=this_process)
    clock: Clock = field(default_factory=SystemClock)
    random: Random = field(default_factory=Random)
    token: Callable[[int], str] = secrets.token_hex
    """Returns the given number of unpredictable bytes, as hexadecimal digits."""
    open_threads: Callable[[], Threads] = ThreadBlocking
    workers: Launcher | None = None
    """Starts the workers for bulk work. With None they are subprocesses, or run in-process under the memory engine."""
    read_config: Callable[[], Awaitable[Config]] | None = None
    """Rereads the configuration. None if a program supplied the configuration, which then never changes."""
    read_key: Callable[[SecurityConfig], Awaitable[ClusterKey]] = read_configured_key
    """Reads the cluster key from the configuration, for a node whose disk has no key."""
    siblings: Siblings | None = None
    """The processes of this machine, if one parent process runs them all."""

    # ---- the network -----------------------------------------------------------------------------

    open_network: Callable[[NodeId, str, Random], Endpoint] = PeerNetwork
    listen: Callable[[Server], Awaitable[tuple[str, int]]] = Server.listen
    """Makes a server accept clients and other nodes, and returns its address."""
    listening_since: float | None = None
    """The monotonic time at which the address was opened, if members may have dialled it before the node started."""
    secret: str = field(default="", repr=False)
    """If set, the node is private: it trusts no address, and accepts this secret instead of any role's password."""
    upstreams: Upstreams = field(default_factory=LibpqUpstreams)

    # ---- storage ---------------------------------------------------------------------------------

    files: Files = OS_FILES
    engines: Engines | None = None
    """Storage engines in the data directory that override the configured one.

    With None, RocksDB uses the data directory, and the memory engine has none.
    """
    writes_logs: bool = True
    """Whether this process writes its log messages to files in the data directory."""
    disk: MemoryDisk = field(default_factory=MemoryDisk)
    """Replaces the data directory under the memory engine."""
    open_mirrors: Callable[[Host], Mirroring] | None = None
    """Opens the replicas of the machine's other processes.

    With None they are read from their files, if there are `siblings`.
    """
    open_archive: OpenArchive = open_stored
    open_followed: OpenFollowed = open_source

    # ---- what the simulator varies beyond the configuration --------------------------------------

    release: type[NodeAgent] = NodeAgent
    """The agent class, which determines the release and the cluster versions that this node supports."""
    placement: Settings | None = None
    """The limits for the controller's moves. With None they come from the configuration."""
    replica_options: ReplicaOptions | None = None
    on_failure: Callable[[Replica, Exception], None] = report_failure
    """Called when a replica has stopped because of an error."""
