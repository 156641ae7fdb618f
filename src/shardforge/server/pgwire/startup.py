"""Handles connection start-up: TLS, cancel requests, authentication, and the session's initial parameters.

Source: PostgreSQL 15, chapters 55.2.1, 55.2.7 (cancel) and 55.2.10 (SSL).
"""

from __future__ import annotations

import re
import secrets
from typing import TYPE_CHECKING

from shardforge.config.private_secrets import split_user
from shardforge.encoding import kept
from shardforge.errors import NetworkError
from shardforge.server.authentication import Attempt, check_tls, log_login
from shardforge.server.follower import follower_of
from shardforge.server.pgwire import backend, frontend
from shardforge.server.pgwire.greeting import Greeting
from shardforge.server.pgwire.kept import PooledCalls
from shardforge.server.scram import ScramExchange
from shardforge.sql.catalog.descriptors import Role
from shardforge.sql.catalog.passwords import mock_verifier
from shardforge.sql.replication.commands import physical

if TYPE_CHECKING:
    from shardforge.server.pgwire.connection import Connection

_CONNECTION_OPTIONS = {"user", "database", "options", "replication"}
PASSWORD_MESSAGE = ord("p")
CLEARTEXT_PASSWORD = 3
SECRET_BYTES = 4
"""The length of a cancel key in protocol 3.0."""
LONG_SECRET_BYTES = 32


async def greet(connection: Connection) -> Greeting | None:
    """Run the start-up phase. Returns None for a cancel request. Raises DatabaseError or Closed."""
    # SSL and GSS encryption may each be requested only once, or a client that never reads could pile up responses.
    offers = {frontend.SSL_REQUEST, frontend.GSSENC_REQUEST}
    while True:
        _, body = await connection.next_message()
        startup = frontend.read_startup(body)
        if startup.code in offers:
            offers.remove(startup.code)
            if startup.code == frontend.SSL_REQUEST and connection.offered_tls is not None and not connection.tls:
                await connection.start_tls()
            else:
                connection.write(b"N")
        elif startup.code == frontend.CANCEL_REQUEST:
            connection.sessions.cancel(startup.process_id, startup.secret)
            return None
        elif startup.code >> 16 == 3:
            connection.ticket.advance()
            connection.start_messages()
            return await _log_in(connection, startup.code, startup.parameters)
        else:
            version = f"{startup.code >> 16}.{startup.code & 0xFFFF}"
            raise NetworkError(f"unsupported frontend protocol {version}: server supports 3.0 to 3.2", "0A000")


async def _log_in(connection: Connection, code: int, parameters: dict[str, str]) -> Greeting:
    sessions = connection.sessions
    options = dict(_command_line(parameters.get("options", "")))
    kept_option = options.pop(kept.OPTION, None)
    connection.is_kept = kept_option is not None
    user, embedded_password = split_user(parameters.get("user", ""))
    database, _ = split_user(parameters.get("database") or user)  # libpq defaults the database to the unsplit user name
    attempt = connection.attempt = Attempt(connection.origin, user, database)
    check_tls(sessions.config.security, attempt.origin, "Connect with sslmode=require.")
    _negotiate(connection, code, parameters)
    if not user:
        raise NetworkError("no PostgreSQL user name specified in startup packet", "28000")
    # libpq adds parameters from PGTZ and PGDATESTYLE, which the Python client must not follow.
    settings = options if connection.is_kept else options | _settings_in(parameters)
    with connection.ticket.delayed():
        instance = await follower_of(sessions, user, attempt.database, settings) or await sessions.serving()
    role = instance.catalog.role_named(user)
    needs_password = await sessions.logins.needs_password(instance, attempt) or kept_option == kept.PROVE
    if needs_password and not sessions.logins.is_secret(embedded_password):
        if sessions.logins.is_private and (role is None or role.verifier is None):
            await _ask_for_secret(connection, attempt)
        else:
            unknown = mock_verifier(user, await sessions.login_key(instance))
            verifiers = await sessions.logins.verifiers(instance, role)
            await _authenticate(connection, attempt, ScramExchange(user, verifiers, unknown, connection.tls_binding))
    replication = _is_replication(parameters.get("replication", "off"), role)
    long_secret = code >= frontend.PROTOCOL_3_2
    secret = secrets.token_bytes(LONG_SECRET_BYTES if long_secret else SECRET_BYTES)
    with connection.ticket.delayed():
        session = await sessions.log_in(instance, role, attempt, settings, secret)
    sessions.audit.log_login(session, "replication" if replication else "postgresql")
    connection.start_queries()
    sessions.telemetry.connections_total += 1
    if sessions.config.monitoring.log_connections:
        log_login(attempt)
    return Greeting(attempt, session, replication, PooledCalls(sessions, session) if connection.is_kept else None)


def _is_replication(requested: str, role: Role | None) -> bool:
    """Whether this is a replication connection. Raises: 42501, 0A000."""
    if requested.lower() in ("off", "false", "no", "0"):
        return False
    if requested != "database":
        raise physical()
    if role is not None and not (role.superuser or role.replication):
        raise NetworkError("must be superuser or replication role to start walsender", "42501")
    return True


def _negotiate(connection: Connection, code: int, parameters: dict[str, str]) -> None:
    """Send NegotiateProtocolVersion if the client requests a newer minor version or `_pq_.` options."""
    options = [name for name in parameters if name.startswith("_pq_.")]
    if code <= frontend.PROTOCOL_3_2 and not options:
        return
    body = min(code, frontend.PROTOCOL_3_2).to_bytes(4, "big") + len(options).to_bytes(4, "big")
    connection.write(backend.message(b"v", body + b"".join(name.encode() + b"\0" for name in options)))


async def _ask_for_secret(connection: Connection, attempt: Attempt) -> None:
    """Ask for the node's secret in cleartext, and check it.

    Only a private node, which is embedded in a program such as a test suite, has a secret. It listens only on loopback,
    where SCRAM would protect nothing and would add milliseconds to each login.
    """
    connection.write(backend.authentication(CLEARTEXT_PASSWORD, b""))
    password = (await _password_message(connection)).removesuffix(b"\0").decode(errors="replace")
    await connection.sessions.logins.check_secret(attempt, password, connection.ticket)


async def _authenticate(connection: Connection, attempt: Attempt, exchange: ScramExchange) -> None:
    offered = b"".join(mechanism.encode() + b"\0" for mechanism in exchange.mechanisms)
    connection.write(backend.authentication(10, offered + b"\0"))
    mechanism, data = frontend.read_sasl_initial(await _password_message(connection))
    connection.ticket.advance()
    exchange.choose(mechanism)
    connection.write(backend.authentication(11, exchange.first(data)))
    proof = await _password_message(connection)
    signature = await connection.sessions.logins.judged(attempt, lambda: exchange.final(proof), connection.ticket)
    connection.write(backend.authentication(12, signature))


async def _password_message(connection: Connection) -> bytes:
    kind, body = await connection.next_message()
    if kind != PASSWORD_MESSAGE:
        raise NetworkError(f"expected password response, got message type {kind}", "08P01")
    return body


def _settings_in(parameters: dict[str, str]) -> dict[str, str]:
    return {n: v for n, v in parameters.items() if n not in _CONNECTION_OPTIONS and not n.startswith("_pq_.")}


def _command_line(options: str) -> list[tuple[str, str]]:
    """Parse `-c name=value` and `--name=value` in the `options` parameter. A backslash escapes any character."""
    words = [re.sub(r"(?s)\\(.)", r"\1", word) for word in re.findall(r"(?sa)(?:\\.|[^\s\\])+", options)]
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
