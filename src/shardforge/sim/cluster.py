"""Defines the nodes of a simulated cluster. Each runs the real `Node` in virtual time, without sockets.

`SimNode` represents what outlives a process: its machine, its disk, and the supervisor that starts it. A node that
crashes keeps only its durable state. Requests that were in flight get no response.
"""

from __future__ import annotations

import asyncio
import copy
import random
from collections.abc import Callable, Coroutine, Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from typing import Any

from shardforge.backup.process import Process
from shardforge.cluster.claims import Record
from shardforge.cluster.key import ClusterKey
from shardforge.cluster.plan import Settings
from shardforge.cluster.rebalance import Balance
from shardforge.config import Config, SecurityConfig, split_address
from shardforge.errors import DatabaseError
from shardforge.ids import NodeId, ShardId
from shardforge.node import Environment, Founding, Node
from shardforge.node.agent import NodeAgent
from shardforge.node.controller.loop import ClusterController
from shardforge.node.lifecycle import Lifecycle
from shardforge.node.membership.record import SupersededError, read_record
from shardforge.rpc.calls import Method, packed, unpacked
from shardforge.scheduler.waiting import cancel_all
from shardforge.server.begun import Begun
from shardforge.server.server import Server
from shardforge.shard.host.host import Host
from shardforge.shard.leader.service import TenureCounters
from shardforge.shard.replica.replica import Replica
from shardforge.shard.services import ShardServices
from shardforge.shard.sharing.machine import NAME_BITS
from shardforge.shard.state.descriptor import ShardDescriptor, initial_shards
from shardforge.sim.caches import check_cache
from shardforge.sim.disks import SimDisk, SimMemoryDisk, SimRocksDisk, scrub
from shardforge.sim.driver import Driver
from shardforge.sim.files import SimFiles
from shardforge.sim.machines import SimMachine, first_process
from shardforge.sim.network import SimNetwork
from shardforge.sim.sessions import SimSessions
from shardforge.sim.true_time import SKEW_US_MAX
from shardforge.sim.upstreams import SimUpstreams
from shardforge.sim.workers import SimWorker
from shardforge.sim.world import SimBlocking, SimClock, World
from shardforge.sql.bulk.workers import Launcher
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.session import Session
from shardforge.storage.damage import DamageError
from shardforge.storage.layout import CLUSTER_FILE, DataDirectory
from shardforge.txn.hosts import replica_options
from shardforge.txn.store import Store
from shardforge.versions import NEWEST, OLDEST, ClusterVersion, VersionState

PORT = 5432
OPERATOR = "operator"
"""The source address of operator commands."""
RESTART_SECONDS = 1.0
SHARDS = 2
FACTOR = 3
DOWN_AFTER_SECONDS = 3
DRIFT_MAX = 0.01
FLUSH_ENTRIES = 15
LOG_ENTRIES_MAX = 30
"""The log length limit. It is small enough that a node needs a snapshot after a brief outage."""
PIECE_BYTES = 512
"""The snapshot chunk size. It is small, so that a transfer has many chunks and can be interrupted between them."""
SCRUB_RATE = 5000
"""The rate of background corruption checks.

It is high enough to check each replica every few seconds, but low enough that clients also hit corruption.
"""
GC_RETENTION_SECONDS = 2
MAX_STALENESS_MS = 1500
COLUMNS_ROWS_MIN = 2
COLUMNS_WAIT_MS = 200
"""With RocksDB, even small tables get a columnar copy. Like RocksDB, that copy uses threads and real files."""
SHARD_BYTES_MAX = 1 << 30
"""The split threshold. It is large enough that shards split only on command."""
SHARD_LOAD_MAX = 0
SETTINGS = Settings(Balance(threshold=0.2, slack_bytes=500), moves_max=2)
"""The imbalance tolerance is small enough that replicas move occasionally."""
STEADY = Settings(SETTINGS.balance, balancing=False)
"""Settings with rebalancing disabled."""


def founding_shards(count: int, nodes: int) -> list[ShardDescriptor]:
    """Return the shards of a new cluster, with replicas on the first voting nodes."""
    return initial_shards(count, [NodeId(n + 1) for n in range(min(FACTOR, nodes))])


def _config(*, asynchronous: bool, streaming: bool, escalating: bool, analyzing: bool, rocksdb: bool) -> Config:
    config = Config()
    stream_size = 1 if streaming else config.sql.transaction_stream_size
    return replace(
        config,
        storage=replace(
            config.storage, engine="rocksdb" if rocksdb else "memory", gc_retention_sec=GC_RETENTION_SECONDS
        ),
        replication=replace(
            config.replication,
            factor=FACTOR,
            down_after_sec=DOWN_AFTER_SECONDS,
            async_replication=asynchronous,
            max_staleness_ms=MAX_STALENESS_MS,
        ),
        sharding=replace(
            config.sharding,
            strategy="hash",  # so that even tiny tables span several shards
            initial_shard_count=SHARDS,
            max_shard_size=SHARD_BYTES_MAX,
            max_shard_load=SHARD_LOAD_MAX,
            merge_after_sec=0,
        ),
        sql=replace(
            config.sql,
            slow_statement_ms=-1,  # statements are timed by the real clock, which must not affect a run
            transaction_stream_size=stream_size,
            transaction_row_locks=int(escalating),
            auto_analyze=analyzing,
        ),
        columns=replace(config.columns, enabled=rocksdb, rows_min=COLUMNS_ROWS_MIN, wait_ms=COLUMNS_WAIT_MS),
    )


class SimNode:
    """One node, across all its restarts."""

    stops_when_dismissed = True
    """Set this to False so that a test can readmit a node that has left."""

    def __init__(
        self,
        world: World,
        number: int,
        nodes: int,
        *,
        asynchronous: bool = False,
        observers: int = 0,
        processes: int = 1,
        streaming: bool = False,
        analyzing: bool = False,
        rocksdb: bool = False,
        shards: Sequence[ShardDescriptor] = (),
        settings: Settings = SETTINGS,
        configure: Callable[[Config], Config] = lambda config: config,
        version: ClusterVersion = NEWEST,
        seeds: Sequence[str] = (),
    ) -> None:
        """Create node `number` of a cluster with `nodes` founding nodes, the last `observers` of which never vote.

        `processes`: the number of nodes per machine. The machines' first processes have the lowest numbers.
        `streaming`: every transaction is treated as large, so it sends its writes before it commits.
        `analyzing`: statistics are refreshed in the background.
        `rocksdb`: use real RocksDB engines, which makes the run nondeterministic.
        `shards`: the initial shards, each placed on its voters.
        `version`: the initial cluster version.
        `seeds`: the node is not a founder, and joins the members at these addresses as a separate machine.
        """
        self.id = NodeId(number)
        self.address = f"node{number}:{PORT}"
        escalating = streaming and number % 2 == 1  # so that span locks conflict with each other and with row locks
        self.config = configure(
            _config(
                asynchronous=asynchronous,
                streaming=streaming,
                escalating=escalating,
                analyzing=analyzing,
                rocksdb=rocksdb,
            )
        )
        """The contents of the configuration file, which the node reads on start and on reload."""
        files = SimFiles(self.address, world.random)
        self.disk: SimDisk = SimRocksDisk(files) if self.config.storage.engine == "rocksdb" else SimMemoryDisk(files)
        self.agent = NodeAgent
        """The agent class, which represents the installed release. A change takes effect at the next start."""
        self.failures: list[str] = []
        """Descriptions of replica failures and failed starts."""
        self.has_left = False
        self.key_file: Callable[[], str] | None = (lambda: world.key.secret) if seeds else None
        """Returns the secret in the node's key file, if it has one. The operator fetches it again for each start."""
        self.on_key: Callable[[], None] = lambda: None
        self._world = world
        self._settings = settings
        self._seeds = seeds
        machines = nodes // processes
        self._founding = Founding(
            nodes={n: f"node{n}:{PORT}" for n in range(1, nodes + 1)},
            observers={NodeId(n) for n in range(nodes - observers + 1, nodes + 1)},
            machines={NodeId(n): first_process(n, machines) for n in range(machines + 1, nodes + 1)},
            shards=shards or founding_shards(SHARDS, machines - observers),
            version=version,
        )
        rate = 1 + world.random.uniform(-DRIFT_MAX, DRIFT_MAX)
        self._machine: SimMachine | None = None
        self._place = (number - 1) // machines
        if processes > 1 and not seeds:
            self._machine = world.machines.setdefault(first_process(number, machines), SimMachine(processes, rate))
            rate = self._machine.clock_rate
        self.clock = SimClock(world, self.id, rate, world.random.randrange(-SKEW_US_MAX, SKEW_US_MAX))
        self._process_task: asyncio.Task[None] | None = None
        """The task that runs for the lifetime of the current process."""
        self._dying: set[asyncio.Task[None]] = set()
        self._twin: SimNode | None = None
        self._counters: list[TenureCounters] = []
        """The counters of every process of this node and of its copies."""
        world.listeners.append(lambda: self.node.server.connection(False) if self.running else None)
        self._make_node()

    # ---- the environment -------------------------------------------------------------------------

    def _make_node(self) -> None:
        founding = self._founding._replace(cluster_id=self._world.cluster_id)
        machine = founding.machines.get(self.id)
        self.node = Node(self._config_now(), self._environment(), seeds=self._seeds, founding=founding, machine=machine)
        """The current process, or the most recent one."""
        self.sessions = SimSessions(self.node.sessions)

    async def _read_config(self) -> Config:
        return self._config_now()

    async def _read_key(self, _security: SecurityConfig) -> ClusterKey:
        while self.key_file is not None and not self.key_file():  # the cluster has no key yet
            await self.clock.sleep(RESTART_SECONDS)
        return ClusterKey("" if self.key_file is None else self.key_file())

    def _config_now(self) -> Config:
        cluster, path = self.config.cluster, str(self.disk.directory.path)
        observer = cluster.observer or self.id in self._founding.observers
        return replace(
            self.config,
            cluster=replace(
                cluster,
                node_id=cluster.node_name or self.id,
                bind_address=self.address,
                observer=observer,
                data_directory=path,
            ),
        )

    def _environment(self) -> Environment:
        world, machine, disk = self._world, self._machine, self.disk
        disk.files.fails = partial(world.disk_error, self.id)
        rng = random.Random(world.random.getrandbits(64))
        mirrors = None if machine is None else partial(machine.mirroring, self._place, rng.getrandbits(NAME_BITS), disk)
        return Environment(
            process=Process(f"{self.address} of {world.cluster_id}", rng.randrange(1, 1 << 22), self.clock.wall_us),
            clock=self.clock,
            random=rng,
            token=lambda size: rng.randbytes(size).hex(),
            workers=Launcher(partial(SimWorker, world)),
            open_threads=partial(SimBlocking, world, self.id, disk.files),
            read_config=self._read_config,
            read_key=self._read_key,
            open_network=self._open_network,
            listen=self._listen,
            upstreams=SimUpstreams(world),
            files=disk.files,
            engines=disk,
            writes_logs=False,
            open_mirrors=mirrors,
            open_archive=lambda place, _key_file, _create: world.places[place](),
            open_followed=lambda place, _key_file: world.places[place](),
            release=self.agent,
            placement=self._settings,
            replica_options=replica_options(self.config)._replace(
                flush_entries=FLUSH_ENTRIES,
                log_entries_max=LOG_ENTRIES_MAX,
                cache_bytes=1 << 20,
                piece_bytes=PIECE_BYTES,
                scrub_rate=SCRUB_RATE,
                check_cache=check_cache,
            ),
            on_failure=self._note_failure,
        )

    def _note_failure(self, replica: Replica, error: Exception) -> None:
        self.failures.append(f"node {self.id} shard {replica.id}: {error}")
        if error is replica.failure and not isinstance(error, DatabaseError | OSError):
            self._world.bugs.append(f"node {self.id} shard {replica.id} has stopped on {error!r}")

    def _open_network(self, _node: NodeId, _cluster_id: str, rng: random.Random) -> SimNetwork:
        self._network = SimNetwork(self._world, self.address, rng.randbytes(8).hex(), self.on_key)
        return self._network

    async def _listen(self, _server: Server) -> tuple[str, int]:
        return split_address(self.address)

    # ---- state visible to clients and checkers ---------------------------------------------------

    @property
    def running(self) -> bool:
        """Whether the node is running and has its id."""
        return self._process_task is not None and self.node.parts is not None

    @property
    def is_starting(self) -> bool:
        """Whether it has a process that is still starting, or that will retry its start."""
        return self._process_task is not None and not self.running

    @property
    def serves(self) -> bool:
        """Whether it accepts writes."""
        return self.running and self.node.sessions.serves

    @property
    def host(self) -> Host | None:
        """Its replicas, while it runs."""
        return self.node.host if self.running else None

    @property
    def lifecycle(self) -> Lifecycle | None:
        """The manager of the node's incarnations (its periods of serving SQL), while the node runs."""
        return self.node.lifecycle if self.running else None

    @property
    def instance(self) -> Instance | None:
        """The SQL instance on which sessions are opened, while this node serves."""
        return self.node.instance if self.running else None

    @property
    def standby(self) -> Instance | None:
        """The instance that serves stale reads while this node cannot reach a majority."""
        return self.node.lifecycle.stale_reads.standby if self.running else None

    @property
    def controller(self) -> ClusterController | None:
        """The cluster's controller, while this node leads the meta shard."""
        return self.node.controller if self.running else None

    @property
    def believed(self) -> NodeId | None:
        """The id of the node that this node believes to be the cluster's controller."""
        return self.node.peering.controller_node() if self.running else None

    @property
    def services(self) -> ShardServices:
        """The shard leaders and shard routing of a running node."""
        return self.node.services

    @property
    def store(self) -> Store:
        """The store of a node that has joined."""
        assert self.node.store is not None, "joined"
        return self.node.store

    @property
    def locks_lost(self) -> int:
        """The number of times that this node's leaders revoked an unresponsive process's locks, across all restarts."""
        return sum(counters.locks_lost for counters in self._counters)

    @property
    def version(self) -> VersionState:
        """The cluster's version on the node's disk."""
        directory = self.disk.directory
        is_new = not directory.files.exists(directory.path / CLUSTER_FILE)
        return VersionState.at(OLDEST) if is_new else directory.version

    @property
    def key(self) -> ClusterKey:
        """The cluster key on the node's disk."""
        return ClusterKey(*DataDirectory.key_in(self.disk.directory.path, self.disk.files))

    @property
    def record(self) -> Record:
        """The node's identity record on disk (`cluster.claims`), which detects copied and rolled-back disks."""
        return read_record(self.disk.directory)

    def session(self, instance: Instance | None = None) -> Session:
        """Open a superuser session. The node must have an instance."""
        instance = instance or self.instance
        assert instance is not None, "only a node with an instance has sessions"
        return Session(instance, user="shardforge", database="shardforge")

    def connect(self) -> Driver:
        """Open a client connection. The node must be running."""
        return Driver(self.node.server.connection(False), self._world.random)

    def begin[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run a client's work on this node. It is cancelled when the node stops serving or exits."""
        return self.sessions.begin(work, self.instance)

    async def ask[A, T](self, method: Method[A, T], argument: A, seconds: float = 0.0) -> T:
        """Send an operator command over the network. Raises DatabaseError, with 08006 if there is no response."""
        network = self._world.networks.get(OPERATOR) or SimNetwork(self._world, OPERATOR)
        answer = await network.ask(self.address, method.name, packed(argument), seconds or method.seconds)
        return unpacked(answer, method.gives)

    # ---- lifecycle -------------------------------------------------------------------------------

    def start(self) -> None:
        """Start a process, unless one exists or the node has stopped permanently.

        A node that is already a cluster member is running when this returns.
        """
        if self._process_task is None and not self._is_superseded() and not self.has_left:
            self._make_node()
            self._terminated = asyncio.Event()
            self._process_task = asyncio.create_task(self._live(self.node, Begun(self.node.start()), self._terminated))

    def _is_superseded(self) -> bool:
        try:
            return bool(self.record.superseded)
        except DamageError:  # the process has to repair or report its corrupt identity
            return False

    async def _live(self, node: Node, starting: Begun, terminated: asyncio.Event) -> None:
        """Run the node like `shardforge start`, and restart it as a supervisor would."""
        try:
            if not starting.ended:
                await starting
        except DatabaseError as error:
            self.failures.append(f"node {self.id} could not start: {error}")
            await asyncio.sleep(0 if isinstance(error, SupersededError) else RESTART_SECONDS)
        else:
            self._counters.append(node.services.leaders.counters)
            membership_task = asyncio.create_task(self._wait_for_dismissal(node))
            membership_task.add_done_callback(lambda _: terminated.set())
            try:
                await terminated.wait()
            finally:
                membership_task.cancel()
            await node.stop()
        if self._process_task is asyncio.current_task():  # otherwise it has just crashed
            self._exit()
            if not terminated.is_set():
                self.start()

    async def _wait_for_dismissal(self, node: Node) -> None:
        with suppress(SupersededError):
            await node.dismissed()
            while not self.stops_when_dismissed:
                await self.clock.sleep(DOWN_AFTER_SECONDS)
                await node.dismissed()
            self.has_left = True

    async def stop(self) -> None:
        """Stop the process as SIGTERM would, and wait for it to exit."""
        if self._process_task is not None and self.running:
            self._terminated.set()
            await asyncio.wait([self._process_task])
        else:  # it could be waiting for its cluster forever
            await self.crash()

    async def crash(self) -> None:
        """Kill the process, if there is one, and lose everything that was not durable."""
        if self._process_task is not None:
            self._exit()
            await asyncio.sleep(0)

    def _exit(self) -> None:
        """Disconnect the process from all nodes, clients and its disk, and start tearing it down."""
        node, life, self._process_task = self.node, self._process_task, None
        self._network.unplug()
        self._world.resume(self.id)  # a paused process can be killed
        node.sessions.instance = None
        for connection in list(node.server.connections):
            connection.abort()
        work = [*self.sessions.cancel(), *(connection.closed for connection in node.server.connections)]
        if node.parts is not None:
            with nullcontext() if self._machine is None else self._machine.crashing(self._place):
                node.parts.kill()
        disk, self.disk = self.disk, self.disk.crash()
        disk.files.fails = lambda _: None
        dying = asyncio.create_task(_tear_down(node, life, work))
        dying.add_done_callback(lambda _: disk.close())
        self._dying.add(dying)
        dying.add_done_callback(self._dying.discard)

    async def wait_torn_down(self) -> None:
        """Wait for the tasks of crashed processes to end.

        Those tasks cannot reach the disk or the network, so their calls time out.
        """
        if self._dying:
            await asyncio.wait(self._dying)

    # ---- disks -----------------------------------------------------------------------------------

    def take_disk_of(self, node: SimNode, address: str) -> None:
        """From the next start, use `address` and a crash-consistent copy of the current disk of `node`."""
        self.disk.close()
        self.disk, self.address = node.disk.copy(address), address

    def copy_to(self, host: str) -> SimNode:
        """Return a node on another host, not yet started, with a crash-consistent copy of this node's disk."""
        twin = copy.copy(self)
        twin._process_task = twin._machine = None
        twin.address = f"{host}:{PORT}"
        twin.disk = self.disk.copy(twin.address)
        self._twin = twin
        return twin

    async def forget_copy(self) -> None:
        """Stop the copy, if there is one."""
        twin, self._twin = self._twin, None
        if twin is not None:
            await twin.crash()
            twin.disk.close()

    def spoil(self, shard: ShardId, *, log: bool, compacted: bool) -> None:
        """Corrupt a replica's log or one of its values. With `compacted`, a compaction reads the corrupt value."""
        replica = self.node.host.find(shard)
        assert replica is not None, "here"
        if log:
            self.disk.spoil_log(shard)
            scrub(replica.machine.log.checks())
        else:
            self.disk.spoil_engine(replica.machine.engine, compacted=compacted)


async def _tear_down(node: Node, life: asyncio.Task[None] | None, work: Sequence[asyncio.Future[Any]]) -> None:
    await cancel_all([life])
    await node.kill()
    await asyncio.wait(work)


async def end_all(nodes: Sequence[SimNode]) -> None:
    """Crash all running nodes, and wait until their tasks have ended."""
    for node in nodes:
        await node.forget_copy()
        await node.crash()
    for node in nodes:
        await node.wait_torn_down()
        node.disk.close()
