"""Defines `Node`, which starts and stops one process of a cluster from a configuration and an environment.

Startup has three steps. First the node locks its data directory and listens, while clients wait. Then it determines its
identity (its node id and cluster), which may take indefinitely. Finally it builds its `Parts` and starts them.

`stop` drains the clients and transfers the node's leaderships first. Stopping is also safe without any cleanup, because
every start performs crash recovery.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence

from shardforge import __version__
from shardforge.adapters.abc_caches import isolate_abc_caches
from shardforge.adapters.recursion import allow_nested_routines
from shardforge.cluster.names import label
from shardforge.cluster.reserving import Reservations
from shardforge.config import Config, ConfigError
from shardforge.config.live import LiveConfig
from shardforge.errors import ConsensusError, DatabaseError
from shardforge.ids import STAND_IN, NodeId
from shardforge.node.admin import Operations
from shardforge.node.agent import NodeAgent
from shardforge.node.controller.loop import ClusterController
from shardforge.node.environment import Environment
from shardforge.node.lifecycle import Lifecycle
from shardforge.node.logs import NodeLogs
from shardforge.node.membership.arrival import Arrival
from shardforge.node.membership.identity import Founding, LocalIdentity
from shardforge.node.membership.own_address import OwnAddress
from shardforge.node.membership.record import SupersededError
from shardforge.node.memory import budget_of
from shardforge.node.metrics import MetricValues
from shardforge.node.monitoring import Monitoring
from shardforge.node.parts import Parts
from shardforge.node.public import cluster_of
from shardforge.node.reloading import Reloader, read_first_password
from shardforge.node.retirement import Retirement
from shardforge.node.tenants.addresses import ClientAddresses
from shardforge.scheduler.jobs import Runner
from shardforge.scheduler.waiting import Tasks
from shardforge.server.authentication import origin_of
from shardforge.server.grpc.gateway import Gateway
from shardforge.server.server import Server
from shardforge.server.sessions import Sessions
from shardforge.server.tls import Certificates
from shardforge.shard.host.host import Host
from shardforge.shard.oracle.corrected_clock import CorrectedClock
from shardforge.shard.services import ShardServices
from shardforge.sql.catalog.collations import libc_order
from shardforge.sql.session.instance import Instance
from shardforge.telemetry.counters import Telemetry
from shardforge.txn.store import Store

DRAIN_SECONDS = 8.0
"""The grace period for running statements at shutdown. It is shorter if other nodes can take over the clients."""

log = logging.getLogger("shardforge.node")


class Node:
    """One node. The properties that return its parts raise ConsensusError 57P03 while it has none."""

    def __init__(
        self,
        config: Config,
        environment: Environment | None = None,
        *,
        seeds: Sequence[str] = (),
        founding: Founding | None = None,
        machine: NodeId | None = None,
    ) -> None:
        """`seeds` override `cluster.join`. Without any, a new node founds a cluster.

        `machine` is the first process of this machine, or None if this node is the first.
        """
        self.config = config
        """The configuration at startup. `live` has the current one."""
        self.live = LiveConfig(config)
        self.environment = environment = environment or Environment()
        self.clock = CorrectedClock(environment.clock)
        self.jobs = Runner(self.clock)
        self.machine = machine
        self.telemetry = Telemetry()
        self.sessions = Sessions(
            self.live, self.telemetry, self.clock, budget_of(config), environment.siblings, environment.secret
        )
        self.parts: Parts | None = None
        """None until the node knows its id, and after it has stopped."""
        self._logs = NodeLogs(self.live, self.sessions.audit.log, self.clock, self.jobs)
        seeds = seeds or config.cluster.seeds
        self._local = LocalIdentity(config, environment, seeds, founding or Founding(), machine, self._logs)
        self._address = OwnAddress(config.cluster, machine)
        self._monitoring = Monitoring(self, environment.siblings)
        self._retirement = Retirement(self)
        self._tasks = Tasks()
        self._is_open = False

    # ---- starting --------------------------------------------------------------------------------

    async def start(self) -> None:
        """Start the node. On failure, releases everything and raises DatabaseError."""
        await self._open()
        try:
            await self._start()
        except BaseException:
            await self.server.drain(0)  # it may already be listening
            await self._release()
            raise

    async def _open(self) -> None:
        """Validate the configuration, and create what the node needs before it has an id."""
        config, environment = self.config, self.environment
        allow_nested_routines()
        isolate_abc_caches()
        await read_first_password(config.security)  # fail early if the file is unreadable
        if libc_order(config.sql.initial_locale or "C") is None:
            raise ConfigError(f"sql.initial_locale {config.sql.initial_locale}: expected a locale such as en_US.UTF-8")
        system_clock = environment.clock  # OpenSSL validates certificates against this clock
        self._reloader = reloader = Reloader(self.live, environment.read_config, self._address, system_clock, self.jobs)
        await reloader.open()
        self._threads = environment.open_threads()
        self.network = network = environment.open_network(NodeId(0), "", environment.random)
        network.own_address, network.trusts = self._address, self._trusts
        network.is_private = self.sessions.logins.is_private
        network.own_problem = lambda: reloader.certificates.problem(system_clock.wall_us())
        self.server = Server(config, self.sessions, network, Gateway(self.sessions, self._threads, cluster_of(self)))
        reloader.users.append(self._use_certificates)
        self._use_certificates(reloader.certificates)
        self._is_open = True

    async def _start(self) -> None:
        local, environment = self._local, self.environment
        known = await local.open(self.network, self._threads)
        arrival = Arrival(self.config, local, self._address, self.clock, lambda: self.peering if self.parts else None)
        self._address.listening = await environment.listen(self.server)
        await self._monitoring.listen(self.server.gateway, self._reloader.certificates.web)
        self._reloader.watch()

        identity = await arrival.identity(known, environment.listening_since)
        node_label = label(self.id, self.config.cluster.node_name)
        log.info("ShardForge %s starts as %s of %s", __version__, node_label, identity.cluster_name)

        self.parts = Parts(identity, local, self._address, self.sessions, self.jobs, environment, self.clock)
        self.sessions.client_address = ClientAddresses(self.id, self._address, self.peering, self.server, self.clock).of
        await self.parts.start()
        self._reloader.check()
        self._monitoring.start()
        if local.process == STAND_IN:
            _ = self.jobs.start(self._retirement.job(), self._tasks)
        log.info("ready for connections on %s:%d", *self.address)

    def _use_certificates(self, certificates: Certificates) -> None:
        self.network.use_tls(certificates.peers, mixed=self.live.now.security.mixed_tls)
        self.server.use_tls(certificates.clients)
        if self._monitoring.site is not None:
            self._monitoring.site.use_tls(certificates.web)

    def _trusts(self, transport: asyncio.BaseTransport) -> bool:
        """Whether a command-line client without a key or a certificate may operate the cluster over this connection.

        It may if the access rules trust its address, or if it connects from this machine while no role has a password.
        Once a role has a password, being local is not enough, because the peer could be a proxy for any client.
        """
        origin, instances = origin_of(transport, tls=False), self.sessions.instances
        if origin is None:
            return False
        local = origin.server is not None and origin.host == origin.server[0]
        is_open = bool(instances) and not instances[0].catalog.has_passwords
        return self.sessions.trusts(origin) or (local and is_open)

    # ---- running ---------------------------------------------------------------------------------

    @property
    def id(self) -> NodeId:
        """This node's id. For a joining node, it is valid only after admission."""
        return self._local.id

    @property
    def cluster_id(self) -> str:
        """The cluster that this node belongs to; empty before it is admitted."""
        return self.network.cluster_id if self._is_open else ""

    @property
    def address(self) -> tuple[str, int]:
        """The address on which it listens."""
        return self._address.listening

    @property
    def advertised(self) -> str:
        """The address at which other nodes reach this one."""
        return self._address()

    @property
    def http_port(self) -> int:
        """The port of the console and the metrics, or 0 if there is none."""
        return 0 if self._monitoring.site is None else self._monitoring.site.port

    def require_parts(self) -> Parts:
        """Return the node's parts. Raises ConsensusError 57P03 if it has none."""
        if self.parts is None:
            raise ConsensusError("this node is starting", hint="Try again in a moment.")
        return self.parts

    @property
    def host(self) -> Host:
        """The host of this node's replicas."""
        return self.require_parts().host

    @property
    def services(self) -> ShardServices:
        """This node's shard leaders, and its client for all shards."""
        return self.require_parts().services

    @property
    def peering(self) -> NodeAgent:
        """The agent through which this node calls the other nodes and tracks them."""
        return self.require_parts().peering

    @property
    def lifecycle(self) -> Lifecycle:
        """The manager of this node's incarnations."""
        return self.require_parts().lifecycle

    @property
    def operations(self) -> Operations:
        """The administrative operations."""
        return self.require_parts().operations

    @property
    def instance(self) -> Instance | None:
        """The SQL instance that sessions run on, or None until the controller has admitted this node to serve."""
        return self.sessions.instance

    @property
    def store(self) -> Store | None:
        """The transactional key-value store, or None while this node is not serving (see `lifecycle`)."""
        incarnation = None if self.parts is None else self.lifecycle.incarnation
        return None if incarnation is None else incarnation.store

    @property
    def controller(self) -> ClusterController | None:
        """The cluster's controller, while this node leads the meta shard."""
        return None if self.parts is None else self.lifecycle.controller

    @property
    def reservations(self) -> Reservations | None:
        """The reserved processes and the stand-ins, once a controller has reported them."""
        return None if self.parts is None else self.peering.book.reservations

    @property
    def is_retiring(self) -> bool:
        """Whether this node is a stand-in that is no longer needed, and so should get no new clients."""
        return self._retirement.has_begun

    async def report_exit(self, incarnation: int) -> None:
        """Notify the controller that another process of this machine has exited, so that nothing waits for it."""
        try:
            await self.services.oracle.report_exit(incarnation)
        except DatabaseError as error:  # the controller will detect the exit a little later
            log.debug("could not report the exit of a process: %s", error)

    def metrics(self) -> MetricValues:
        """Metrics for monitoring. To be called on the event loop."""
        if self.parts is None:
            return {}
        own = {**self._reloader.metrics(), **self._logs.metrics(), "ready": int(self.sessions.ready)}
        return {**self.parts.metrics(), **own}

    async def reload(self) -> None:
        """Reload the configuration and the certificates, unless startup has not read them yet."""
        if self.live.read_again is not None:
            await self.live.read_again()

    async def dismissed(self) -> None:
        """Wait until this node has left the cluster, or raise SupersededError. In both cases it must then stop."""
        try:
            await self.require_parts().dismissed()
        except SupersededError:
            self.sessions.stopping = True  # it cannot serve any client, so skip `linger`
            raise

    # ---- stopping --------------------------------------------------------------------------------

    async def linger(self) -> None:
        """Report unready, but keep serving until load balancers have noticed and pools have released their
        connections.
        """
        if self.sessions.stopping or not self._is_open:
            return
        self.sessions.stopping = True
        cluster, site = self.live.now.cluster, self._monitoring.site
        if site is not None and site.is_watched:
            log.info("this node is unready, and stops in %g s", cluster.unready_sec)
            await self.clock.sleep(cluster.unready_sec)
        await self.server.await_disconnects(cluster.drain_sec)

    async def stop(self) -> None:
        """Drain the clients, transfer the leaderships, and stop. Each step has a time limit."""
        if not self._is_open:
            return
        await self.linger()
        log.info("draining connections")
        is_alone = self.config.cluster.observer or (self.parts is not None and self.host.alone)
        await self.server.drain(DRAIN_SECONDS if is_alone else DRAIN_SECONDS / 4)
        if self.parts is not None:
            await self.lifecycle.hand_over()
        log.info("stopped")
        await self._release()

    async def kill(self) -> None:
        """Stop immediately, as in a crash: no leadership is transferred, and nothing is flushed."""
        if not self._is_open:
            return
        if self.parts is not None:
            self.parts.kill()
        await self.network.close()
        await self.server.drain(0)
        await self._release()

    async def _release(self) -> None:
        await self._tasks.stop()
        await self._monitoring.stop()
        await self._reloader.stop()
        await self._logs.stop()
        if self.parts is not None:
            await self.parts.stop()
        self.parts, self._is_open = None, False
        await self.network.close()
        self._threads.close()
        self._local.close()
