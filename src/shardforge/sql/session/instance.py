"""The state that all sessions of a node share: the store, the catalog, cached plans, and the list of sessions."""

from __future__ import annotations

import asyncio
import random
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from shardforge.config import Config
from shardforge.ids import TxnId
from shardforge.ports import Clock
from shardforge.sql.bulk.workers import Workers
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.columnar.queries import ColumnarQueries
from shardforge.sql.execute.spilling.spill import SpillSpace
from shardforge.sql.execute.usage import Usage
from shardforge.sql.routines.calls import Bodies
from shardforge.sql.session.catalog_copies import Copies
from shardforge.sql.session.channels import Channels
from shardforge.sql.session.claims import Claims
from shardforge.sql.session.gateway_work import GatewayWork
from shardforge.sql.session.info.sizes import Sizes
from shardforge.sql.session.process import Process
from shardforge.sql.vectors.indexes import VectorIndexes
from shardforge.telemetry import Telemetry
from shardforge.txn.locks import LockTable

if TYPE_CHECKING:
    from shardforge.sql.catalog.snapshot import CatalogSnapshot
    from shardforge.sql.session.plan_cache.prepared import Prepared
    from shardforge.sql.session.plan_cache.templates import Form
    from shardforge.sql.statistics.renewal import Renewer
    from shardforge.txn.following import FollowerStore
    from shardforge.txn.standby import StandbyStore
    from shardforge.txn.store import Store

FOLLOWER_PROCESS_IDS = 0x4000_0000
"""Where numbers of sessions that read the past begin: the leading node's stay below, and the temporary tables of its
sessions are in the catalog that is read."""

PlanKey = tuple[object, ...]


SHARED_TEXT_MAX: Final = 1 << 20
"""The plan of a longer statement is not looked for, and not kept: to hash 50 MB takes 25 ms."""


class PlanCache:
    """Prepared statements by text, types, catalog version and settings; the least recently used goes first.

    The forms of templates (see `parameterize`) are kept beside them, under the same limit; 0: nothing is kept.
    """

    def __init__(self, size_max: int) -> None:
        self.size_max = size_max
        self._plans: OrderedDict[PlanKey, Prepared] = OrderedDict()
        self._forms: OrderedDict[PlanKey, Form] = OrderedDict()

    def __len__(self) -> int:
        return len(self._plans)

    def get(self, key: PlanKey) -> Prepared | None:
        """The cached statement, now the most recently used."""
        found = self._plans.get(key)
        if found is not None:
            self._plans.move_to_end(key)
        return found

    def put(self, key: PlanKey, prepared: Prepared) -> None:
        """Keep `prepared`."""
        if self.size_max == 0:
            return
        self._plans[key] = prepared
        if len(self._plans) > self.size_max:
            self._plans.popitem(last=False)

    def form(self, key: PlanKey) -> Form | None:
        """The cached form of a template, now the most recently used."""
        found = self._forms.get(key)
        if found is not None:
            self._forms.move_to_end(key)
        return found

    def put_form(self, key: PlanKey, form: Form) -> None:
        """Keep what is known of a template."""
        if self.size_max == 0:
            return
        self._forms[key] = form
        if len(self._forms) > self.size_max:
            self._forms.popitem(last=False)

    def clear(self) -> None:
        """Forget all: the catalog has changed."""
        self._plans.clear()
        self._forms.clear()


@dataclass(slots=True)
class Instance:
    """One node's SQL side. `cancel` is called by sessions for pg_cancel_backend and pg_terminate_backend."""

    config: Config
    store: Store | StandbyStore | FollowerStore
    catalog: CatalogStore
    clock: Clock
    telemetry: Telemetry
    random: random.Random
    plans: PlanCache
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
    advisory: LockTable = field(default_factory=lambda: LockTable(in_turn=True))
    """The advisory locks of sessions, by `advisory.Tag`."""
    set_log_level: Callable[[str], None] = lambda level: None
    started_us: int = 0
    """When the node started, in microseconds since 1970."""
    interrupt_session: Callable[[Process, bool], bool] = lambda session, terminate: False
    """Set by the server: cancel a session's statement, or end the session."""
    standby: int = 0
    """The time as of which everything is read, on a node that nobody leads; 0: this node leads."""
    standby_us: int = 0
    """A moment of the monotonic clock: what was committed before it is in that state."""
    follower: FollowerStore | None = None
    """The store, where it reads at closed timestamps beside another node that serves."""
    next_process_id: int = 1
    columnar: ColumnarQueries | None = None
    """The engine that answers large queries."""
    vectors: VectorIndexes | None = None
    """The vector indexes, which only the leading node keeps."""
    workers: Workers | None = None
    """The worker processes for bulk work."""
    renewer: Renewer | None = None
    """The background work on statistics."""
    copies: Copies = field(default_factory=Copies)
    """The copies of the catalog on other nodes."""
    ask_gateways: Callable[[], Awaitable[list[GatewayWork]]] | None = None
    """Asks all nodes what they have run themselves. A node that does not answer is left out."""
    ends_awaited: list[asyncio.Future[None]] = field(default_factory=list)
    """The futures of those who wait for a session to end."""
    announcements: set[asyncio.Task[None]] = field(default_factory=set)
    """The tasks that tell other nodes that the catalog has changed."""
    tasks: set[asyncio.Task[None]] = field(default_factory=set)
    """The tasks that clean up after sessions that have ended."""
    claims: Claims = field(default_factory=Claims)
    """The claims of sessions that an earlier leader term held."""

    @property
    def reads_past(self) -> bool:
        """Whether nothing is written here, and what is read may be older than what was committed."""
        return bool(self.standby) or self.follower is not None

    def sizes(self, snapshot: CatalogSnapshot) -> Sizes:
        """How many bytes things take."""
        return Sizes(self.store, self.catalog, snapshot)

    def interrupt(self, process_id: int, *, terminate: bool) -> bool:
        """Cancel what a session runs, or end it; False when there is no such session."""
        session = self.sessions.get(process_id)
        return session is not None and self.interrupt_session(session, terminate)

    def blocking_pids(self, process_id: int) -> list[int]:
        """The sessions that one waits for: they hold a lock that it wants, or have asked for it before."""
        session = self.sessions.get(process_id)
        if session is None:
            return []
        owners = self.catalog.locks.blockers(session.lock_owner)
        found = {other.process_id for other in self.sessions.values() if other.lock_owner in owners}
        transaction = session.open_transaction
        if transaction is not None:
            pids = self.process_ids()
            for blocker in self.store.coordinator.waits.blockers(transaction.id, every=True):
                found.add(-blocker if blocker < 0 else pids.get(blocker, 0))  # 0: no session is left
        return sorted(found)

    def process_ids(self) -> dict[TxnId, int]:
        """The session of each open transaction."""
        found: dict[TxnId, int] = {}
        for session in self.sessions.values():
            transaction = session.open_transaction
            if transaction is not None:
                found[transaction.id] = session.process_id
        return found

    def publish(self, changed: CatalogSnapshot) -> None:
        """Make a committed session's definitions everybody's, and tell nodes with copies of the catalog."""
        self.catalog.publish(changed)
        if self.renewer is not None:
            self.renewer.published(changed)
        if self.vectors is not None:
            self.vectors.catalog_changed()
        if self.copies:
            work = self.copies.announce(self.catalog.term, self.catalog.position)
            task = asyncio.create_task(work, name="definitions")
            self.announcements.add(task)
            task.add_done_callback(self.announcements.discard)

    def announce_statistics(self) -> None:
        """Tell nodes with copies of the catalog that there are new statistics. Nobody waits for that."""
        if self.copies:
            self.spawn(self.copies.suggest(self.catalog.term, self.catalog.position))

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Do something that no session waits for."""
        task = asyncio.create_task(work)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)

    async def end(self) -> None:
        """Give up what is still being done; the sessions have ended before."""
        for task in (left := [*self.tasks, *self.announcements]):
            task.cancel()
        await asyncio.gather(*left, return_exceptions=True)
        if self.columnar is not None:
            await self.columnar.close()
        if self.vectors is not None:
            await self.vectors.close()
        if self.workers is not None:
            self.workers.close()

    def add(self, session: Process) -> None:
        """A session begins, with what its database reports of itself."""
        catalog = self.catalog.current(session.database)
        session.settings.identities.role(catalog, session.user)  # whatever the role is called later
        database = catalog.database_named(session.database)
        if database is not None:
            session.settings.force("lc_ctype", database.ctype)
        self.sessions[session.process_id] = session
        self.telemetry.connections += 1

    def remove(self, session: Process) -> None:
        """A session has ended."""
        if self.sessions.get(session.process_id) is session:
            del self.sessions[session.process_id]
            self.telemetry.connections -= 1
            waiting, self.ends_awaited = self.ends_awaited, []
            for waiter in waiting:
                if not waiter.done():
                    waiter.set_result(None)

    async def session_ended(self, seconds: float) -> None:
        """Return when some session has ended, or after so long."""
        ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.ends_awaited.append(ended)
        await asyncio.wait({ended}, timeout=seconds)

    def take_process_id(self) -> int:
        """A number for a new session, not in use."""
        while self.next_process_id in self.sessions or self.next_process_id in self.claims.numbers:
            self.next_process_id = self.next_process_id % 0x7FFFFFFF + 1
        number = self.next_process_id
        self.next_process_id = number % 0x7FFFFFFF + 1
        return number
