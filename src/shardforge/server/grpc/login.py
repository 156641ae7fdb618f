"""Authenticates gRPC calls. LogIn exchanges a SCRAM proof for a token, and other calls carry a token or password.

Invariant: a token replaces only the password. Every call is checked against the current rules and the current role.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from shardforge.config.private_secrets import split_user
from shardforge.errors import NetworkError
from shardforge.server.authentication import Attempt
from shardforge.server.cleartext import check_private
from shardforge.server.follower import follower_of
from shardforge.server.grpc.access import Credentials, token_of
from shardforge.server.grpc.connection import Connection
from shardforge.server.grpc.tokens import ExpiredError
from shardforge.server.scram import ScramExchange
from shardforge.sql.catalog.descriptors import Role
from shardforge.sql.catalog.passwords import Verifier, mock_verifier
from shardforge.v1 import database_pb2 as pb
from shardforge.versions import ClusterVersion

if TYPE_CHECKING:
    from shardforge.ports import Blocking
    from shardforge.server.sessions import Sessions
    from shardforge.sql.session.instance import Instance
    from shardforge.sql.session.process import Origin

TOKEN_SECONDS: Final = 300.0
NONCE_SECONDS: Final = 60.0
_CLEARTEXT_HINT: Final = "Use TLS, or a client or command of release 0.7.0 or later."


class Authenticator:
    """Authenticates the gRPC calls of one node."""

    def __init__(self, sessions: Sessions, blocking: Blocking) -> None:
        self._sessions = sessions
        self._logins = sessions.logins
        self._blocking = blocking

    async def log_in(self, connection: Connection, origin: Origin, request: pb.LogInRequest) -> pb.LogInResponse:
        """Handle either step of LogIn. Raises DatabaseError."""
        sessions, attempt = self._sessions, Attempt(origin, split_user(request.user)[0], request.database)
        connection.ticket.advance()
        follower = await follower_of(sessions, attempt.user, attempt.database, request.settings)
        # A login for a status request names no database, and must work without a majority. That is safe because any
        # other call checks the token again, against the roles of a serving node.
        instance = follower or await (sessions.serving() if request.database else sessions.for_status())
        if request.client_final:
            connection.signer.check(_begun(request), request.nonce)
        try:
            return await self._step(connection, instance, attempt, request)
        except NetworkError as error:
            self._logins.refused(error, attempt)
            raise

    async def _step(
        self, connection: Connection, instance: Instance, attempt: Attempt, request: pb.LogInRequest
    ) -> pb.LogInResponse:
        user, role = attempt.user, instance.catalog.role_named(attempt.user)
        if not await self._logins.needs_password(instance, attempt) and request.accepts_trust:
            _check_login(role, user)
            return pb.LogInResponse(token=token_of(user, ""))
        verifiers = await self._logins.verifiers(instance, role)
        exchange = ScramExchange(user, verifiers, mock_verifier(user, await self._sessions.login_key(instance)))
        nonce = request.nonce if request.client_final else connection.signer.sign(_begun(request), NONCE_SECONDS)
        server_first = exchange.first(request.client_first, nonce)
        if not request.client_final:
            return pb.LogInResponse(server_first=server_first, nonce=nonce)
        server_final = await self._judge(connection, attempt, exchange, request.client_final)
        signature = connection.signer.sign(_token_payload(_check_login(role, user), verifiers), TOKEN_SECONDS)
        return pb.LogInResponse(server_final=server_final, token=token_of(user, signature))

    async def _judge(self, connection: Connection, attempt: Attempt, exchange: ScramExchange, proof: bytes) -> bytes:
        """Verify a proof and return the server's signature.

        A connection whose last proof was right is not throttled.
        """
        was_proven, connection.proven_user = connection.proven_user == attempt.user, None
        server_final = b""
        if was_proven:
            with suppress(NetworkError):  # a wrong proof is throttled below
                server_final = exchange.final(proof)
        if not server_final:
            server_final = await self._logins.judged(attempt, lambda: exchange.final(proof), connection.ticket)
        connection.proven_user = attempt.user
        return server_final

    async def role_of(self, connection: Connection, instance: Instance, attempt: Attempt, given: Credentials) -> Role:
        """Return the role that a call's credentials authenticate. Raises NetworkError."""
        if given.signature is not None:
            return await self._by_token(connection, instance, attempt, given.signature)
        # Clients of 0.6.0 send the password in cleartext. Allow that while nodes of 0.6.0 may still run, because only
        # those clients can log in to all nodes.
        if given.password and instance.store.coordinator.cluster_version >= ClusterVersion.V0_7:
            check_private(self._logins, attempt, _CLEARTEXT_HINT)
        return await self._logins.by_password(instance, attempt, given.password, self._blocking, connection.ticket)

    async def _by_token(self, connection: Connection, instance: Instance, attempt: Attempt, signature: str) -> Role:
        role = instance.catalog.role_named(attempt.user)
        try:
            if await self._logins.needs_password(instance, attempt):
                connection.signer.check(_token_payload(role, await self._logins.verifiers(instance, role)), signature)
            return _check_login(role, attempt.user)
        except ExpiredError:
            raise  # this is routine, and not a password guess
        except NetworkError as error:
            self._logins.refused(error, attempt)
            raise


def _begun(request: pb.LogInRequest) -> object:
    """Return the data that a nonce's signature covers, which ties the nonce to the first step of its login."""
    return "nonce", request.user, request.client_first


def _token_payload(role: Role | None, verifiers: tuple[Verifier, ...]) -> object:
    """Return the data that a token's signature covers.

    It changes with the password, or if the role is recreated, so either invalidates the token.
    """
    return "token", role and role.id, verifiers


def _check_login(role: Role | None, user: str) -> Role:
    if role is None or not role.login:
        raise NetworkError(f'role "{user}" does not exist or may not log in', "28000")
    return role
