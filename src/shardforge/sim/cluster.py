"""Nodes of a simulated cluster: the real node from its replicas to its SQL sessions, over simulated ports, no sockets.

What is simulated is the ports and the crash: a node that crashes keeps what its files had made durable, and nothing
else. What a session was doing is never heard of again.
Only nodes whose disks were copied announce their addresses, and ask whether they are superseded. The others never move.
"""

from __future__ import annotations

import asyncio
import copy
import random
from collections.abc import Callable, Coroutine, Sequence
from contextlib import nullcontext
from dataclasses import replace
from typing import Any, TypeVar

from shardforge.cluster.claims import Record
from shardforge.cluster.founding import Presence
from shardforge.cluster.key import ClusterKey
from shardforge.cluster.plan import Settings
from shardforge.cluster.rebalance import Balance
from shardforge.config import Config
from shardforge.config.live import LiveConfig
from shardforge.ids import NodeId, ShardId
from shardforge.node.agent import NodeAgent
from shardforge.node.controller.loop import ClusterController
from shardforge.node.controller.supervisor import Founders
from shardforge.node.keyring import Keyring
from shardforge.node.lifecycle import Lifecycle
from shardforge.node.membership.address import AddressAnnouncer
from shardforge.node.membership.discovery import WHO
from shardforge.node.membership.record import SupersededError
from shardforge.node.membership.takeover import Claimant
from shardforge.node.reports import AddressBook
from shardforge.rpc.calls import pack
from shardforge.server.sessions import Sessions
from shardforge.shard.disk.files import MemoryFiles, Shelf
from shardforge.shard.host.host import Host
from shardforge.shard.replica.replica import Replica
from shardforge.shard.services import ShardServices
from shardforge.shard.sharing.machine import NAME_BITS
from shardforge.shard.state.descriptor import ShardDescriptor, initial_shards
from shardforge.sim.driver import Driver
from shardforge.sim.machines import SimMachine, first_process
from shardforge.sim.network import SimNetwork
from shardforge.sim.sessions import SimSessions
from shardforge.sim.true_time import SKEW_US_MAX
from shardforge.sim.upstreams import SimUpstreams
from shardforge.sim.world import SimBlocking, SimClock, World
from shardforge.sql.execute.remote_filter.reading import read_remote_filter
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.session import Session
from shardforge.storage.damage import DamageError
from shardforge.storage.files import failure
from shardforge.telemetry.counters import Telemetry
from shardforge.txn.hosts import replica_options
from shardforge.txn.store import Store
from shardforge.versions import NEWEST, ClusterVersion, VersionState

T = TypeVar("T")

SHARDS = 2
FACTOR = 3
DOWN_AFTER_SECONDS = 3
DRIFT_MAX = 0.01
FLUSH_ENTRIES = 15
LOG_ENTRIES_MAX = 30
"""So few that a node which was away for a moment needs a snapshot."""
PIECE_BYTES = 512
"""So little that a snapshot takes many pieces, and can be interrupted between them."""
SCRUB_RATE = 5000
"""So much that each replica is read every few seconds, and so little that clients meet damage too."""
GC_RETENTION_SECONDS = 2
MAX_STALENESS_MS = 1500
SHARD_BYTES_MAX = 1 << 30
"""So much that a shard splits only when it is told to."""
SHARD_LOAD_MAX = 0
SETTINGS = Settings(Balance(threshold=0.2, slack_bytes=500), moves_max=2)
"""Nodes may differ by so little that replicas move now and then."""
STEADY = Settings(SETTINGS.balance, balancing=False)
"""The controller moves nothing for the sake of balance."""


def founding_shards(count: int, nodes: int) -> list[ShardDescriptor]:
    """The shards of a new cluster, whose replicas are on the first of its voting nodes."""
    return initial_shards(count, [NodeId(n + 1) for n in range(min(FACTOR, nodes))])


def _config(*, asynchronous: bool, streaming: bool, escalating: bool, analyzing: bool) -> Config:
    config = Config()
    stream_size = 1 if streaming else config.sql.transaction_stream_size
    return replace(
        config,
        storage=replace(config.storage, engine="memory", gc_retention_sec=GC_RETENTION_SECONDS),
        replication=replace(
            config.replication,
            factor=FACTOR,
            down_after_sec=DOWN_AFTER_SECONDS,
            async_replication=asynchronous,
            max_staleness_ms=MAX_STALENESS_MS,
        ),
        sharding=replace(
            config.sharding,
            strategy="hash",  # so that tables of a few rows lie in several shards
            initial_shard_count=SHARDS,
            max_shard_size=SHARD_BYTES_MAX,
            max_shard_load=SHARD_LOAD_MAX,
            merge_after_sec=0,
        ),
        sql=replace(
            config.sql,
            transaction_stream_size=stream_size,
            transaction_row_locks=int(escalating),
            auto_analyze=analyzing,
        ),
        columns=replace(config.columns, enabled=False),  # it works on threads
    )


class SimNode:
    """One node; its files outlive it."""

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
        shards: Sequence[ShardDescriptor] = (),
        settings: Settings = SETTINGS,
        configure: Callable[[Config], Config] = lambda config: config,
        version: ClusterVersion = NEWEST,
    ) -> None:
        """Node `number` of `nodes`, the last `observers` of which never vote.

        `processes`: so many nodes share each machine. The machines' first processes have the lowest numbers.
        `streaming`: every transaction is so large that its writes do not wait for its commit.
        `analyzing`: statistics are renewed in the background.
        `shards`: the cluster begins with these, each on its voters.
        `version`: the cluster begins at this one.
        """
        self.id = NodeId(number)
        self.host: Host | None = None
        self.lifecycle: Lifecycle | None = None
        self.failures: list[str] = []
        """Replicas that stopped, and why."""
        self.key = ClusterKey()
        """The cluster key on the node's disk."""
        self.agent = NodeAgent
        """It stands for the release that is installed, from the next start on."""
        self._kept_version = VersionState.at(version)
        self.on_key: Callable[[], None] = lambda: None
        self._world = world
        escalating = streaming and number % 2 == 1  # so that locks on spans meet each other, and row locks too
        self._config = configure(
            _config(asynchronous=asynchronous, streaming=streaming, escalating=escalating, analyzing=analyzing)
        )
        self._settings = settings
        self._everyone = {NodeId(n): f"node{n}" for n in range(1, nodes + 1)}
        """The addresses on the node's disk."""
        self.address = self._everyone[self.id]
        self.record = Record(address=self.address, files=self.address)
        """The claims on the node's disk. Each address has files of its own."""
        self._twin: SimNode | None = None
        self._was_copied = False
        self._announcer: AddressAnnouncer | None = None
        self._belonging: asyncio.Task[None] | None = None
        self._observers = {NodeId(n) for n in range(nodes - observers + 1, nodes + 1)}
        machines = nodes // processes
        self._further = {NodeId(n): first_process(n, machines) for n in range(machines + 1, nodes + 1)}
        self._forked: Shelf = {}
        self._held: set[ShardId] = set()
        """The shards that had a replica since the node started."""
        shards = shards or founding_shards(SHARDS, machines - observers)
        self._shards = {shard.id: shard for shard in shards if self.id in shard.voters}
        self._files = {shard: MemoryFiles(shelf=self._forked) for shard in self._shards}
        rate = 1 + world.random.uniform(-DRIFT_MAX, DRIFT_MAX)
        offset_us = world.random.randrange(-SKEW_US_MAX, SKEW_US_MAX)
        self._machine: SimMachine | None = None
        self._place = (number - 1) // machines
        if processes > 1:
            self._machine = world.machines.setdefault(first_process(number, machines), SimMachine(processes, rate))
            rate = self._machine.clock_rate
        self.clock = SimClock(world, self.id, rate, offset_us)
        self._network: SimNetwork | None = None
        self._peering: NodeAgent | None = None
        self._starts = 0
        self._locks_lost_before = 0
        self._dying: set[asyncio.Task[None]] = set()
        world.listeners.append(lambda: self.sessions.accept() if self.running else None)
        self.sessions = self._new_sessions()

    async def _keep_key(self, key: ClusterKey) -> None:
        self.key = key
        self.on_key()

    def _new_sessions(self) -> SimSessions:
        return SimSessions(Sessions(LiveConfig(self._config), Telemetry(), self.clock))

    # ---- what clients see ------------------------------------------------------------------------

    @property
    def running(self) -> bool:
        """Whether the node runs."""
        return self.host is not None

    @property
    def instance(self) -> Instance | None:
        """The instance that sessions belong to, while this node serves."""
        return self.sessions.connected.instance

    @property
    def standby(self) -> Instance | None:
        """The instance of stale reads, while this node reaches no majority."""
        return None if self.lifecycle is None else self.lifecycle.stale_reads.standby

    @property
    def services(self) -> ShardServices:
        """The leaders and the way to all shards, of a node that runs."""
        assert self.lifecycle is not None, "running"
        return self.lifecycle.services

    @property
    def store(self) -> Store:
        """The store of a node that has joined."""
        incarnation = None if self.lifecycle is None else self.lifecycle.incarnation
        assert incarnation is not None, "joined"
        return incarnation.store

    @property
    def locks_lost(self) -> int:
        """How often this node's leaders have taken a silent process's locks, in all its lives."""
        return self._own_locks_lost + (0 if self._twin is None else self._twin.locks_lost)

    @property
    def _own_locks_lost(self) -> int:
        return self._locks_lost_before + (self.services.leaders.counters.locks_lost if self.running else 0)

    @property
    def controller(self) -> ClusterController | None:
        """The cluster's controller, while this node leads the meta shard."""
        return None if self.lifecycle is None else self.lifecycle.controller

    @property
    def version(self) -> VersionState:
        """The cluster's version on the node's disk."""
        return self._kept_version if self._peering is None or not self.running else self._peering.version

    @property
    def serves(self) -> bool:
        """Whether it takes writes."""
        return self.sessions.connected.serves

    @property
    def believed(self) -> NodeId | None:
        """The controller, as far as this node knows."""
        return None if self._peering is None else self._peering.controller_node()

    def session(self, instance: Instance | None = None) -> Session:
        """A new session of the superuser, on a node that has an instance."""
        instance = instance or self.instance
        assert instance is not None, "only a node with an instance has sessions"
        return Session(instance, user="shardforge", database="shardforge")

    def connect(self) -> Driver:
        """A new connection of a client, to a node that runs."""
        return Driver(self.sessions.accept(), self._world.random)

    def begin(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run a client's work on this node; it is cancelled when the node ceases to serve, or to live."""
        return self.sessions.begin(work, self.instance)

    # ---- life ------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start over the files that there are, unless they are superseded."""
        world = self._world
        if self.record.superseded:
            return
        self._starts += 1
        self.sessions = self._new_sessions()
        self._network = network = SimNetwork(world, self.id, self.address, f"{self.address} at {self._starts}")
        network.claims.holds = False
        blocking = SimBlocking(world, self.id)
        options = replica_options(self._config)._replace(
            flush_entries=FLUSH_ENTRIES,
            log_entries_max=LOG_ENTRIES_MAX,
            cache_bytes=1 << 20,
            piece_bytes=PIECE_BYTES,
            scrub_rate=SCRUB_RATE,
        )
        host = Host(
            self.id,
            self._open,
            network,
            self.clock,
            blocking,
            options,
            random.Random(world.random.getrandbits(64)),
            self._failed,
        )
        mirroring = None
        if self._machine is not None:
            mirroring = self._machine.mirroring(self.id, self._place, world.random.getrandbits(NAME_BITS))
            self._machine.hosts[self.id] = host
        host.open(list(self._shards.values()))
        self._held = set(self._shards)
        host.reshape_listeners.append(lambda replica: self._held.add(replica.id))
        self.host = host
        retention_us = round(self._config.storage.gc_retention_sec * 1e6)
        services = ShardServices(
            host, network, self._everyone.keys, self.clock, blocking, retention_us, read_remote_filter, mirroring
        )
        live, address = self.sessions.connected.live, self.address
        version = self._kept_version
        self._peering = self.agent(services, None, network, blocking, self.clock, lambda: address, live, version)
        self._peering.learn(AddressBook(0, NodeId(0), list(self._everyone.items())))
        self.lifecycle = Lifecycle(
            live,
            services,
            self._peering,
            self.sessions,
            self.clock,
            blocking,
            SimUpstreams(world),
            self.sessions.connected.telemetry,
            random.Random(world.random.getrandbits(64)),
            self._settings,
            Founders(self._everyone, self._observers, self._further),
            Keyring(self.key, self._peering.calls, self._keep_key, lambda: f"node {self.id} at {self._starts}"),
            self.clock.wall_us(),
            "simulated",
            open_archive=lambda place, _key_file, _create: world.places[place](),
            open_followed=lambda place, _key_file: world.places[place](),
        )
        claimant = self._claimant(host, self._peering, network, blocking)
        if claimant.resume():
            self._work()
        if self._was_copied:
            self._belonging = asyncio.create_task(self._belong(None if network.claims.holds else claimant))

    def _work(self) -> None:
        assert self.host is not None, "running"
        assert self.lifecycle is not None, "running"
        self.sessions.connected.stale_reads = self.lifecycle.stale_reads
        self.host.start()
        self.lifecycle.start()

    def _claimant(self, host: Host, peering: NodeAgent, network: SimNetwork, blocking: SimBlocking) -> Claimant:
        """The node's claim to its id. From here on it answers what the others ask about theirs."""

        def store(record: Record) -> None:
            if self.host is host:
                self.record = record

        async def write(record: Record) -> None:
            try:
                await blocking.run(lambda: store(record))
            except OSError as error:
                raise failure(error, "write the claims") from error

        async def present(_body: bytes) -> bytes:
            claims = network.claims
            return pack(Presence(claims.run, [], cluster_id=network.cluster_id, node=self.id, claim=claims.own))

        network.serve_by_address(WHO.name, present)
        claimant = Claimant(host, peering, network, self.clock, self.record, write, self.address, ())
        self._announcer = AddressAnnouncer(
            self.id, peering, network, self.clock, lambda: self.controller, claimant, _nothing, _nothing
        )
        return claimant

    async def _belong(self, claimant: Claimant | None) -> None:
        """Get the id by `claimant`, if there is one. Then run until this process is superseded."""
        assert self._announcer is not None, "running"
        try:
            if claimant is not None:
                if not await claimant.begin():
                    await claimant.take_over()
                self._work()
            while True:  # tests take a node back that has left
                await self._announcer.end()
                await self.clock.sleep(DOWN_AFTER_SECONDS)
        except SupersededError:
            self._belonging = None
            await self.crash()

    # ---- copies ----------------------------------------------------------------------------------

    def copy_to(self, address: str) -> SimNode:
        """A node that does not run yet, at another address, with what a crash would leave of this one's disk now."""
        if self.running and not self._was_copied:
            self._belonging = asyncio.create_task(self._belong(None))
        self._was_copied = True
        twin = copy.copy(self)
        twin.host = twin.lifecycle = twin._belonging = twin._machine = None
        twin._locks_lost_before, twin.sessions = 0, self._new_sessions()
        twin.take_disk_of(self, address)
        self._twin = twin
        return twin

    async def forget_copy(self) -> None:
        """End the copy, if it runs."""
        if (twin := self._twin) is not None:
            if twin.running:
                await twin.crash()
            self._twin, self._locks_lost_before = None, self._locks_lost_before + twin.locks_lost

    def take_disk_of(self, node: SimNode, address: str) -> None:
        """Have what a crash would leave of a node's disk now, and an address, from the next start on."""
        host, peering = node.host, node._peering
        shards, files, forked = dict(node._shards), dict(node._files), dict(node._forked)
        self.address, self.record, self.key, self._kept_version = address, node.record, node.key, node.version
        self._everyone = dict(node._everyone)
        if host is not None and peering is not None:
            self._everyone.update(peering.book.nodes)
            for shard, (made, child) in forked.items():  # also one that had no replica yet
                if shard not in shards:
                    shards[shard], files[shard] = made, child
            gone = node._held - {replica.id for replica in host.replicas} - host.lost.keys()
            shards = {shard: what for shard, what in shards.items() if shard not in gone}
        for shard in shards:
            engine, log = files[shard].engine, files[shard].log
            kept = self._world.random.randint(0, engine.unflushed_count)
            files[shard] = MemoryFiles(engine.crash(kept), log.crash(), forked)
        self._shards, self._files, self._forked = shards, files, forked

    # ---- disks and crashes -----------------------------------------------------------------------

    def _open(self, shard: ShardDescriptor) -> MemoryFiles:
        if self.host is not None:  # a replica that is new here: what an earlier one left was deleted
            self._shards[shard.id] = shard
            self._held.add(shard.id)
            self._files[shard.id] = MemoryFiles(shelf=self._forked)
        return self._files[shard.id]

    def _failed(self, replica: Replica, error: Exception) -> None:
        self.failures.append(f"node {self.id} shard {replica.id}: {error}")

    def spoil(self, shard: ShardId, *, log: bool, compacted: bool) -> None:
        """Let the disk lose bytes of a replica: of its log, or of a value, which a compaction may have read."""
        files = self._files.get(shard) or self._forked[shard][1]
        if log:
            files.log.damage = DamageError("the log is damaged")
        elif files.engine.pairs:
            files.engine.spoiled = frozenset((self._world.random.choice(files.engine.pairs.keys()),))
            files.engine.compacted_damage = compacted

    async def crash(self) -> None:
        """Lose everything that was not durable."""
        host, lifecycle = self.host, self.lifecycle
        assert host is not None, "running"
        assert lifecycle is not None, "running"
        assert self._network is not None, "running"
        self._network.close()
        self._world.resume(self.id)  # a process that stands still can be killed
        sessions = self.sessions.kill()
        with nullcontext() if self._machine is None else self._machine.crashing(self._place):
            host.kill()
        self._locks_lost_before = self._own_locks_lost
        self.take_disk_of(self, self.address)
        self.host = self.lifecycle = None
        if self._belonging is not None:
            self._belonging.cancel()
        dying = asyncio.create_task(_clear_up(lifecycle, sessions))
        self._dying.add(dying)
        dying.add_done_callback(self._dying.discard)
        await asyncio.sleep(0)

    async def cleared_up(self) -> None:
        """Return when the tasks of its crashed runs have ended. These reach neither disk nor network, and time out."""
        if self._dying:
            await asyncio.wait(self._dying)


async def _nothing() -> None:
    """A simulated node knows its own address, and has no list of others."""


async def _clear_up(lifecycle: Lifecycle, sessions: asyncio.Future[Any]) -> None:
    await asyncio.gather(lifecycle.stop(), sessions)


async def end_all(nodes: Sequence[SimNode]) -> None:
    """Crash the nodes that run, and wait until nothing of them is left."""
    for node in nodes:
        await node.forget_copy()
        if node.running:
            await node.crash()
    for node in nodes:
        await node.cleared_up()
