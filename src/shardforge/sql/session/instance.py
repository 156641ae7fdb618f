"""The state that all sessions of a node share: the store, the catalog, cached plans, and the list of sessions."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from shardforge.config import Config
from shardforge.config.live import LiveConfig
from shardforge.ids import TxnId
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
    """The entry points of the packages that lie above `session`. `sql.assembly` lists them.

    Each function takes the session as its first argument. Its type cannot be named here, because it needs `Instance`.
    """

    statements: Mapping[str, Callable[..., Awaitable[Outcome]]]
    """The function that runs each of their statements, by the name of its parse node."""
    slots: Callable[..., Slots]
    """Makes the object through which SQL functions use replication slots."""
    replication_functions: Callable[..., Decoding]
    """Makes the object through which SQL functions read changes and emit messages."""


@dataclass(slots=True)
class Instance:
    """One node's SQL side."""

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
    remembered: int = 0
    """How many entries about relations were left when `leftovers` were last removed."""
    spill: SpillSpace = field(default_factory=SpillSpace)
    """Disk space for statements that need more memory than they may have."""
    budget: Budget = field(default_factory=Budget)
    advisory: AdvisoryClient = field(default_factory=AdvisoryClient)
    membership: Membership | None = None
    """The way to the sessions of other processes (`sql.assembly.share`)."""
    deadlocks: DeadlockSearch | None = None
    set_log_level: Callable[[str], None] = lambda level: None
    cluster_id: str = ""
    """Set by the node. Backups name their cluster by it."""
    started_us: int = 0
    """When the node started, in microseconds since 1970."""
    audit_log: AuditLog = field(default_factory=AuditLog)
    """Set by the server."""
    interrupt_session: Callable[[Process, bool], bool] = lambda session, terminate: False
    """Set by the server: cancel a session's statement, or end the session."""
    watch_lock_waits: Callable[[Instance, Process], None] = lambda instance, session: None
    """Set by the server: log the long waits of the statement that a session begins."""
    neighbours: Callable[[], list[Instance]] = lambda: []  # noqa: PIE807 - mypyc takes no class here
    """Set by the server: all instances of this process."""
    stale_store: StaleStore | None = None
    """The store, where it reads at closed timestamps."""
    standby: bool = False
    """Whether it does so because this node reaches no majority, whatever its sessions have asked for."""
    knows_role: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when this process has read the cluster's role. Nothing may be written for clients before."""
    has_settings: bool = False
    """Whether this instance has read the settings of ALTER SYSTEM, and has not failed to read a change since."""
    rereading: asyncio.Task[None] | None = None
    """Reads the settings of ALTER SYSTEM and the role again, after their row was damaged."""
    replayed_us: Callable[[], Awaitable[int]] | None = None
    """Set by the node: the time up to which a standby cluster has the commits of the one that it follows, or 0."""
    check_rows: Callable[[Instance, Transaction | None], Awaitable[None]] | None = None
    """Set by the node if a standby may have wrong rows. It raises if the newest ones or a transaction's may be."""
    check_snapshot: Callable[[Instance, Transaction], Awaitable[None]] | None = None
    """Set by the node. It raises if the cluster was a standby with wrong rows at a transaction's snapshot."""
    guarded_us: int = 0
    """When the node set these checks. Only reads of earlier times need `check_snapshot`."""
    rows_checked_at: int = 0
    """Snapshots from this timestamp on need no `check_rows`. It is 0 before the first successful check."""
    process_ids: ProcessIds = field(default_factory=ProcessIds)
    columnar: ColumnarQueries | None = None
    """The engine that answers large queries."""
    vectors: VectorIndexes | None = None
    """The vector indexes."""
    workers: Workers | None = None
    """The worker processes for bulk work."""
    announce_rows: Callable[[list[tuple[bytes, int]]], Awaitable[None]] | None = None
    """Tells the controller of rows that are to come: some of their keys, each with the bytes up to it."""
    renewer: Renewer | None = None
    """The background work on statistics."""
    upstreams: Upstreams | None = None
    logs: Logs | None = None
    """The Raft logs of this process. An instance for stale reads does not show them."""
    receiving: dict[int, Receiving] = field(default_factory=dict)
    """The workers of subscriptions in this process, while they are connected or try to be."""
    attempts: dict[int, Attempts] = field(default_factory=dict)
    """The same workers, also between two attempts."""
    slot_states: list[SlotState] = field(default_factory=list)
    """The replication slots, while this process is the controller."""
    ends_awaited: list[asyncio.Future[None]] = field(default_factory=list)
    """The futures of those who wait for a session to end."""
    tasks: Tasks = field(default_factory=Tasks)
    """The work that no session waits for."""

    def __post_init__(self) -> None:
        self.advisory.waits.transaction_of = self.transaction_of

    @property
    def config(self) -> Config:
        """The configuration that is in force now."""
        return self.live.now

    def node_sessions(self) -> dict[int, Process]:
        """The sessions of this process, also those of stale reads beside this instance."""
        return {pid: one for instance in (*self.neighbours(), self) for pid, one in instance.sessions.items()}

    @property
    def is_stale(self) -> bool:
        """Whether nothing is written here, and what is read may be older than what was committed."""
        return self.stale_store is not None

    def counts_of(self, database_id: int) -> DatabaseCounts:
        """The counters of a database. Whenever one is new, those of dropped databases are forgotten."""
        known = self.telemetry.databases
        if database_id not in known:
            for gone in [] if self.is_stale else [oid for oid in known if self.catalog.snapshot_of(oid) is None]:
                del known[gone]
            known[database_id] = DatabaseCounts()
        return known[database_id]

    def sizes(self, snapshot: CatalogSnapshot) -> Sizes:
        """How many bytes things take."""
        return Sizes(self.store, self.catalog, snapshot)

    def transaction_of(self, process_id: int) -> TxnId | None:
        """The open transaction of a session, or its lone change that has no answer yet."""
        session = self.sessions.get(process_id)
        if session is None:
            return None
        if session.open_transaction is not None:
            return session.open_transaction.id
        txn = session.lock_owner.transaction
        return txn if txn in self.store.coordinator.lone else None

    def transaction_owners(self) -> dict[int, int]:
        """The session of each open transaction."""
        return {txn: pid for pid in self.sessions if (txn := self.transaction_of(pid)) is not None}

    def start(self, job: Job) -> asyncio.Task[None]:
        """Run a job until this instance ends."""
        return self.store.coordinator.client.host.jobs.start(job, self.tasks)

    async def end(self) -> None:
        """Give up what is still being done; the sessions have ended before."""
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
        """The present name of the role that has logged in; "" if it was dropped."""
        role = session.settings.login(self.catalog.of_roles())
        return "" if role.name.startswith(DROPPED_ROLE) else role.name

    def add(self, session: Process) -> None:
        """A session begins, with what its database reports of itself."""
        catalog = self.catalog.current(session.database)
        session.settings.follow_roles(catalog)
        database = catalog.database_named(session.database)
        if database is not None:
            session.settings.force("lc_ctype", database.ctype)
            session.settings.force("lc_collate", database.collate)
        self.register(session)

    def register(self, session: Process) -> None:
        """List and count a session that begins, or is resumed."""
        self.sessions[session.process_id] = session
        self.telemetry.count_connections(1)
        if session.origin.host:
            session.counts.sessions += 1

    def remove(self, session: Process) -> None:
        """A session has ended."""
        if self.sessions.get(session.process_id) is session:
            del self.sessions[session.process_id]
            self.telemetry.count_connections(-1)
            if session.origin.host:
                session.counts.session_us += session.counts.time_since(session.started_us, self.clock.wall_us())
            waiting, self.ends_awaited = self.ends_awaited, []
            for waiter in waiting:
                if not waiter.done():
                    waiter.set_result(None)

    async def session_ended(self, seconds: float) -> None:
        """Wait until some session has ended, but no longer than `seconds`."""
        ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.ends_awaited.append(ended)
        await asyncio.wait({ended}, timeout=seconds)
