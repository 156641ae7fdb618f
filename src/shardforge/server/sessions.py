"""The sessions of one node, below the protocols that clients speak.

A protocol asks here on which instance a client's session runs, or which node serves it (`on_leading_node`), begins the
session (`begin`), and names the client that it belongs to (`clients`), so that others can cancel its statement or end
it. When the node ceases to serve, `end_term` ends every session that ran on it.
"""

from __future__ import annotations

import asyncio
import hmac
from collections.abc import Awaitable, Callable, Mapping
from typing import Protocol, TypeVar

from shardforge.config import Config
from shardforge.errors import ConsensusError, DatabaseError, NetworkError, QueryError, TransactionError
from shardforge.ids import NodeId
from shardforge.ports import Clock
from shardforge.server.statement_log import StatementLog
from shardforge.server.steps import Steps
from shardforge.sql.catalog.descriptors import Role
from shardforge.sql.catalog.passwords import login_key
from shardforge.sql.catalog.privileges import access_of, rights_of
from shardforge.sql.catalog.roles import session_defaults
from shardforge.sql.remote.replicas import Outcomes, Replicas
from shardforge.sql.remote.session import RemoteSession
from shardforge.sql.session.instance import Instance
from shardforge.sql.session.process import Process
from shardforge.sql.session.restorable import restorable_of
from shardforge.sql.session.session import Session
from shardforge.sql.session.settings.parameters import normalized, usable
from shardforge.sql.session.settings.roles import IDENTITY, NO_ROLE, ROLE
from shardforge.sql.session.settings.values import Settings
from shardforge.telemetry import Telemetry
from shardforge.txn.writes import WriteMemory

T = TypeVar("T")

SERVING_SECONDS = 10.0
"""How long a client that connects waits for a node that leads."""
PAUSE_SECONDS_MIN = 0.02
PAUSE_SECONDS_MAX = 1.0
"""How long is waited at most before it is looked again which node serves: longer, the longer there has been none."""

_STANDBY = {
    "in_hot_standby": "on",
    "default_transaction_read_only": "on",
    "transaction_read_only": "on",
}


class Client(Protocol):
    """The owner of a session: a connection, or a gRPC call."""

    def interrupt(self, reason: QueryError, *, everywhere: bool = True) -> None:
        """Cancel the statement that runs now, if one does; `everywhere`: also where another node runs it."""
        ...

    def terminate(self, reason: QueryError | TransactionError) -> None:
        """End the session, and tell the client why."""
        ...

    def shut_down(self, reason: TransactionError) -> None:
        """End the session as soon as the client has nothing under way, which one call or transaction may be."""
        ...

    @property
    def closed(self) -> asyncio.Future[None]:
        """Done when nothing of its present session is left here."""
        ...


class FollowerSessions(Protocol):
    """Which sessions this node answers by itself while another one serves (`node.follower_reads`)."""

    @property
    def instance(self) -> Instance | None:
        """The instance that these sessions run on; None while there are none."""
        ...

    def defaults(self, user: str, database: str) -> Mapping[str, str]:
        """The settings of a role's sessions in a database, as far as this node can tell without waiting."""
        ...

    async def ready(self, level: str) -> Instance | None:
        """The instance for a session of that level; None where this node has nothing for it."""
        ...


class TermEndedError(TransactionError):
    """Another node leads now, or will. Clients go on there, unless their sessions are tied to this one."""


class NotTaken(Exception):  # noqa: N818  # an outcome
    """A node that was thought to serve does not, or cannot be reached: nothing was carried out there."""


class Sessions:
    """The sessions of one node."""

    def __init__(self, config: Config, telemetry: Telemetry, clock: Clock) -> None:
        self.config = config
        self.telemetry = telemetry
        self.log = StatementLog(config, telemetry, clock)
        self.instance: Instance | None = None
        """The instance that sessions run on; None while this node does not serve."""
        self.following: FollowerSessions | None = None
        """Set where other nodes may serve."""
        self.replicas: Replicas | None = None
        """The replicas of this node, for queries of clients whose transactions another one holds."""
        self.outcomes: Outcomes | None = None
        """The outcomes of commits whose leader was lost."""
        self.other_leading_node: Callable[[], NodeId | None] = lambda: None
        """Which other node serves clients; None: this one does, or nobody is known to."""
        self.on_look: Callable[[], None] = lambda: None
        """Told whenever another node may lead."""
        self.cancel_at: Callable[[NodeId | None, int, bytes], None] = lambda node, process_id, secret: None
        """Has another node, or all others (None), cancel the statement that it runs for a session (`cancel_run`)."""
        self.remote: Instance | None = None
        """The instance of the sessions here whose leader is another node (`server.remote`)."""
        self.remote_memory = WriteMemory(config.sql.transaction_bytes, config.sql.stream_bytes)
        """The memory for the writes of those sessions that the leader does not know yet."""
        self.steps = Steps()
        """The requests of transactions that are held here and run on other nodes."""
        self.clock = clock
        self.clients: dict[Session, Client] = {}
        self.claimants: set[asyncio.Future[None]] = set()
        """One for each client that is on its way to the next leader with a claim; done when it is there."""
        self.serving_seconds = SERVING_SECONDS
        self._waiting: list[asyncio.Future[None]] = []
        self._login_key = b""

    # ---- who serves ------------------------------------------------------------------------------

    def serve(self, instance: Instance) -> None:
        """Let sessions begin."""
        instance.interrupt_session = self.interrupt_session
        self.instance = instance
        self.look_again()

    def look_again(self) -> None:
        """Another node may serve now: let those who wait for one ask it."""
        self.on_look()
        waiting, self._waiting = self._waiting, []
        for waiter in waiting:
            _settle(waiter)

    @property
    def serves(self) -> bool:
        """Whether this node serves, and not only what it holds of the past."""
        return self.instance is not None and not self.instance.standby

    @property
    def instances(self) -> list[Instance]:
        """The instances that sessions run on: the one that serves, and the one that answers followers' reads."""
        following = None if self.following is None else self.following.instance
        return [one for one in (self.instance, following) if one is not None]

    async def serving(self) -> Instance:
        """The instance, awaited for a while if this node does not serve yet. Raises ConsensusError 57P03."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self.serving_seconds
        while self.instance is None and loop.time() < deadline:
            await self._wait_serving(deadline - loop.time())
        if self.instance is None:
            raise _nobody_serves()
        return self.instance

    async def on_leading_node(self, ask: Callable[[NodeId], Awaitable[T]]) -> T | None:
        """The result of `ask` for the other node that serves; None when this one does.

        While no node serves, or the one that did raises NotTaken, it is looked again who serves, for a while.
        Raises ConsensusError 57P03 in the end.
        """
        loop = asyncio.get_running_loop()
        begun, detail = loop.time(), ""
        while True:
            target = self.other_leading_node()
            if target is not None:
                try:
                    return await ask(target)
                except NotTaken as refusal:
                    detail = str(refusal)
            elif self.instance is not None:
                return None
            waited = loop.time() - begun
            if waited >= self.serving_seconds:
                raise _nobody_serves(detail)
            pause = min(max(PAUSE_SECONDS_MIN, waited / 4), PAUSE_SECONDS_MAX)
            await self._wait_serving(min(pause, self.serving_seconds - waited))

    async def _wait_serving(self, seconds: float) -> None:
        """Return when this node serves, or after a while."""
        if self.instance is None:
            loop = asyncio.get_running_loop()
            waiter: asyncio.Future[None] = loop.create_future()
            self._waiting.append(waiter)
            timer = loop.call_later(seconds, _settle, waiter)
            try:
                await waiter
            finally:
                timer.cancel()
                if waiter in self._waiting:
                    self._waiting.remove(waiter)

    # ---- beginning -------------------------------------------------------------------------------

    def begin(
        self,
        instance: Instance,
        role: Role | None,
        user: str,
        database: str,
        host: str,
        given: Mapping[str, str],
        secret: bytes = b"",
        schema: int = 0,
    ) -> Session:
        """A session for a user who has proved to be one. `given`: the settings that the client asks for.

        `schema`: the temporary one that the client had at its last leader. Raises DatabaseError when there can be none.
        """
        if role is None or not role.login:
            why = f'role "{user}" does not exist' if role is None else f'role "{user}" is not permitted to log in'
            raise NetworkError(why, "28000")
        found = instance.catalog.database_named(database)
        if found is None:
            raise QueryError(f'database "{database}" does not exist', "3D000")
        if found.closed:
            raise QueryError(f'database "{database}" is not currently accepting connections', "55000")
        access = access_of(instance.catalog.current(database), role)
        if access is not None and "c" not in rights_of(access.catalog.database, access.roles):
            detail = "User does not have CONNECT privilege."
            raise QueryError(f'permission denied for database "{database}"', "42501", detail=detail)
        if sum(len(one.sessions) for one in self.instances) >= self.config.sql.max_connections:
            self.telemetry.connections_refused_total += 1
            raise NetworkError("sorry, too many clients already", "53300")
        if 0 <= role.connection_limit <= self._sessions_of(user) and not role.superuser:
            raise NetworkError(f'too many connections for role "{user}"', "53300")
        own = session_defaults(found, role)
        defaults = self._defaults(instance, role, own)
        given = {name.lower(): value for name, value in given.items()}
        as_role = given.pop(ROLE, own.get(ROLE, NO_ROLE))
        settings = Settings(defaults)
        for name, value in given.items():
            settings.set(name, value)
        settings.end_transaction(committed=True)
        settings = Settings(dict(defaults, **{name: settings.show(name) for name in given}))
        number = instance.claims.adopt(schema, database)
        session = Session(
            instance, user=user, database=database, secret=secret, client=host, settings=settings, process_id=number
        )
        if as_role != NO_ROLE:
            _become(session, as_role)
        return session

    def _sessions_of(self, user: str) -> int:
        return sum(session.user == user for one in self.instances for session in one.sessions.values())

    def _defaults(self, instance: Instance, role: Role, own: Mapping[str, str]) -> dict[str, str]:
        """The values that a session starts with; `own`: those of its role and database."""
        timeout_ms = round(self.config.sql.query_timeout_sec * 1000)
        return {
            "statement_timeout": normalized("statement_timeout", f"{timeout_ms}ms"),
            "max_connections": str(self.config.sql.max_connections),
            "session_authorization": role.name,
            "is_superuser": "on" if role.superuser else "off",
            "ssl": "on" if self.config.security.tls_certificate else "off",
            "shardforge.consistency_level": self.config.replication.consistency_level,
            **{name: value for name, value in usable(own).items() if name.lower() not in IDENTITY},
            **(_STANDBY if instance.reads_past else {}),
        }

    async def login_key(self, instance: Instance) -> bytes:
        """The cluster's key for what clients are shown of passwords."""
        if not self._login_key:
            self._login_key = await login_key(instance.store.coordinator, writes=not instance.reads_past)
        return self._login_key

    # ---- ending ----------------------------------------------------------------------------------

    async def end_term(self, reason: TransactionError, patience: float = 0.0) -> None:
        """End every session of the instance that served, telling its client why: this node serves no more.

        What is under way has `patience` seconds to end, and nothing new begins meanwhile.
        """
        instance, self.instance = self.instance, None
        if instance is None:
            return
        if patience:
            clients = self._clients_of(instance)
            closing = [client.closed for client in clients]
            for client in clients:
                client.shut_down(reason)
            if closing:
                await asyncio.wait(closing, timeout=patience)
        await self.end_sessions(instance, reason)

    async def end_sessions(self, instance: Instance, reason: TransactionError) -> None:
        """End every session of an instance, telling its client why."""
        clients = self._clients_of(instance)
        closing = [client.closed for client in clients]
        for client in clients:
            client.terminate(reason)
        if closing:
            await asyncio.wait(closing)

    async def claims_made(self, term: int) -> None:
        """Return when no client has anything to claim in a leader term, or after a while."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self.serving_seconds
        while loop.time() < deadline:
            leaving = [client.closed for session, client in self.clients.items() if _has_claims(session, term)]
            if not leaving and not self.claimants:
                return
            await asyncio.wait([*leaving, *self.claimants], timeout=deadline - loop.time())

    def _client_of(self, session: Process) -> Client | None:
        return self.clients.get(session) if isinstance(session, Session) else None

    def _clients_of(self, instance: Instance) -> list[Client]:
        return [client for session, client in self.clients.items() if session.instance is instance]

    def cancel(self, process_id: int, secret: bytes) -> bool:
        """A cancel request: end the session's statement, if the secret is right; False where it has no session here."""
        if self.remote is not None:
            session = self.remote.sessions.get(process_id)
            if session is not None and session.secret and hmac.compare_digest(session.secret, secret):
                self.interrupt_session(session, terminate=False)
                return True
        return self.cancel_held(process_id, secret)

    def cancel_held(self, process_id: int, secret: bytes) -> bool:
        """The same, of a session that this node holds."""
        for instance in self.instances:
            session = instance.sessions.get(process_id)
            if session is not None and session.secret and hmac.compare_digest(session.secret, secret):
                self.interrupt_session(session, terminate=False)
                return True
        return False

    def cancel_run(self, process_id: int, secret: bytes) -> None:
        """Another node was asked to cancel a session's statement: end it if this node runs it."""
        for instance in (self.remote, *self.instances):
            session = None if instance is None else instance.sessions.get(process_id)
            if session is not None and session.secret and hmac.compare_digest(session.secret, secret):
                client = self._client_of(session)
                if client is not None:
                    client.interrupt(_cancelled(), everywhere=False)

    def interrupt_session(self, session: Process, terminate: bool) -> bool:  # a callback
        """Cancel what a session runs, or end it; False when it has no client that could be told."""
        client = self._client_of(session)
        if client is None:
            return False
        if terminate:
            client.terminate(QueryError("terminating connection due to administrator command", "57P01"))
        else:
            client.interrupt(_cancelled())
        return True


def _has_claims(session: Session, term: int) -> bool:
    """Whether a client of this node has something that an earlier leader term than this one holds for it."""
    if isinstance(session, RemoteSession):
        return session.term < term and session.restorable.has_claims
    if session.gateway is not None or session.instance.catalog.term >= term:
        return False
    restorable = restorable_of(session)
    return restorable is not None and restorable.has_claims


def _become(session: Session, role: str) -> None:
    """SET ROLE at a session's beginning. Raises what it raises; the session has then ended."""
    try:
        session.settings.set(ROLE, role)
        session.settings.end_transaction(committed=True)
    except DatabaseError:
        session.instance.remove(session)
        raise


def _cancelled() -> QueryError:
    return QueryError("canceling statement due to user request", "57014")


def _settle(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)


def _nobody_serves(detail: str = "") -> ConsensusError:
    return ConsensusError(
        "no node serves the cluster at present",
        detail=detail,
        hint="Try again in a moment, or look at it with: shardforge cluster status",
    )
