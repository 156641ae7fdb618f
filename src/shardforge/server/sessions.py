"""Manages the sessions of one node, independently of the client protocols.

A session runs on an `Instance`, which holds the catalog and the access to the store. A node has one instance for each
*incarnation*, which is one period of serving as a member of the cluster. It may also have read-only instances for stale
reads from its own replicas.

A protocol gets the instance for a client from `serving`, starts the session with `log_in`, and registers the session's
client in `clients`, so that its statement can be cancelled or the session terminated. When the node stops serving,
`end_incarnation` terminates every session of its instance.
"""

from __future__ import annotations

import asyncio
import hmac
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from secrets import token_bytes
from typing import Any, Protocol

from shardforge.config import Config
from shardforge.config.live import LiveConfig
from shardforge.encoding.letters import ascii_lower
from shardforge.errors import ConsensusError, DatabaseError, NetworkError, QueryError, TransactionError
from shardforge.ids import NodeId
from shardforge.ports import Clock
from shardforge.scheduler.budget import Budget
from shardforge.server.audit import AccessAudit
from shardforge.server.authentication import SUPERUSER, Attempt, Logins, system_user
from shardforge.server.lobby import Lobby
from shardforge.server.lock_wait_log import LockWaitLog
from shardforge.server.redaction import redacted
from shardforge.server.siblings import Siblings
from shardforge.server.statement_log import StatementLog
from shardforge.sql.catalog.descriptors import Role
from shardforge.sql.catalog.passwords import KEY_BYTES, login_key
from shardforge.sql.catalog.privileges import access_of, rights_of
from shardforge.sql.catalog.roles import session_defaults
from shardforge.sql.catalog.store import CatalogStore
from shardforge.sql.catalog.tablelocks import LockOwner, TableLockMode
from shardforge.sql.session.cluster.system_settings import may_miss_rules
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.process import Origin, Process
from shardforge.sql.session.session import Session
from shardforge.sql.session.settings.defaults import defaults_of
from shardforge.sql.session.settings.parameters import usable
from shardforge.sql.session.settings.roles import IDENTITY, NO_ROLE, ROLE
from shardforge.sql.session.settings.values import Settings
from shardforge.telemetry.counters import Telemetry
from shardforge.txn.store import Store

SERVING_SECONDS = 10.0
"""How long a connecting client waits for this node to start serving."""
STATUS_SECONDS = 0.5
"""How long a status request waits for this node to serve, before it is authorized with the last known roles."""
LEASE_TICK_SECONDS = 0.1
"""The interval at which a waiting client checks whether an expired lease has been renewed."""
LOGGED_CHARACTERS = 200
"""The number of characters that are logged of a statement that has blocked the event loop."""

_STANDBY = {
    "in_hot_standby": "on",
    "default_transaction_read_only": "on",
    "transaction_read_only": "on",
}


class Client(Protocol):
    """The owner of a session: a connection, or a gRPC call."""

    def interrupt(self, reason: QueryError) -> None:
        """Cancel the running statement, if there is one."""
        ...

    def terminate(self, reason: QueryError | TransactionError) -> None:
        """Terminate the session, and send the reason to the client."""
        ...

    @property
    def is_running(self) -> bool:
        """Whether the event loop is currently running this client's work."""
        ...

    @property
    def closed(self) -> asyncio.Future[None]:
        """Resolved when the session has been fully cleaned up."""
        ...


class FollowerSessions(Protocol):
    """The sessions that this node serves with stale data from its own replicas (`node.stale_reads`)."""

    instance: Instance | None
    """The instance for follower reads, or None while there are none."""
    standby: Instance | None
    """The instance for all other new sessions while this node cannot reach a majority."""

    @property
    def follows(self) -> bool:
        """Whether new sessions may get follower reads."""
        ...

    @property
    def cut_off(self) -> bool:
        """Whether the node has lost contact with the controller."""
        ...

    def defaults(self, user: str, database: str) -> Mapping[str, str]:
        """Return the default settings of a role in a database, as far as this node knows them without waiting."""
        ...

    async def ready(self, level: str, least: int = 1) -> Instance | None:
        """Return the instance for a session at this consistency level, or None if this node cannot serve it."""
        ...


class Sessions:
    """The sessions of one node."""

    def __init__(
        self,
        live: LiveConfig,
        telemetry: Telemetry,
        clock: Clock,
        budget: Budget,
        siblings: Siblings | None = None,
        secret: str = "",
    ) -> None:
        self.live = live
        self.budget = budget
        self.lobby = lobby = Lobby(budget.limit)
        budget.users["logins"] = lambda: lobby.used
        budget.users["messages"] = lambda: budget.messages
        self.telemetry = telemetry
        self.log = StatementLog(telemetry, clock)
        self.audit = AccessAudit(live, clock, lambda: self.instances)
        self.logins = Logins(self.log, self.audit, clock, secret)
        self.stopping = False
        """Whether this node is about to stop, and wants no new clients."""
        self.instance: Instance | None = None
        """The instance that sessions run on, or None while this node is not serving."""
        self.stale_reads: FollowerSessions | None = None
        self.refusal: Callable[[], str] = lambda: ""
        """Returns the reason why this node will not serve soon, if one is known."""
        self.sickness: Callable[[], str] = lambda: ""
        """Returns the reason why clients should prefer another node, although this one still serves them."""
        self.cancel_elsewhere: Callable[[int, bytes], None] = lambda process_id, secret: None
        """Forwards a cancel request to the node that has the session."""
        self.end_direct_work: Callable[[Instance], list[asyncio.Future[Any]]] = lambda instance: []
        """Cancels the tasks that use an instance without a client, as the simulator's do, and returns them."""
        self.client_address: Callable[[NodeId], Awaitable[str | None]] | None = None
        """See `Instance.client_address`."""
        self.clock = clock
        self.clients: dict[Session, Client] = {}
        self.serving_seconds = SERVING_SECONDS
        self._served: asyncio.Future[None] | None = None
        """Resolved when this node next starts serving. None while there are no waiters."""
        self._login_key = b""
        self._interim_login_key = token_bytes(KEY_BYTES)
        self._previous_instance: Instance | None = None
        """The instance of the previous incarnation, until the next one serves. Only logins read it."""
        self._lock_waits = LockWaitLog()
        self._siblings = siblings
        if siblings is not None:
            telemetry.on_connections = siblings.note_sessions

    @property
    def config(self) -> Config:
        """The current configuration."""
        return self.live.now

    # ---- the serving instance --------------------------------------------------------------------

    def serve(self, instance: Instance) -> None:
        """Start serving sessions on an instance."""
        self.instance, self._previous_instance = instance, None
        self._attach(instance)
        if self._siblings is not None and isinstance(instance.store, Store):
            self._siblings.note_incarnation(instance.store.membership.incarnation)
        served, self._served = self._served, None
        if served is not None:
            served.set_result(None)

    def set_refusal_checks(self, refusal: Callable[[], str], sickness: Callable[[], str]) -> None:
        """Refuse new clients while `refusal` returns a reason, and report not ready while `sickness` returns one."""
        self.refusal, self.sickness = refusal, sickness

    def _attach(self, instance: Instance) -> None:
        instance.audit_log = self.audit.log
        instance.interrupt_session = self.interrupt_session
        instance.watch_lock_waits = self._lock_waits.watch
        instance.client_address = self.client_address
        instance.neighbours = lambda: self.instances

    @property
    def ready(self) -> bool:
        """Whether new clients should be routed to this node."""
        if self.instance is None or may_miss_rules(self.instance):
            return False
        return self.serves and not self.stopping and not self.sickness()

    @property
    def serves(self) -> bool:
        """Whether this node serves all statements, and not only stale reads."""
        return self.instance is not None and self.instance.store.coordinator.holds_lease()

    @property
    def instances(self) -> list[Instance]:
        """The instances that sessions run on: the serving one, and those for stale reads."""
        stale = () if self.stale_reads is None else (self.stale_reads.instance, self.stale_reads.standby)
        return [one for one in (self.instance, *stale) if one is not None]

    async def serving(self, seconds: float | None = None) -> Instance:
        """Return the instance for a new session, waiting up to `seconds` if this node is not serving.

        Raises ConsensusError 57P03. While its membership lease has expired, a node admits clients only to stale reads,
        because other nodes may have changed roles and passwords.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + (seconds or self.serving_seconds)
        while True:
            reason = self.refusal()
            if reason:
                raise ConsensusError(reason, hint="Connect to another node.")
            standby = self.stale_reads.standby if self.stale_reads is not None and self.stale_reads.cut_off else None
            instance = self.instance if self.serves else standby
            if instance is not None:
                return instance
            if loop.time() >= deadline:
                raise _not_serving_error()
            if self._served is None:
                self._served = loop.create_future()
            await asyncio.wait([self._served], timeout=min(LEASE_TICK_SECONDS, deadline - loop.time()))

    async def for_status(self) -> Instance:
        """Return the instance whose roles authorize a status request, which must work without a majority.

        Raises 57P03.
        """
        with suppress(ConsensusError):
            return await self.serving(STATUS_SECONDS)
        return self._last_known() or await self.serving()

    def _last_known(self) -> Instance | None:
        instances = self.instances
        return instances[0] if instances else self._previous_instance

    def trusts(self, origin: Origin) -> bool:
        """Whether a client would be the superuser without a password, as far as this node knows without waiting."""
        known = self._last_known()
        # A stale instance rereads the rules at login.
        if known is not None and not known.is_stale and may_miss_rules(known):
            return False
        return self.logins.trusts(
            self.config.security, origin, None if known is None else known.catalog.role_named(SUPERUSER)
        )

    @property
    def lacks_roles(self) -> bool:
        """Whether this node cannot check logins yet, because it has not reached a majority since it started."""
        return self._last_known() is None

    async def await_roles(self, seconds: float) -> None:
        """Wait until a newly started node has read the roles that `trusts` needs. Raises ConsensusError 57P03."""
        if self.lacks_roles:
            await self.serving(seconds)

    # ---- starting sessions -----------------------------------------------------------------------

    async def log_in(
        self,
        instance: Instance,
        role: Role | None,
        attempt: Attempt,
        given: Mapping[str, str],
        secret: bytes = b"",
        idle: Session | None = None,
    ) -> Session:
        """Like `begin`, but waits for any DROP or RENAME of the database, and enforces the cluster-wide limits.

        If a connection limit is reached, the idle pooled connections of Python clients (`Session.is_spare`) are closed
        to make room, and the login is retried once.
        """
        try:
            return await self._log_in(instance, role, attempt, given, secret, idle)
        except NetworkError as error:
            if error.sqlstate != "53300" or not (spare := self._evictable_clients(instance, attempt)):
                raise
        for client in spare:
            client.terminate(shutdown_error())
        await asyncio.wait([client.closed for client in spare])
        return await self._log_in(instance, role, attempt, given, secret, idle)

    def _evictable_clients(self, instance: Instance, attempt: Attempt) -> list[Client]:
        """Return the idle connections that count against one of this login's limits."""
        role, database = instance.catalog.role_named(attempt.user), instance.catalog.database_named(attempt.database)
        is_full = self._is_full()
        by_role = attempt.user if role is not None and role.connection_limit >= 0 else None
        by_database = attempt.database if database is not None and database.connection_limit >= 0 else None
        return [
            client
            for session, client in self.clients.items()
            if session.is_spare and (is_full or session.user == by_role or session.database == by_database)
        ]

    async def _log_in(
        self,
        instance: Instance,
        role: Role | None,
        attempt: Attempt,
        given: Mapping[str, str],
        secret: bytes,
        idle: Session | None,
    ) -> Session:
        await _until_open(instance.catalog, attempt.database)
        session = self.begin(instance, role, attempt, given, secret, idle)
        await self._admit(session, role)
        return session

    def begin(
        self,
        instance: Instance,
        role: Role | None,
        attempt: Attempt,
        given: Mapping[str, str],
        secret: bytes = b"",
        idle: Session | None = None,
    ) -> Session:
        """Start a session for an authenticated user. `given` holds the settings that the client requests.

        `idle` is a suspended session to reuse, which started on this instance with the same `given`. The login checks
        still apply. `idle` is then resumed, unless its role, its database or the configuration has changed, in which
        case a new session is created. Raises DatabaseError if the session is refused.
        """
        origin, user, database = attempt
        if not any(instance is one for one in self.instances):
            raise TransactionError("this node has ceased to serve", "57P01", hint="Connect again.")
        if role is None or not role.login:
            why = f'role "{user}" does not exist' if role is None else f'role "{user}" is not permitted to log in'
            raise NetworkError(why, "28000")
        database_entry = instance.catalog.database_named(database)
        if database_entry is None:
            raise QueryError(f'database "{database}" does not exist', "3D000")
        if database_entry.closed:
            raise QueryError(f'database "{database}" is not currently accepting connections', "55000")
        access = access_of(instance.catalog.current(database), role)
        if access is not None and "c" not in rights_of(access.catalog.database, access.roles):
            detail = "User does not have CONNECT privilege."
            raise QueryError(f'permission denied for database "{database}"', "42501", detail=detail)
        self._check_max_connections(role)
        if 0 <= role.connection_limit <= self._count_sessions_of(user) and not role.superuser:
            raise _too_many("role", user)
        role_defaults = session_defaults(database_entry, role)
        given = {ascii_lower(name): value for name, value in given.items()}
        as_role = given.pop(ROLE, role_defaults.get(ROLE, NO_ROLE))
        origin = origin._replace(system_user=system_user(instance, attempt))
        source = (role, database_entry, self.live.changes)
        if idle is not None and idle.source_of_defaults == source:
            session = idle
            session.resume(origin)
        else:
            settings = self._settings_for(instance, role, origin, role_defaults, given)
            self._attach(instance)
            session = Session(instance, user=user, database=database, secret=secret, origin=origin, settings=settings)
            session.source_of_defaults = source
            session.timer.terminate = partial(self._terminate, session)
        if as_role != NO_ROLE:
            _set_initial_role(session, as_role)
        return session

    def _settings_for(
        self, instance: Instance, role: Role, origin: Origin, own: Mapping[str, str], given: Mapping[str, str]
    ) -> Settings:
        """Return a new session's settings.

        The client's `given` override the role's `own`, which override the cluster's.
        """
        inherited = defaults_of(self.live)
        chosen = {
            "session_authorization": role.name,
            "is_superuser": "on" if role.superuser else "off",
            **{ascii_lower(name): value for name, value in usable(own).items() if name.lower() not in IDENTITY},
            **({} if origin.server is None else {"port": str(origin.server[1])}),
            **(_STANDBY if instance.is_stale else {}),
        }
        defaults = inherited | chosen
        settings = Settings(defaults)
        for name, value in given.items():
            settings.set(name, value)
        settings.end_transaction(committed=True)
        settings = Settings(dict(defaults, **{name: settings.show(name) for name in given}))
        settings.inherited, settings.chosen = inherited, frozenset((*chosen, *given))
        return settings

    async def _admit(self, session: Session, role: Role | None) -> None:
        """Remove a new session and raise 53300 if its role or database exceeds its cluster-wide connection limit.

        The count includes the new session, so two concurrent logins on different nodes cannot both take the last slot.
        """
        if role is None or role.superuser:
            return
        backends, database = session.backends, session.catalog.database
        try:
            if role.connection_limit >= 0 and await backends.count_of(session.user) > role.connection_limit:
                raise _too_many("role", session.user)
            if database.connection_limit >= 0 and await backends.count_in(database.name) > database.connection_limit:
                raise _too_many("database", database.name)
            if session.instance not in self.instances:
                raise TransactionError("this node has ceased to serve", "57P01")
        except BaseException:
            session.instance.remove(session)
            raise

    def _count_sessions_of(self, user: str) -> int:
        return sum(one.user_of(session) == user for one in self.instances for session in one.sessions.values())

    def _is_full(self) -> bool:
        elsewhere = 0 if self._siblings is None else self._siblings.other_sessions()
        return elsewhere + sum([len(one.sessions) for one in self.instances]) >= self.config.sql.max_connections

    def _check_max_connections(self, role: Role) -> None:
        """Raise 53300 at max_connections. A few superusers may exceed it, so that they can terminate other sessions."""
        if not self._is_full():
            return
        limits = self.config.sql
        sessions = [session for one in self.instances for session in one.sessions.values()]
        superusers = sum(session.settings.show("is_superuser") == "on" for session in sessions)
        if not role.superuser or superusers >= min(limits.superuser_reserved_connections, limits.max_connections):
            self.telemetry.connections_refused_total += 1
            raise NetworkError("sorry, too many clients already", "53300")

    async def login_key(self, instance: Instance) -> bytes:
        """Return the cluster's key for deriving the mock SCRAM salt that is shown for a user without a password."""
        if not self._login_key:
            if not (instance.is_stale or self.serves):  # reading it needs a majority
                return self._interim_login_key
            self._login_key = await login_key(instance.store.coordinator, writes=not instance.is_stale)
        return self._login_key

    # ---- ending sessions -------------------------------------------------------------------------

    async def end_incarnation(self, reason: TransactionError) -> None:
        """Terminate every session of the serving instance, and send the reason to its client."""
        instance, self.instance = self.instance, None
        if instance is not None:
            self._previous_instance = instance
            await self.end_sessions(instance, reason)

    async def end_sessions(self, instance: Instance, reason: TransactionError) -> None:
        """Terminate every session of an instance, and send the reason to its client."""
        clients = self._clients_of(instance)
        closing = self.end_direct_work(instance) + [client.closed for client in clients]
        for client in clients:
            client.terminate(reason)
        if closing:
            await asyncio.wait(closing)

    def _terminate(self, session: Session, reason: TransactionError) -> None:
        client = self._client_of(session)
        if client is not None:
            client.terminate(reason)

    def _client_of(self, session: Process) -> Client | None:
        return self.clients.get(session) if isinstance(session, Session) else None

    def _clients_of(self, instance: Instance) -> list[Client]:
        return [client for session, client in self.clients.items() if session.instance is instance]

    def cancel(self, process_id: int, secret: bytes) -> None:
        """Handle a cancel request. Behind a load balancer, it may arrive at any node."""
        if not self.cancel_here(process_id, secret):
            self.cancel_elsewhere(process_id, secret)

    def cancel_here(self, process_id: int, secret: bytes) -> bool:
        """Cancel a session's statement if the secret matches. Returns False if this node has no such session."""
        for instance in self.instances:
            session = instance.sessions.get(process_id)
            if session is not None and session.secret and hmac.compare_digest(session.secret, secret):
                self.interrupt_session(session, terminate=False)
                return True
        return False

    def running_statement(self) -> str:
        """Describe the statement that the event loop is currently running, for the log.

        Safe to call from any thread.
        """
        for session, client in self.clients.copy().items():
            if client.is_running:
                return f"process {session.process_id}: {redacted(session.query)[:LOGGED_CHARACTERS]!r}"
        return ""

    def interrupt_session(self, session: Process, terminate: bool) -> bool:  # a callback
        """Cancel a session's statement, or terminate the session. Returns False if it has no client."""
        client = self._client_of(session)
        if client is None:
            return False
        if terminate:
            client.terminate(shutdown_error())
        else:
            client.interrupt(_cancelled())
        return True


async def _until_open(catalog: CatalogStore, name: str) -> None:
    """Wait until no DROP or RENAME of the database is in progress.

    A DROP or RENAME that starts later will see the new session.
    """
    if catalog.has_pending_ddl():
        await catalog.catch_up()
    owner, locked = LockOwner(), 0
    try:
        while (database := catalog.database_named(name)) is not None and database.id != locked:
            catalog.locks.release_all(owner)
            locked = database.id
            await catalog.locks.acquire(owner, locked, TableLockMode.ACCESS_SHARE)
    finally:
        catalog.locks.release_all(owner)


def _set_initial_role(session: Session, role: str) -> None:
    """Run SET ROLE at the start of a session. If that fails, the session is removed and the error is raised."""
    try:
        session.settings.set(ROLE, role)
        session.settings.end_transaction(committed=True)
    except DatabaseError:
        session.instance.remove(session)
        raise


def shutdown_error() -> QueryError:
    """Return error 57P01, for a node that is stopping or a session that was terminated."""
    return QueryError("terminating connection due to administrator command", "57P01")


def _too_many(kind: str, name: str) -> NetworkError:
    return NetworkError(f'too many connections for {kind} "{name}"', "53300")


def _cancelled() -> QueryError:
    return QueryError("canceling statement due to user request", "57014")


def _not_serving_error() -> ConsensusError:
    return ConsensusError(
        "no node serves the cluster at present",
        hint="Try again in a moment, or look at it with: shardforge cluster status",
    )
