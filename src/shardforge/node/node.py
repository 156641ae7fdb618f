"""The composition root: a configuration becomes one running node, and stops again.

Order of start: data directory (locked), logs, replicas (recovery), the first incarnation. The listener
opens early, and clients wait. The reverse to stop. A stop needs no clean-up to be safe: start-up is recovery.
"""

from __future__ import annotations

import asyncio
import logging
import random
import secrets
import socket
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from shardforge import __version__
from shardforge.adapters.blocking import ThreadBlocking
from shardforge.adapters.clock import SystemClock
from shardforge.adapters.recursion import allow_nested_routines
from shardforge.adapters.upstreams import LibpqUpstreams
from shardforge.backup.schedule.job import backup_metrics
from shardforge.cluster.claims import Record
from shardforge.cluster.key import ClusterKey
from shardforge.cluster.plan import Settings
from shardforge.cluster.rebalance import Balance
from shardforge.config import Config, ConfigError
from shardforge.config.live import LiveConfig
from shardforge.config.loading import first_password
from shardforge.ids import NodeId
from shardforge.node import standby
from shardforge.node.admin import DECOMMISSION, LEAVE, LOCKS, MERGE, MOVE, SCATTER, SPLIT, STATUS, Operations
from shardforge.node.agent import NodeAgent
from shardforge.node.controller.consistency_check import VERIFY, Verification
from shardforge.node.controller.loop import ClusterController
from shardforge.node.controller.supervisor import Founders
from shardforge.node.integrity import BEGIN_CHECK, POLL_CHECK, IntegrityChecks
from shardforge.node.keyring import Keyring
from shardforge.node.lifecycle import Lifecycle
from shardforge.node.membership.address import AddressAnnouncer
from shardforge.node.membership.admission import AdmissionService
from shardforge.node.membership.arrival import Arrival
from shardforge.node.membership.identity import LocalIdentity
from shardforge.node.membership.join import JOIN
from shardforge.node.membership.own_address import OwnAddress
from shardforge.node.membership.record import SupersededError, name_of_files, read_record, write_record
from shardforge.node.membership.takeover import Claimant
from shardforge.node.memory import memory_metrics
from shardforge.node.metrics import MetricValues, NodeMetrics
from shardforge.node.monitoring import Monitoring
from shardforge.node.public import cluster_of
from shardforge.node.reloading import Reloader
from shardforge.node.replication_metrics import replication_metrics
from shardforge.node.reports import AddressBook
from shardforge.node.safety import CHECK_STOP, MAY_STOP, Safety
from shardforge.node.space import DiskWatch
from shardforge.ports import Network
from shardforge.rpc.calls import Method
from shardforge.scheduler.jobs import Runner
from shardforge.scheduler.waiting import cancel_all
from shardforge.server.authentication import is_trusted, origin_of
from shardforge.server.grpc.gateway import Gateway
from shardforge.server.peer.network import PeerNetwork
from shardforge.server.server import Server
from shardforge.server.sessions import Sessions
from shardforge.server.siblings import Siblings
from shardforge.server.tls import Certificates
from shardforge.shard.disk.files import Shelf
from shardforge.shard.host.host import FilesOf, Host
from shardforge.shard.services import ShardServices
from shardforge.shard.sharing.machine import NAME_BITS, Machine
from shardforge.sql.catalog.collations import libc_order
from shardforge.sql.execute.remote_filter.reading import read_remote_filter
from shardforge.sql.session.instance import Instance
from shardforge.storage.process_folders import require_whole
from shardforge.telemetry.counters import Telemetry
from shardforge.txn.hosts import engine_memory, mirroring_on_disk, open_host
from shardforge.txn.store import Store
from shardforge.versions import ClusterVersion

DRAIN_SECONDS = 8.0
"""How long running statements may go on when a node stops. Where other nodes can take its clients, it waits less."""

log = logging.getLogger("shardforge.node")


class Founding(NamedTuple):
    """A cluster that is new with several nodes, as tests make it."""

    cluster_id: str
    nodes: Mapping[int, str]
    """The nodes' addresses, by id."""
    files_of: FilesOf | None = None
    """Where replicas are kept, with the memory engine; they outlive the node."""
    network: Network | None = None
    """The network between the nodes; None means TCP."""
    make_peers: Callable[..., PeerNetwork] = PeerNetwork
    forked: Shelf | None = None
    """Where replicas that come out of splits are kept, with the memory engine."""
    key: ClusterKey | None = None
    """The cluster key, where all nodes hold it from the start."""


class Node:
    """One running node."""

    def __init__(
        self,
        config: Config,
        *,
        seeds: Sequence[str] = (),
        founding: Founding | None = None,
        sockets: Sequence[socket.socket] = (),
        machine: NodeId | None = None,
        siblings: Siblings | None = None,
        listening_since: float | None = None,
        source: Callable[[], Config] | None = None,
    ) -> None:
        """`seeds` take the place of `cluster.join`. Without any, a new node is a cluster of its own.

        `sockets` listen already, in place of new ones. `machine`: the first process of this machine, if it is not this.
        `siblings`: the processes of this machine, if a parent runs them all.
        `listening_since`: when the sockets were opened, by the monotonic clock, if members may have dialled them.
        `source` reads the configuration again.
        """
        self.config = config
        """As it was at the start."""
        self.live = LiveConfig(config)
        self.machine = machine
        self.telemetry = Telemetry()
        self.clock = SystemClock()
        self.jobs = Runner(self.clock)
        self.host: Host | None = None
        self.services: ShardServices | None = None
        self.lifecycle: Lifecycle | None = None
        self.peering: NodeAgent | None = None
        self.admitting: AdmissionService | None = None
        self.operations: Operations | None = None
        self.safety: Safety | None = None
        self.sessions = Sessions(self.live, self.telemetry, self.clock, siblings)
        self.server: Server | None = None
        self._seeds = tuple(seeds or config.cluster.seeds)
        self._address = OwnAddress(config.cluster, machine)
        self._listening_since = listening_since
        self._source = source
        self._reloader: Reloader | None = None
        self._monitoring = Monitoring(self, siblings)
        self._founding = founding or Founding("", {})
        self._sockets = sockets
        self._siblings = siblings
        self.network: PeerNetwork | None = None
        self._local = LocalIdentity(config, machine)
        self._random = random.Random()
        self._started_us = self.clock.wall_us()
        self._blocking: ThreadBlocking | None = None
        self._belonging: AddressAnnouncer | None = None
        self._taking_over: asyncio.Task[None] | None = None
        self._metrics: NodeMetrics | None = None
        self._disk: DiskWatch | None = None

    @property
    def id(self) -> NodeId:
        """This node's id: in a cluster that it joins, not before it is admitted."""
        return self._local.id

    @property
    def cluster_id(self) -> str:
        """The cluster that this node belongs to; empty before it is admitted."""
        return "" if self.network is None else self.network.cluster_id

    @property
    def instance(self) -> Instance | None:
        """The instance that sessions run on, once this node has joined the others."""
        return self.sessions.instance

    @property
    def store(self) -> Store | None:
        """The store of that instance."""
        incarnation = None if self.lifecycle is None else self.lifecycle.incarnation
        return None if incarnation is None else incarnation.store

    @property
    def controller(self) -> ClusterController | None:
        """The cluster's controller, while this node leads the meta shard."""
        return None if self.lifecycle is None else self.lifecycle.controller

    @property
    def advertised(self) -> str:
        """Where other nodes reach this one."""
        return self._address()

    @property
    def address(self) -> tuple[str, int]:
        """Where it listens."""
        return self._address.listening

    @property
    def http_port(self) -> int:
        """The port of the console and the metrics; 0: there is none."""
        return 0 if self._monitoring.site is None else self._monitoring.site.port

    async def start(self) -> None:
        """Bring the node up. Raises DatabaseError, with everything released, when it cannot."""
        try:
            await self._start()
        except BaseException:
            if self.server is not None:
                await self.server.drain(0)  # it may listen already
            await self._release()
            raise

    async def _start(self) -> None:
        config, local, founding = self.config, self._local, self._founding
        allow_nested_routines()
        self._blocking = ThreadBlocking()
        self._reloader = reloader = Reloader(self.live, self._source, self._address, self.clock, self.jobs)
        first_password(config.security)  # a file that cannot be read is told at once
        if libc_order(config.sql.initial_locale or "C") is None:
            raise ConfigError(f"sql.initial_locale {config.sql.initial_locale}: expected a locale such as en_US.UTF-8")
        known = local.open_known()
        record = read_record(local.directory)
        if record.superseded:
            raise SupersededError(record.superseded)
        if self._siblings is None and local.directory is not None:
            require_whole(local.directory.path)
        self.network = tcp = founding.make_peers(
            NodeId(0) if known is None else self.id, "" if known is None else known.cluster_id, self._random
        )
        tcp.own_address, tcp.trusts = self._address, self._trusts
        tcp.claims.own, tcp.claims.holds = record.claim, known is None
        tcp.cluster_version = self._cluster_version
        tcp.own_problem = lambda: reloader.certificates.problem(self.clock.wall_us())
        if known is None and not self._seeds and self._listening_since is None:
            known = local.found(tcp, founding.cluster_id)
        local.key = founding.key or local.key
        self._use_key(local.key)
        arrival = Arrival(config, self._seeds, local, tcp, self._address, self.clock, lambda: self.peering)
        gateway = Gateway(self.sessions, self._blocking, cluster_of(self))
        self.server = Server(config, self.sessions, tcp, gateway)
        reloader.users.append(self._use_certificates)
        self._use_certificates(reloader.certificates)
        await local.update_format(tcp)
        hands_on = self._siblings is not None and self.machine is None and config.cluster.processes_used > 1
        self._address.listening = await self.server.listen(self._sockets, holds_clients=hands_on)
        await self._monitoring.listen(gateway, reloader.certificates.web)
        reloader.watch()
        identity = await arrival.identity(known, self._listening_since)
        self._use_key(local.key)
        log.info("ShardForge %s starts as node %d of %s", __version__, self.id, identity.cluster_name)
        network = founding.network or tcp
        voters = [NodeId(node) for node in sorted(founding.nodes)] or [self.id]
        memory, mirroring = engine_memory(config), None
        if self._siblings is not None and self._siblings.memory is not None and local.directory is not None:
            machine = Machine(self.id, self._siblings.memory, secrets.randbits(NAME_BITS))
            mirroring = mirroring_on_disk(local.directory, config, memory, machine)
        self.host = open_host(
            local.directory,
            config,
            self.clock,
            self._blocking,
            network,
            self._random,
            self.id,
            voters if identity.founder else (),
            founding.files_of,
            founding.forked,
            memory=memory,
            jobs=self.jobs,
        )
        retention_us = round(config.storage.gc_retention_sec * 1e6)
        self.services = ShardServices(
            self.host, network, self._nodes, self.clock, self._blocking, retention_us, read_remote_filter, mirroring
        )
        self.peering = NodeAgent(
            self.services,
            local.directory,
            network,
            self._blocking,
            self.clock,
            self._address,
            self.live,
            local.version(founder=identity.founder),
        )
        if local.book is not None:
            self.peering.learn(local.book)
            await self.peering.keep()
        elif founding.nodes:
            nodes = [(NodeId(node), address) for node, address in founding.nodes.items()]
            self.peering.learn(AddressBook(0, NodeId(0), nodes))
        await self._address.find(self.peering.book)
        reloader.check()
        record, files = read_record(local.directory), name_of_files(local.directory)  # the directory may be a new one
        claimant = Claimant(self.host, self.peering, tcp, self.clock, record, self._keep_record, files, self._seeds)
        keyring = Keyring(local.key, self.peering.calls, self._keep_key, lambda: secrets.token_hex(32))
        self.admitting = AdmissionService(
            identity,
            self.live,
            tcp,
            self._address,
            self.peering,
            keyring,
            lambda: self.controller,
            lambda: self.instance,
        )
        tcp.serve_strangers(JOIN.name, self.admitting.on_stranger)
        self.operations = Operations(
            self.live,
            identity,
            self.host,
            self.peering,
            lambda: self.controller,
            lambda: self.clock.monotonic_ns() / 1e9,
            lambda: self.instance,
            lambda: None if self.lifecycle is None else self.lifecycle.backup_status(),
        )
        self.safety = Safety(
            self.machine or self.id,
            self.live,
            self.peering,
            self.clock,
            self.operations.status,
            lambda: self.sessions.stopping,
        )
        self._metrics = NodeMetrics(self.host, self.peering, tcp, self.operations, self._store_metrics)
        peering = self.peering
        self._belonging = AddressAnnouncer(
            self.id,
            peering,
            network,
            self.clock,
            lambda: self.controller,
            claimant,
            lambda: self._address.find(peering.book),
            arrival.find_members,
        )
        Verification(
            self.host,
            self._blocking,
            self.peering.calls,
            self.operations.leader_of,
            lambda: None if self.instance is None else self.instance.workers,
        )
        IntegrityChecks(self.id, peering.calls, peering.gate, self.clock, lambda: self.instance)
        founders = {NodeId(n): address for n, address in founding.nodes.items()}
        self.lifecycle = Lifecycle(
            self.live,
            self.services,
            self.peering,
            self.sessions,
            self.clock,
            self._blocking,
            LibpqUpstreams(),
            self.telemetry,
            self._random,
            Settings(Balance(config.sharding.rebalance_threshold), rest_seconds=config.sharding.rest_sec),
            Founders(founders or {self.id: self.advertised}),
            keyring,
            self._started_us,
            identity.cluster_id,
            self.machine,
        )
        tcp.serve_strangers(STATUS.name, self.operations.status_for_stranger)
        for_operators: list[Method[Any, Any]] = [VERIFY, LOCKS, LEAVE, DECOMMISSION, SPLIT, MERGE, MOVE, SCATTER]
        for method in (*for_operators, MAY_STOP, CHECK_STOP, BEGIN_CHECK, POLL_CHECK, *standby.METHODS):
            tcp.open_to_operators(method.name)
        if local.directory is not None:
            self._disk = DiskWatch(self.host, local.directory, self._blocking, self.clock)
            await self._disk.start()
        if await claimant.begin():
            await self._work()
        else:  # it may need nodes that are started after this one
            self._taking_over = asyncio.create_task(self._take_over(claimant), name="takeover")
        self._monitoring.start()
        log.info("ready for connections on %s:%d", *self.address)

    async def _take_over(self, claimant: Claimant) -> None:
        await claimant.take_over()
        await self._work()

    async def _work(self) -> None:
        """Start the replicas and the incarnations. This process holds its id."""
        assert self.host is not None, "opened"
        assert self.lifecycle is not None, "made"
        self.host.start()
        self.lifecycle.start()
        self.sessions.stale_reads = self.lifecycle.stale_reads
        if self.host.find_meta() is not None and self.host.meta.group.alone:
            await self.lifecycle.first_incarnation()

    async def _keep_record(self, record: Record) -> None:
        directory = self._local.directory
        assert self._blocking is not None, "running"
        if directory is not None:
            await self._blocking.run(lambda: write_record(directory, record))

    async def _keep_key(self, key: ClusterKey) -> None:
        directory = self._local.directory
        assert self._blocking is not None, "running"
        if directory is not None:
            await self._blocking.run(lambda: directory.write_key(key.secret, key.required))
        self._use_key(key)

    def _use_key(self, key: ClusterKey) -> None:
        if self.network is not None:
            required = self.config.security.require_cluster_key
            member = bool(self.network.cluster_id)
            self.network.use_key(ClusterKey(key.secret if required or member else "", key.required and required))

    def _cluster_version(self) -> ClusterVersion:
        return self._local.version(founder=False).version if self.peering is None else self.peering.gate.version

    def _nodes(self) -> list[NodeId]:
        """All nodes that this one knows of, itself included."""
        return sorted(
            {self.id, *(() if self.network is None else self.network.nodes), *map(NodeId, self._founding.nodes)}
        )

    async def dismissed(self) -> None:
        """Return when this node has left the cluster, and is to stop. Raises SupersededError, and it is to stop too."""
        assert self._belonging is not None, "running"
        try:
            if self._taking_over is not None:
                await self._taking_over
            await self._belonging.end()
        except SupersededError:
            self.sessions.stopping = True  # it can serve nobody, so it does not linger
            raise

    def metrics(self) -> MetricValues:
        """Metrics for monitoring. To be called on the event loop."""
        return {} if self._metrics is None else self._metrics.read()

    def _store_metrics(self) -> MetricValues:
        if self.lifecycle is None or self._reloader is None:
            return {}
        own = {**self._reloader.metrics(), "ready": int(self.sessions.ready)}
        stored = {} if self.store is None else self.store.metrics()
        return {
            **own,
            **memory_metrics(self.lifecycle.budget),
            **self.lifecycle.stale_reads.metrics(),
            **stored,
            **backup_metrics(self.lifecycle.backup_status()),
            **replication_metrics(self.lifecycle.incarnation),
        }

    def _use_certificates(self, certificates: Certificates) -> None:
        if self.network is not None and self.server is not None:
            self.network.use_tls(certificates.peers, mixed=self.live.now.security.mixed_tls)
            self.server.use_tls(certificates.clients)
        if self._monitoring.site is not None:
            self._monitoring.site.use_tls(certificates.web)

    def _trusts(self, transport: asyncio.BaseTransport) -> bool:
        """Whether a command without a key or a certificate may operate the cluster.

        One on this machine may while no role has a password. Afterwards it could be a proxy for anybody.
        """
        origin, instances = origin_of(transport, tls=False), self.sessions.instances
        if origin is None:
            return False
        local = origin.server is not None and origin.host == origin.server[0]
        is_open = bool(instances) and not instances[0].catalog.has_passwords
        return is_trusted(self.live.now.security, origin) or (local and is_open)

    async def kill(self) -> None:
        """Stop at once, as a crash would: nothing is handed over, nothing made durable. For tests."""
        assert self.host is not None, "running"
        assert self.server is not None, "running"
        self.host.kill()
        if self.network is not None:
            await self.network.close()
        await self.server.drain(0)
        self.host = None
        await self._release()

    # ---- stopping --------------------------------------------------------------------------------

    async def linger(self) -> None:
        """Be unready, and serve on until load balancers have noticed and pools have let go."""
        if self.sessions.stopping or self.server is None:
            return
        self.sessions.stopping = True
        cluster, site = self.live.now.cluster, self._monitoring.site
        if site is not None and site.is_watched:
            log.info("this node is unready, and stops in %g s", cluster.unready_sec)
            await self.clock.sleep(cluster.unready_sec)
        await self.server.await_departures(cluster.drain_sec)

    async def stop(self) -> None:
        """Let the clients' work end, give the shards to other leaders, and stop. Each step is bounded in time."""
        await self.linger()
        if self.server is not None:
            log.info("draining connections")
            lone = self.config.cluster.observer or (self.host is not None and self.host.alone)
            await self.server.drain(DRAIN_SECONDS if lone else DRAIN_SECONDS / 4)
        if self.lifecycle is not None:
            await self.lifecycle.hand_over()
        log.info("stopped")
        await self._release()

    async def _release(self) -> None:
        self._metrics = None
        await cancel_all([self._taking_over])
        await self._monitoring.stop()
        if self._reloader is not None:
            await self._reloader.stop()
        if self.safety is not None:
            await self.safety.stop()
        if self._disk is not None:
            await self._disk.stop()
            self._disk = None
        if self.lifecycle is not None:
            await self.lifecycle.stop()
            self.lifecycle = None
        if self.host is not None:
            await self.host.close()
            self.host = None
        if self.network is not None:
            await self.network.close()
            self.network = None
        if self._blocking is not None:
            self._blocking.close()
            self._blocking = None
        self._local.close()
