"""The beginning of a connection: TLS, cancel requests, authentication, and the session's first parameters.

Source: PostgreSQL 15, chapters 55.2.1, 55.2.7 (cancel) and 55.2.10 (SSL).
"""

from __future__ import annotations

import hmac
import secrets
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec

from shardforge.errors import NetworkError, TransactionError
from shardforge.server import remote
from shardforge.server.authentication import needs_password
from shardforge.server.follower import follower_of
from shardforge.server.peer.origin import Origin
from shardforge.server.pgwire import backend, frontend
from shardforge.server.pgwire.attachment import Attachment, session_anew
from shardforge.server.pgwire.greeting import Closed, Greeting
from shardforge.server.pgwire.scram import ScramExchange
from shardforge.server.pgwire.upstream import Upstream
from shardforge.sql.catalog.descriptors import Role
from shardforge.sql.catalog.passwords import login_ticket, unknown_verifier, usable_verifier
from shardforge.sql.remote.transaction import LeaderLostError
from shardforge.sql.session.instance import FOLLOWER_PROCESS_IDS, Instance

if TYPE_CHECKING:
    from shardforge.server.pgwire.connection import Connection
    from shardforge.server.pgwire.forwarding import Forwarding

_CONNECTION_OPTIONS = {"user", "database", "options", "replication"}
PASSWORD_MESSAGE = ord("p")
SECRET_BYTES = 4
"""The length of a cancel key in protocol 3.0."""
LONG_SECRET_BYTES = 32


async def greet(connection: Connection) -> Greeting | None:
    """Go through start-up; None when nothing is left to do here: it was a cancel request, or another node serves it.

    Raises DatabaseError, or Closed.
    """
    while True:
        _, body = await connection.next_message()
        startup = frontend.read_startup(body)
        if startup.code == frontend.SSL_REQUEST:
            if connection.offered_tls is not None and not connection.tls:
                await connection.start_tls()
            else:
                connection.write(b"N")
        elif startup.code == frontend.GSSENC_REQUEST:
            connection.write(b"N")
        elif startup.code == frontend.CANCEL_REQUEST:
            if not connection.sessions.cancel(startup.process_id, startup.secret) and connection.forwarding is not None:
                if startup.process_id >= FOLLOWER_PROCESS_IDS:  # only the node that the session is on knows it
                    connection.sessions.cancel_at(None, startup.process_id, startup.secret)
                    return None
                pipe = await connection.forwarding.cancel(_origin(connection, body))
                if pipe is not None:
                    connection.join(pipe)
            return None
        elif startup.code >> 16 == 3:
            connection.start_messages()
            instance = await follower_for(connection, startup.parameters)
            origin = None
            if instance is None and connection.forwarding is not None:
                origin = _origin(connection, body)
                upstream = await connection.forwarding.session(origin, connection.write)
                if upstream is not None:
                    return await _log_in_there(connection, connection.forwarding, upstream, origin)
            greeting = await _log_in(connection, startup.code, startup.parameters, instance)
            greeting.origin = origin
            return greeting
        else:
            version = f"{startup.code >> 16}.{startup.code & 0xFFFF}"
            raise NetworkError(f"unsupported frontend protocol {version}: server supports 3.0 to 3.2", "0A000")


async def follower_for(connection: Connection, parameters: dict[str, str]) -> Instance | None:
    """The instance that answers the client here while another node serves, if it may and can."""
    if connection.origin is not None:
        return None
    try:
        given = dict(given_settings(parameters))
    except NetworkError:
        return None  # whoever serves says what is wrong
    user = parameters.get("user", "")
    database = parameters.get("database") or user
    return await follower_of(connection.sessions, user, database, given)


async def _log_in(connection: Connection, code: int, parameters: dict[str, str], follower: Instance | None) -> Greeting:
    sessions = connection.sessions
    if sessions.config.security.tls_required and not connection.tls:
        raise NetworkError("connection requires TLS", "28000", hint="Connect with sslmode=require.")
    _negotiate(connection, code, parameters)
    user = parameters.get("user", "")
    if not user:
        raise NetworkError("no PostgreSQL user name specified in startup packet", "28000")
    database = parameters.get("database") or user
    host, _ = connection.address
    instance = follower or await sessions.serving()
    catalog = instance.catalog
    role = catalog.role_named(user)
    proven = connection.origin is not None and connection.origin.proven
    ticket = b""
    if not proven and needs_password(sessions.config.security, connection.judged_host):
        ticket = await _prove(connection, instance, user, role)
    if instance not in sessions.instances:
        why = "this node does not hold all shards any more" if follower is not None else "another node leads now"
        raise TransactionError(why, "57P01", hint="Connect again.")
    long_secret = code >= frontend.PROTOCOL_3_2
    secret = secrets.token_bytes(LONG_SECRET_BYTES if long_secret else SECRET_BYTES)
    given = dict(given_settings(parameters))
    schema = 0 if connection.origin is None else connection.origin.schema
    session = sessions.begin(instance, role, user, database, host, given, secret, schema)
    connection.start_queries()
    sessions.telemetry.connections_total += 1
    return Greeting(user, database, host, session, ticket=ticket)


async def _prove(connection: Connection, instance: Instance, user: str, role: Role | None) -> bytes:
    """Have the client prove its password, unless it has a ticket. Returns its ticket; raises DatabaseError."""
    key = await connection.sessions.login_key(instance)
    verifier = usable_verifier(role, instance.clock.wall_us())
    ticket = b"" if role is None or verifier is None else login_ticket(role, connection.address[0], key)
    if not (ticket and connection.origin is not None and hmac.compare_digest(connection.origin.ticket, ticket)):
        exchange = ScramExchange(user, verifier, unknown_verifier(user, key), connection.tls_binding)
        await _authenticate(connection, exchange)
    return ticket


async def _log_in_there(
    connection: Connection, forwarding: Forwarding, upstream: Upstream, origin: Origin
) -> Greeting | None:
    """Let the client log in at the leader; None when that goes on with it alone. Raises Closed."""
    with upstream.closed_on_error():
        while (turn := await upstream.turn()) == "client":
            upstream.pass_on(*await connection.next_message())
        if turn == "lost":
            raise Closed
        news = upstream.news
        if news is None:  # a leader of an earlier version
            connection.join(forwarding.joined(upstream))
            return None
    connection.start_queries()  # the leader has told the client that it is ready, so its first query may come now
    ticket, attachment = upstream.ticket, Attachment(forwarding, origin, upstream)
    session = None
    with suppress(LeaderLostError), upstream.closed_on_error():
        session = await remote.begin(connection.sessions, upstream, news, origin.host)
    if connection.lost and session is None:
        raise Closed
    if session is None:
        ticketed = msgspec.structs.replace(origin, ticket=ticket)
        session, attachment = await session_anew(
            connection.sessions, forwarding, ticketed, news.process_id, news.secret
        )
    connection.sessions.telemetry.connections_total += 1
    return Greeting(news.user, news.database, origin.host, session, origin, attachment, ticket=ticket)


def _origin(connection: Connection, body: bytes) -> Origin:
    """The client as another node is told of it. Raises Closed when it has gone."""
    host, port = connection.address
    packet = (len(body) + 4).to_bytes(4, "big") + body
    return Origin(host, port, connection.tls, packet, connection.tls_binding, runs_statements=True, replays=True)


def _negotiate(connection: Connection, code: int, parameters: dict[str, str]) -> None:
    """NegotiateProtocolVersion for a newer minor version or `_pq_.` options."""
    options = [name for name in parameters if name.startswith("_pq_.")]
    if code <= frontend.PROTOCOL_3_2 and not options:
        return
    body = min(code, frontend.PROTOCOL_3_2).to_bytes(4, "big") + len(options).to_bytes(4, "big")
    connection.write(backend.message(b"v", body + b"".join(name.encode() + b"\0" for name in options)))


async def _authenticate(connection: Connection, exchange: ScramExchange) -> None:
    offered = b"".join(mechanism.encode() + b"\0" for mechanism in exchange.mechanisms)
    connection.write(backend.authentication(10, offered + b"\0"))
    mechanism, data = frontend.read_sasl_initial(await _password_message(connection))
    exchange.choose(mechanism)
    connection.write(backend.authentication(11, exchange.first(data)))
    proof = await _password_message(connection)
    connection.write(backend.authentication(12, exchange.final(proof)))


async def _password_message(connection: Connection) -> bytes:
    kind, body = await connection.next_message()
    if kind != PASSWORD_MESSAGE:
        raise NetworkError(f"expected password response, got message type {kind}", "08P01")
    return body


def given_settings(parameters: dict[str, str]) -> list[tuple[str, str]]:
    """The settings of a start-up packet: those in `options`, then the others. Raises NetworkError."""
    given = list(_command_line(parameters.get("options", "")))
    given += [(n, v) for n, v in parameters.items() if n not in _CONNECTION_OPTIONS and not n.startswith("_pq_.")]
    return given


def _command_line(options: str) -> list[tuple[str, str]]:
    """The `-c name=value` and `--name=value` of the `options` parameter."""
    words = options.replace("\\ ", "\0").split()
    words = [word.replace("\0", " ") for word in words]
    found: list[tuple[str, str]] = []
    position = 0
    while position < len(words):
        word = words[position]
        if word == "-c" and position + 1 < len(words):
            position += 1
            word = words[position]
        elif word.startswith(("--", "-c")):
            word = word[2:]
        else:
            raise NetworkError(f"invalid command-line argument for server process: {word}", "42601")
        name, equals, value = word.partition("=")
        if not equals:
            raise NetworkError(f"invalid command-line argument for server process: {word}", "42601")
        found.append((name.replace("-", "_"), value))
        position += 1
    return found
