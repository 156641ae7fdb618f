"""Defines `Instance`, the state that a node's sessions share: store, catalog, plan cache and session list."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from shardforge.config import Config
from shardforge.config.live import LiveConfig
from shardforge.ids import NodeId, TxnId
from shardforge.ports import Blocking, Clock, Upstreams
from shardforge.scheduler.budget import Budget
from shardforge.scheduler.jobs import Job
from shardforge.scheduler.waiting import Tasks
from shardforge.sql.bulk.workers import Workers
from shardforge.sql.catalog.replication.positions import Attempts, Receiving
from shardforge.sql.catalog.replication.slots import SlotState
from shardforge.sql.catalog.roles import DROPPED_ROLE
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.columnar.queries import ColumnarQueries
from shardforge.sql.execute.row_finder import RowHints
from shardforge.sql.functions.host import Decoding, Slots
from shardforge.sql.routines.calls import Bodies
from shardforge.sql.session.info.sizes import Sizes
from shardforge.sql.session.plan_cache.cache import PlanCache
from shardforge.sql.session.process import Process
from shardforge.sql.session.results.outcome import Outcome
from shardforge.sql.session.shared.advisory_client import AdvisoryClient
from shardforge.sql.session.shared.audit_log import AuditLog
from shardforge.sql.session.shared.channels import Channels
from shardforge.sql.session.shared.logs import Logs
from shardforge.sql.session.shared.process_ids import ProcessIds
from shardforge.sql.vectors.indexes import VectorIndexes
from shardforge.storage.spill import SpillSpace
from shardforge.telemetry.counters import Telemetry
from shardforge.telemetry.usage import DatabaseCounts, Usage
from shardforge.txn.deadlock import DeadlockSearch
from shardforge.txn.membership import Membership
from shardforge.txn.transaction import Transaction

if TYPE_CHECKING:
    from shardforge.sql.catalog.snapshot import CatalogSnapshot
    from shardforge.sql.statistics.renewal import Renewer
    from shardforge.txn.stale.store import StaleStore
    from shardforge.txn.store import Store


class Features(NamedTuple):
    """Entry points of the packages layered above `session`, supplied by `sql.assembly`.

    Each function takes the session as its first argument. The session's type cannot be named here, because it depends
    on `Instance`.
    """

    statements: Mapping[str, Callable[..., Awaitable[Outcome]]]
    """Maps a parse node name to the function that runs that statement."""
    slots: Callable[..., Slots]
    """Creates the object through which SQL functions use replication slots."""
    replication_functions: Callable[..., Decoding]
    """Creates the object through which SQL functions read changes and emit messages."""


@dataclass(slots=True)
class Instance:
    """The SQL layer of one node. A process may have a second instance that serves only stale reads."""

    live: LiveConfig
    store: Store | StaleStore
    catalog: CatalogStore
    clock: Clock
    blocking: Blocking
    telemetry: Telemetry
    random: random.Random
    plans: PlanCache
    features: Features
    sessions: dict[int, Process] = field(default_factory=dict)
    channels: Channels = field(default_factory=Channels)
    bodies: Bodies = field(default_factory=Bodies)
    """The compiled bodies of functions and procedures."""
    usage: Usage = field(default_factory=Usage)
    """The usage counters of tables and indexes."""
    row_hints: RowHints = field(default_factory=RowHints)
    """The tenants in which rows with an extended key were last seen."""
    spill: SpillSpace = field(default_factory=SpillSpace)
    """Disk space for statements that exceed their memory limit."""
    budget: Budget = field(default_factory=Budget)
    advisory: AdvisoryClient = field(default_factory=AdvisoryClient)
    membership: Membership | None = None
    """Used to reach the sessions of other processes (see `sql.assembly.share`)."""
    deadlocks: DeadlockSearch | None = None
    set_log_level: Callable[[str], None] = lambda level: None
    cluster_id: str = ""
    """The id by which backups identify this cluster. Set by the node."""
    started_us: int = 0
    """When the node started, in microseconds since 1970."""
    audit_log: AuditLog = field(default_factory=AuditLog)
    """The log to which sessions write their audit lines. Set by the server."""
    interrupt_session: Callable[[Process, bool], bool] = lambda session, terminate: False
    """Set by the server. Cancels a session's statement, or terminates the session."""
    watch_lock_waits: Callable[[Instance, Process], None] = lambda instance, session: None
    """Set by the server. Arranges to log long lock waits of the statement that a session is starting."""
    neighbours: Callable[[], list[Instance]] = lambda: []  # noqa: PIE807 - mypyc does not accept a class here
    """Set by the server. Returns all instances of this process."""
    client_address: Callable[[NodeId], Awaitable[str | None]] | None = None
    """Set by the server. Returns the address at which a client reaches a process of the cluster, if it is known."""
    stale_store: StaleStore | None = None
    """The same object as `store` if this instance reads at closed timestamps, otherwise None."""
    standby: bool = False
    """Whether this instance serves stale reads because the node has no quorum, regardless of session settings.

    This is unrelated to a standby cluster, which applies the commits of a primary cluster.
    """
    knows_role: asyncio.Event = field(default_factory=asyncio.Event)
    """Set once this process has read the cluster's role (primary, standby or demoted). Clients cannot write before."""
    has_settings: bool = False
    """Whether this instance has read the ALTER SYSTEM settings, and has not failed to read any later change."""
    rereading: asyncio.Task[None] | None = None
    """The task that retries reading the ALTER SYSTEM settings and the role after their row was found corrupt."""
    replayed_us: Callable[[], Awaitable[int]] | None = None
    """Set by the node. Returns the time up to which a standby cluster has applied its primary's commits, or 0."""
    check_rows: Callable[[Instance, Transaction | None], Awaitable[None]] | None = None
    """Set by the node if a standby may have incorrect rows.

    Raises if the latest rows, or those in the given transaction's snapshot, may be incorrect.
    """
    check_snapshot: Callable[[Instance, Transaction], Awaitable[None]] | None = None
    """Set by the node. Raises if the cluster was a standby with incorrect rows at a transaction's snapshot."""
    guarded_us: int = 0
    """When the node set `check_rows` and `check_snapshot`. Only reads at earlier times need `check_snapshot`."""
    rows_checked_at: int = 0
    """Snapshots at or after this timestamp need no `check_rows`. It is 0 until the first successful check."""
    process_ids: ProcessIds = field(default_factory=ProcessIds)
    columnar: ColumnarQueries | None = None
    """The columnar engine, which runs large queries."""
    vectors: VectorIndexes | None = None
    workers: Workers | None = None
    """The worker processes for bulk work."""
    announce_rows: Callable[[list[tuple[bytes, int]]], Awaitable[None]] | None = None
    """Notifies the controller of an upcoming bulk load. Takes sample keys, each with the data size up to that key."""
    renewer: Renewer | None = None
    """The background job that refreshes table statistics."""
    upstreams: Upstreams | None = None
    logs: Logs | None = None
    """The Raft logs of this process. An instance for stale reads does not expose them."""
    receiving: dict[int, Receiving] = field(default_factory=dict)
    """The subscription workers of this process that are connected or connecting."""
    attempts: dict[int, Attempts] = field(default_factory=dict)
    """The connection attempts of each subscription's worker. Unlike `receiving`, this is retained between attempts."""
    slot_states: list[SlotState] = field(default_factory=list)
    """The state of the replication slots, while this process is the controller."""
    ends_awaited: list[asyncio.Future[None]] = field(default_factory=list)
    """Futures that are resolved when any session ends."""
    tasks: Tasks = field(default_factory=Tasks)
    """Background tasks that no session waits for."""

    def __post_init__(self) -> None:
        self.advisory.waits.transaction_of = self.transaction_of

    @property
    def config(self) -> Config:
        """The current configuration."""
        return self.live.now

    def node_sessions(self) -> dict[int, Process]:
        """Return all sessions of this process by process id, including those of its other instances."""
        return {pid: one for instance in (*self.neighbours(), self) for pid, one in instance.sessions.items()}

    @property
    def is_stale(self) -> bool:
        """Whether this instance is read-only and may return data older than the latest commit."""
        return self.stale_store is not None

    def counts_of(self, database_id: int) -> DatabaseCounts:
        """Return a database's counters. Creating new counters also discards those of dropped databases."""
        known = self.telemetry.databases
        if database_id not in known:
            for gone in [] if self.is_stale else [oid for oid in known if self.catalog.snapshot_of(oid) is None]:
                del known[gone]
            known[database_id] = DatabaseCounts()
        return known[database_id]

    def sizes(self, snapshot: CatalogSnapshot) -> Sizes:
        """Return an object that reports storage sizes in bytes."""
        return Sizes(self.store, self.catalog, snapshot)

    def transaction_of(self, process_id: int) -> TxnId | None:
        """Return the id of a session's open transaction, or of its in-flight single-row autocommit write."""
        session = self.sessions.get(process_id)
        if session is None:
            return None
        if session.open_transaction is not None:
            return session.open_transaction.id
        txn = session.lock_owner.transaction
        return txn if txn in self.store.coordinator.lone else None

    def transaction_owners(self) -> dict[int, int]:
        """Map each open transaction to the process id of its session."""
        return {txn: pid for pid in self.sessions if (txn := self.transaction_of(pid)) is not None}

    def start(self, job: Job) -> asyncio.Task[None]:
        """Run a job until this instance ends."""
        return self.store.coordinator.client.host.jobs.start(job, self.tasks)

    async def end(self) -> None:
        """Stop all remaining background work. All sessions must have ended already."""
        await self.tasks.stop()
        await self.channels.close()
        await self.advisory.close()
        if self.columnar is not None:
            await self.columnar.close()
        if self.vectors is not None:
            await self.vectors.close()
        if self.workers is not None:
            self.workers.close()

    def user_of(self, session: Process) -> str:
        """Return the current name of the session's login role, or "" if the role was dropped."""
        role = session.settings.login(self.catalog.role_snapshot())
        return "" if role.name.startswith(DROPPED_ROLE) else role.name

    def add(self, session: Process) -> None:
        """Register a new session, and initialize its role and locale settings from the catalog."""
        catalog = self.catalog.current(session.database)
        session.settings.follow_roles(catalog)
        database = catalog.database_named(session.database)
        if database is not None:
            session.settings.force("lc_ctype", database.ctype)
            session.settings.force("lc_collate", database.collate)
        self.register(session)

    def register(self, session: Process) -> None:
        """Add a new or resumed session to the session list and the connection counters."""
        self.sessions[session.process_id] = session
        self.telemetry.count_connections(1)
        if session.origin.host:
            session.counts.sessions += 1

    def remove(self, session: Process) -> None:
        """Unregister a session that has ended, and wake the callers of `session_ended`."""
        if self.sessions.get(session.process_id) is session:
            del self.sessions[session.process_id]
            self.telemetry.count_connections(-1)
            if session.origin.host:
                session.counts.session_us += session.counts.time_since(session.started_us, self.clock.wall_us())
            waiters, self.ends_awaited = self.ends_awaited, []
            for waiter in waiters:
                if not waiter.done():
                    waiter.set_result(None)

    async def session_ended(self, seconds: float) -> None:
        """Wait until any session ends, with a timeout of `seconds`."""
        ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.ends_awaited.append(ended)
        await asyncio.wait({ended}, timeout=seconds)
