"""Builds the components that a node has once it knows its id: replicas, membership and operator commands.

`Node` creates them during startup. They are built synchronously, so a call from another node finds either all of them
or none. `start` then checks that this process *holds* its node id. If the data directory was moved or copied, the
process must first take the id over from its previous holder (`membership.takeover`). Only then do the replicas start,
and the node begins to serve (`lifecycle`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from shardforge.backup.schedule.job import backup_metrics
from shardforge.cluster.key import SECRET_BYTES
from shardforge.config.values import is_loopback
from shardforge.errors import ConsensusError, NetworkError
from shardforge.ids import NodeId
from shardforge.node import standby
from shardforge.node.admin import (
    ACCEPT_LOSS,
    DECOMMISSION,
    LEAVE,
    LOCKS,
    MERGE,
    MOVE,
    SCATTER,
    SPLIT,
    Operations,
)
from shardforge.node.controller.consistency_check import VERIFY, Verification
from shardforge.node.controller.loop import ClusterController
from shardforge.node.controller.supervisor import Founders
from shardforge.node.environment import Environment
from shardforge.node.integrity import BEGIN_CHECK, POLL_CHECK, IntegrityChecks
from shardforge.node.keyring import Keyring
from shardforge.node.lifecycle import Lifecycle
from shardforge.node.membership.address import AddressAnnouncer
from shardforge.node.membership.admission import AdmissionService
from shardforge.node.membership.identity import LocalIdentity
from shardforge.node.membership.own_address import OwnAddress
from shardforge.node.membership.rotation import ROTATE_KEY, KeyRotation
from shardforge.node.membership.second_cluster import ForeignCalls
from shardforge.node.membership.takeover import Claimant
from shardforge.node.memory import memory_metrics
from shardforge.node.metrics import MetricValues, NodeMetrics
from shardforge.node.replication_metrics import replication_metrics
from shardforge.node.reports import STATUS
from shardforge.node.safety import CHECK_STOP, MAY_STOP, Safety
from shardforge.node.space import DiskWatch
from shardforge.node.tenants.boundaries import ISOLATE, SPLIT_AT_TENANT, TenantBoundaries
from shardforge.node.tenants.samples import TenantSampler
from shardforge.node.tenants.top import TOP, TenantRanking
from shardforge.rpc.calls import Method
from shardforge.scheduler.jobs import Runner
from shardforge.scheduler.waiting import Tasks, cancel_all, spawn
from shardforge.server.peer.opening import TrustLevel
from shardforge.server.sessions import Sessions
from shardforge.shard.host.host import Host
from shardforge.shard.oracle.corrected_clock import CorrectedClock
from shardforge.shard.services import ShardServices
from shardforge.shard.sharing.machine import NAME_BITS, Machine
from shardforge.shard.sharing.mirrors import Mirroring
from shardforge.sql.execute.remote_filter.reading import read_remote_filter
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.process import Origin
from shardforge.storage.layout import NodeIdentity
from shardforge.txn.hosts import engine_memory, mirroring_on_disk, open_host
from shardforge.txn.store import Store

ROLES_SECONDS: Final = 4.0
"""How long an operator's command waits for a starting node to load the SQL roles.

It is below the commands' own timeout.
"""
OPERATOR_METHODS: Final[tuple[Method[Any, Any], ...]] = (
    *(LEAVE, DECOMMISSION, MAY_STOP, CHECK_STOP, ROTATE_KEY),
    *(SPLIT, SPLIT_AT_TENANT, MERGE, MOVE, SCATTER, ACCEPT_LOSS),
    *(ISOLATE, TOP),
    *(LOCKS, VERIFY, BEGIN_CHECK, POLL_CHECK),
    *standby.METHODS,
)


class Parts:
    """The components of one node, from when its replicas are opened until they are closed."""

    def __init__(
        self,
        identity: NodeIdentity,
        local: LocalIdentity,
        address: OwnAddress,
        sessions: Sessions,
        jobs: Runner,
        environment: Environment,
        clock: CorrectedClock,
    ) -> None:
        """Open the replicas, which runs their crash recovery. On failure, closes them all and raises DatabaseError."""
        self._identity = identity
        self._local = local
        self._address = address
        self._sessions = sessions
        self._environment = environment
        self._clock = clock
        self._taking_over: asyncio.Task[None] | None = None
        self._tasks = Tasks()
        self._is_killed = False
        self.host, mirroring = self._open_replicas(jobs)
        try:
            self._make_services(mirroring)
            self._make_member()
            self._register_operator_calls()
        except BaseException:
            self.host.close_unstarted()
            raise

    def _open_replicas(self, jobs: Runner) -> tuple[Host, Mirroring | None]:
        local, environment, config = self._local, self._environment, self._sessions.config
        directory, network, blocking, clock = local.directory, local.network, local.blocking, environment.clock
        memory = mirroring = None
        if directory is not None and environment.siblings is not None and environment.siblings.memory is not None:
            machine = Machine(local.id, environment.siblings.memory, environment.random.getrandbits(NAME_BITS))
            memory = engine_memory(config)
            mirroring = mirroring_on_disk(directory, config, memory, machine)
        host = open_host(
            directory,
            config,
            clock,
            blocking,
            network,
            environment.random,
            local.id,
            local.first_voters if self._identity.founder else (),
            environment.disk.shards,
            environment.replica_options,
            environment.on_failure,
            memory,
            jobs,
            environment.engines,
            local.disk.version.version,
        )
        return host, mirroring

    def _make_services(self, mirroring: Mirroring | None) -> None:
        host, local, environment, config = self.host, self._local, self._environment, self._sessions.config
        directory, network, blocking, clock = local.directory, local.network, local.blocking, environment.clock
        if environment.open_mirrors is not None:
            mirroring = environment.open_mirrors(host)
        retention_us = round(config.storage.gc_retention_sec * 1e6)
        self.services = ShardServices(
            host, network, self._nodes, self._clock, blocking, retention_us, read_remote_filter, mirroring
        )
        self._disk_watch = None if directory is None else DiskWatch(host, directory, blocking, clock)

    def _make_member(self) -> None:
        local, environment, address, live = self._local, self._environment, self._address, self._sessions.live
        network, clock, founding = local.network, environment.clock, local.founding
        self.peering = peering = environment.release(
            self.services, local.disk, network, local.blocking, clock, address, live
        )
        network.cluster_version = lambda: peering.gate.version
        if local.book is not None:
            peering.learn(local.book)
        self._claimant = Claimant(self.host, peering, local, clock, founder=self._identity.founder)
        start_job = partial(self.host.jobs.start, owner=self._tasks)
        calls = ForeignCalls(network, peering, clock, live.now.security, self._claimant, start_job)
        self._announcer = AddressAnnouncer(
            peering, network, clock, self._controller, self._claimant, address, live.now.cluster.seeds, calls.objection
        )
        keyring = Keyring(local.key, peering.calls, local.persist_key, partial(environment.token, SECRET_BYTES))
        self.admitting = AdmissionService(
            self._identity, self._sessions, network, address, peering, keyring, self._controller
        )
        KeyRotation(local.id, keyring, peering, self._controller, self._store)
        founders = Founders(founding.addresses or {local.id: address()}, founding.observers, founding.machines)
        self.lifecycle = Lifecycle(
            self.services,
            peering,
            self._sessions,
            environment,
            founders,
            keyring,
            network.cluster_id,
            local.machine,
            local.directory,
        )

    def _register_operator_calls(self) -> None:
        local, host, peering, sessions = self._local, self.host, self.peering, self._sessions
        live, clock = sessions.live, self._environment.clock
        roles = standby.StandbyOperations(
            live, peering.calls, self._instance, self._environment.open_followed, self.lifecycle.follower_activity
        )
        self.operations = operations = Operations(
            live, self._identity, peering, clock, self.lifecycle, self._instance, roles
        )
        self.safety = Safety(
            local.machine or local.id, live, peering, clock, operations.status, lambda: sessions.stopping
        )
        Verification(host, local.blocking, peering.calls, operations.leader_of, lambda: sessions.instance)
        IntegrityChecks(local.id, peering.calls, clock, self._instance)
        TenantBoundaries(local.id, peering, clock, self._controller, self._instance)
        TenantSampler(self.services, peering.calls)
        TenantRanking(peering, operations.status, self._instance)
        self._metrics = NodeMetrics(host, peering, local.network, operations)
        local.network.serve_strangers(STATUS.name, operations.status_for_cli, self._guard_status)
        local.network.defer_trust(STATUS.name, self._await_roles_for_status)
        for method in OPERATOR_METHODS:
            local.network.open_to_operators(method.name, self._audited)
            local.network.defer_trust(method.name, partial(self._sessions.await_roles, ROLES_SECONDS))

    async def _await_roles_for_status(self) -> None:
        """Wait for the SQL roles to load, but only if there is a controller: without a majority they cannot load."""
        if self.peering.controller_node() is not None:
            with suppress(ConsensusError):
                await self._sessions.await_roles(ROLES_SECONDS / 2)

    async def _guard_status(
        self, _method: str, trust_level: TrustLevel, address: tuple[str, int], work: Callable[[], Awaitable[bytes]]
    ) -> bytes:
        """Run a status request, or reject it if the caller is unauthenticated.

        An unauthenticated caller is allowed if the cluster admits nodes without a key, or if the caller is on loopback
        and this node cannot check passwords yet.
        """
        sessions = self._sessions
        is_open = not sessions.config.security.require_cluster_key or (sessions.lacks_roles and is_loopback(address[0]))
        if trust_level is not TrustLevel.UNKNOWN or is_open:
            return await work()
        with suppress(ConsensusError):
            await sessions.await_roles(ROLES_SECONDS / 2)
        if sessions.lacks_roles:
            hint = "Ask on its machine at 127.0.0.1, or give a node's --config or --certs."
            raise ConsensusError("the node cannot check a password: it has had no majority since its start", hint=hint)
        hint = "Give a role's password in PGPASSWORD, or a node's --config or --certs."
        raise NetworkError("the status of the cluster needs a login", "42501", hint=hint)

    def _audited(
        self, method: str, trust_level: TrustLevel, address: tuple[str, int], work: Callable[[], Awaitable[bytes]]
    ) -> Awaitable[bytes]:
        """Run an operator's command that was sent without a SQL role, and record it in the audit log."""
        audit, details = self._sessions.audit, {"standing": trust_level.name.lower()}
        if trust_level is TrustLevel.UNKNOWN:
            return audit.refused_operation(method, Origin(*address), details, work)
        return audit.operation(method, Origin(*address), "", details, work)

    def _nodes(self) -> list[NodeId]:
        return sorted({self._local.id, *self._local.network.nodes})

    def _controller(self) -> ClusterController | None:
        return self.lifecycle.controller

    def _instance(self) -> Instance | None:
        return self._sessions.instance

    def _store(self) -> Store | None:
        incarnation = self.lifecycle.incarnation
        return None if incarnation is None else incarnation.store

    # ---- running ---------------------------------------------------------------------------------

    async def start(self) -> None:
        """Start the replicas and the lifecycle. Raises DatabaseError.

        If this process must first take over its node id, that continues in the background.
        """
        if self._local.book is not None:
            await self.peering.keep()
        await self._address.find(self.peering.book)
        if self._disk_watch is not None:
            await self._disk_watch.start()
        if await self._claimant.begin():
            await self._start_serving()
        else:  # in the background, since it may need nodes that start after this one
            self._taking_over = spawn(self._take_over(), name="takeover")

    async def _take_over(self) -> None:
        await self._claimant.take_over()
        await self._start_serving()

    async def _start_serving(self) -> None:
        """Start the replicas and the lifecycle. This process must hold its node id."""
        await self._claimant.watch_disks(self._tasks)
        self.host.start()
        self.lifecycle.start()
        self._sessions.stale_reads = self.lifecycle.stale_reads
        if self.host.find_meta() is not None and self.host.meta.group.alone:
            await self.lifecycle.first_incarnation()

    async def dismissed(self) -> None:
        """Wait until this node has left the cluster. Raises SupersededError."""
        if self._taking_over is not None:
            await self._taking_over
        await self._announcer.end()

    def metrics(self) -> MetricValues:
        """The metrics of all parts."""
        lifecycle, incarnation = self.lifecycle, self.lifecycle.incarnation
        return {
            **self._metrics.read(),
            **memory_metrics(lifecycle.budget, self._sessions.lobby),
            **lifecycle.stale_reads.metrics(),
            **({} if incarnation is None else incarnation.store.metrics()),
            **backup_metrics(lifecycle.backup_status()),
            **replication_metrics(incarnation),
        }

    def kill(self) -> None:
        """Stop all writes to the replicas' files. `stop` must still be called to end the tasks."""
        if not self._is_killed:
            self._is_killed = True
            self.host.kill()

    async def stop(self) -> None:
        """Stop all work, and close the replicas."""
        await cancel_all([self._taking_over])
        await self._tasks.stop()
        await self.safety.stop()
        if self._disk_watch is not None:
            await self._disk_watch.stop()
        await self.lifecycle.stop()
        if not self._is_killed:
            await self.host.close()
